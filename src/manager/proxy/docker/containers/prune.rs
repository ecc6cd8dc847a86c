//! `POST /containers/prune`: each engine prunes its own containers, and the results are summed.
//!
//! For a team, and on a node with containers that the cluster will restart or keeps, the manager removes containers
//! individually (`requests::containers::prune_rules`).

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::internal_objects::DISK_CHECK;
use api_compat::extensions::labels;
use api_compat::go::timestamp;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::{self, Filters};
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, EngineReply, Error, Host};
use flotilla_model::inventory::Container;
use flotilla_model::{Caller, NodeId};
use flotilla_planner::access::ownership::container_nodes;
use flotilla_planner::requests::containers::prune_rules::{Stopped, needs_manual_prune};
use flotilla_runtime::clock;
use flotilla_state::Object;
use futures_util::future::join_all;
use http::{HeaderMap, StatusCode};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Proxy;
use crate::docker::prunes::{self, PRUNE_TIMEOUT};
use crate::forward::exchange::Exchange;
use crate::forward::fan_out::{self, Part};
use crate::forward::reply::{Outcome, ok_json};
use crate::forward::with_query;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pruned {
    containers_deleted: Option<Vec<String>>,
    #[serde(default)]
    space_reclaimed: u64,
}

/// Fails during a volume move: its containers are stopped only temporarily and must not be pruned.
fn expect_no_volume_moves(proxy: &Proxy, caller: &Caller) -> Result<(), ApiError> {
    let cluster = proxy.manager.cluster();
    let moves = cluster.volume_moves().filter(|one| one.is_open());
    let mut volumes = moves.flat_map(|one| &one.volumes);
    match volumes
        .find(|volume| caller.sees(cluster.owner_of(&Object::Volume(String::clone(volume)))))
    {
        Some(volume) => Err(ApiError::conflict(format!(
            "volume {volume} is moving, and its containers are stopped temporarily: prune after the move"
        ))),
        None => Ok(()),
    }
}

/// Removes stopped containers on every node that the filters name.
pub(super) async fn prune(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let query = exchange.query()?;
    let caller = &exchange.peer.caller;
    let wanted = Filters::parse(query.text("filters"))?;
    wanted.validate(filters::CONTAINER_PRUNE)?;
    expect_no_volume_moves(proxy, caller)?;
    let path = "/containers/prune";
    let cluster = proxy.manager.cluster();
    // The container of a disk check is stopped for a moment before and after it runs.
    let sparing = prunes::sparing(&wanted, &format!("{}={DISK_CHECK}", labels::SWITCH))
        .filter(|_| !has_user_with_check_label(proxy));
    let may_prune_check =
        sparing.is_none() && cluster.policy().monitoring.disk_check_interval.is_some();
    let for_engines = sparing.as_ref().unwrap_or(&wanted);
    let (mut hosts, call) = prunes::prepare(proxy, path, &query, for_engines, exchange.version);
    if let Some(team) = &caller.team {
        let nodes = proxy.manager.view(|view| container_nodes(view, team));
        hosts.retain(|host| nodes.contains(&host.info.id));
        if hosts.is_empty() {
            parse_until(&wanted)?;
            return ok_json(&Pruned::default());
        }
    }
    let switches = switches_on(proxy, &hosts);
    // A switch that is being replaced may exist on its engine, not yet started, before the inventory has it.
    let replacing = nodes_without_their_switch(proxy);
    let has_stopped_switch = |node| {
        let is_stopped = |it: &Arc<Container>| it.host.id == node && !it.state.is_up();
        replacing.contains(&node) || switches.iter().any(is_stopped)
    };
    let (manual, plain): (Vec<_>, Vec<_>) = hosts.into_iter().partition(|host| {
        caller.team.is_some()
            || may_prune_check
            || needs_manual_prune(&cluster, host.info.id)
            || has_stopped_switch(host.info.id)
            || has_superseded(proxy, host.info.id)
    });
    let until = if manual.is_empty() {
        None
    } else {
        parse_until(&wanted)?
    };
    let one_by_one = manual
        .into_iter()
        .map(|host| prune_one_by_one(proxy, host, &wanted, until, caller));
    let by_engines = fan_out::send(plain, &call, PRUNE_TIMEOUT);
    let (mut parts, by_manager) = tokio::join!(by_engines, join_all(one_by_one));
    parts.0.extend(by_manager);
    let (responses, missing) = parts.merge()?;
    let mut total = Pruned::default();
    for (host, response) in responses {
        let pruned: Pruned = fan_out::read(&host, &response.body)?;
        for id in pruned.containers_deleted.unwrap_or_default() {
            proxy.manager.containers.observed_removal(&id).await;
            // A switch that has just stopped may have been pruned. It will be recreated.
            if switches.iter().all(|it| id.parse().ok() != Some(it.id)) {
                total.containers_deleted.get_or_insert_default().push(id);
            }
        }
        total.space_reclaimed += pruned.space_reclaimed;
    }
    let mut reply = ok_json(&total)?;
    missing.report(&proxy.fleet.ring, "container prune", &mut reply);
    Ok(reply)
}

fn parse_until(wanted: &Filters) -> Result<Option<Timestamp>, ApiError> {
    match wanted.get("until").next() {
        Some(until) => timestamp::parse(until, clock::now()),
        None => Ok(None),
    }
}

fn has_superseded(proxy: &Proxy, node: NodeId) -> bool {
    proxy
        .manager
        .view(|view| !view.inventory.superseded_on(&node).is_empty())
}

/// Returns true if a listed container has the label of disk checks, which it can inherit from an image.
fn has_user_with_check_label(proxy: &Proxy) -> bool {
    let inventory = proxy.fleet.inventory.read();
    let labelled = inventory.labelled(labels::SWITCH, Some(DISK_CHECK));
    !labelled.is_empty()
}

/// Returns the nodes that have containers of an overlay network and no switch for it.
fn nodes_without_their_switch(proxy: &Proxy) -> BTreeSet<NodeId> {
    proxy.manager.view(|view| {
        let overlays = view.cluster.networks().filter(|it| it.is_overlay());
        let without = overlays.flat_map(|network| {
            let nodes = view.cluster.network_nodes(network.id);
            nodes.filter(|node| view.inventory.switches.of(*node, network.id).is_none())
        });
        without.collect()
    })
}

fn switches_on(proxy: &Proxy, hosts: &[Arc<Host>]) -> Vec<Arc<Container>> {
    proxy.manager.view(|view| {
        let nodes = hosts.iter().map(|host| host.info.id);
        let switches = nodes.flat_map(|node| view.inventory.switches.on(node));
        switches.cloned().collect()
    })
}

/// Prunes a node as its engine would, but keeps superseded containers and those that the cluster will restart.
async fn prune_one_by_one(
    proxy: &Proxy,
    host: Arc<Host>,
    wanted: &Filters,
    until: Option<Timestamp>,
    caller: &Caller,
) -> Part {
    let removing = remove_stopped(proxy, &host, wanted, until, caller);
    let removed = host.within(PRUNE_TIMEOUT, removing).await;
    let response = removed.map(|pruned| EngineReply {
        status: StatusCode::OK,
        headers: HeaderMap::new(),
        body: serde_json::to_vec(&pruned)
            .expect("serialisation cannot fail")
            .into(),
    });
    Part { host, response }
}

async fn remove_stopped(
    proxy: &Proxy,
    host: &Host,
    wanted: &Filters,
    until: Option<Timestamp>,
    caller: &Caller,
) -> Result<Pruned, Error> {
    let listed = host.call_checked(EngineCall::get(list_stopped())).await?;
    let listed: Vec<Stopped> = serde_json::from_slice(&listed.body)
        .map_err(|error| host.client.invalid_response(error))?;
    let mut pruned = Pruned::default();
    for container in listed {
        // Reread the state for each container: the cluster may have scheduled a restart in the meantime.
        let cluster = proxy.manager.cluster();
        if !container.is_wanted(wanted, until)
            || container.will_restart(&cluster)
            || container.is_superseded(&cluster, host.info.id)
            || caller
                .team
                .as_ref()
                .is_some_and(|team| !container.is_prunable_by(&cluster, team))
        {
            continue;
        }
        let target = Operation::ContainerRemove.target(&[&container.id]);
        // Like an engine, skip containers that cannot be removed, such as restarted ones.
        if host
            .call(EngineCall::delete(target))
            .await?
            .status
            .is_success()
        {
            pruned.space_reclaimed += container.size_bytes();
            let deleted = pruned.containers_deleted.get_or_insert_default();
            deleted.push(container.id);
        }
    }
    Ok(pruned)
}

/// Returns the request target that lists stopped containers with their sizes.
fn list_stopped() -> String {
    let mut filters = Filters::default();
    for status in ["created", "exited", "dead"] {
        filters.add("status", status);
    }
    let mut query = Query::default();
    query.set("all", "1");
    query.set("size", "1");
    query.set("filters", &filters.to_json());
    with_query(Operation::ContainerList.target(&[]), &query.encode())
}
