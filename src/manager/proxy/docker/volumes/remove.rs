//! `DELETE /volumes/{name}` and `POST /volumes/prune`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::{self, Filters};
use api_compat::protocol::route::Operation;
use api_compat::protocol::version::ApiVersion;
use api_compat::volumes::create::ANONYMOUS_LABEL;
use flotilla_control::{VolumeRemoval, VolumeRemovalRequest};
use flotilla_engine::{EngineCall, Host, ListKind};
use flotilla_model::{Caller, TeamName, VolumeSpec};
use flotilla_planner::files::stored;
use flotilla_planner::protection::whereabouts;
use flotilla_planner::requests::volumes::lookup::{ambiguous, find};
use flotilla_planner::requests::volumes::prune_rules::{
    endangers, has_earlier_data, is_pruned, of_team, unused_records,
};
use flotilla_planner::view::is_anonymous;
use futures_util::future::join_all;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::Proxy;
use crate::docker::prunes::{self, PRUNE_TIMEOUT};
use crate::forward::exchange::Exchange;
use crate::forward::fan_out::{self, Parts};
use crate::forward::reply::{self, Outcome, from_manager, ok_json};
use crate::forward::with_query;

/// Removes a volume. A name that matches different volumes on several nodes is rejected, even with force: the client
/// must choose the data to delete by `node/name`.
pub(super) async fn remove(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name();
    let forced = exchange.query()?.bool("force");
    let found = proxy.manager.view(|view| find(view, reference));
    if !found.is_one_volume() {
        return Err(ambiguous(reference, &found.nodes));
    }
    whereabouts::check_removal(&found)
        .map_err(|why| ApiError::conflict(format!("remove {reference}: {why}")))?;
    proxy
        .manager
        .view(|view| stored::check_volume_removal(view, &found.name, &found.node_ids()))?;
    let hosts = match super::only_host(proxy, &found.name).filter(|_| found.is_missing()) {
        Some(host) => vec![host],
        None if !found.is_missing() => proxy.fleet.hosts_of(&found.node_ids()),
        None if forced => return Ok(reply::status(StatusCode::NO_CONTENT)),
        None => return Err(no_such_volume(reference)),
    };
    let path = Operation::VolumeRemove.target(&[&found.name]);
    let target = with_query(path, exchange.raw_query());
    let is_gone_if_missing = found.record.is_some() || forced;
    let removal = VolumeRemovalRequest {
        name: &found.name,
        hosts,
        is_partial: found.is_partial,
        call: EngineCall::delete(target).at(exchange.version),
        force: forced,
        is_of_compose: crate::files::volume_labels::is_of_compose(&exchange),
    };
    let caller = &exchange.peer.caller;
    let removed = proxy.manager.volumes.remove_volume(removal, caller).await;
    match removed.map_err(from_manager)? {
        VolumeRemoval::Done => Ok(reply::status(StatusCode::NO_CONTENT)),
        VolumeRemoval::Missing if is_gone_if_missing => Ok(reply::status(StatusCode::NO_CONTENT)),
        VolumeRemoval::Missing => Err(no_such_volume(reference)),
        VolumeRemoval::Refused(refused) => Ok(reply::pass_through(refused)),
    }
}

/// Returns the engine's error for a volume that it does not have.
pub(crate) fn no_such_volume(reference: &str) -> ApiError {
    ApiError::not_found(format!("get {reference}: no such volume"))
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pruned {
    #[serde(default)]
    volumes_deleted: Option<Vec<String>>,
    #[serde(default)]
    space_reclaimed: u64,
}

/// The part of `GET /system/df` about volumes.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DiskUsage {
    volumes: Option<Vec<Measured>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Measured {
    name: String,
    driver: String,
    options: Option<BTreeMap<String, String>>,
    labels: Option<BTreeMap<String, String>>,
    usage_data: UsageData,
}

/// Both are -1 if the engine does not know them.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UsageData {
    ref_count: i64,
    size: i64,
}

/// Keeps a prune from removing the data of bind mounts, as it would keep their directories.
fn spare_bound_data(filters: &mut Filters) -> Result<(), ApiError> {
    if !filters.contains("label!") {
        filters.add("label!", labels::FILES);
    } else if !filters.contains("label") {
        // Engines spare only the volumes that match all such filters.
        return Err(ApiError::conflict(
            "with a label!= filter, a prune would also remove the data of bind mounts (`flotilla files ls`): select the \
             volumes with a label= filter, or remove them by name",
        ));
    }
    Ok(())
}

/// Fails while a container with volumes is being recreated, because they appear unused until it exists.
fn check_no_recreation(proxy: &Proxy, caller: &Caller) -> Result<(), ApiError> {
    let cluster = proxy.manager.cluster();
    let mut recreating = cluster.being_rescheduled();
    match recreating
        .find(|placement| !placement.volumes.is_empty() && caller.sees(placement.team.as_ref()))
    {
        Some(placement) => Err(ApiError::conflict(format!(
            "container {} is being recreated, and its volumes appear unused until then: prune afterwards",
            placement.name
        ))),
        None => Ok(()),
    }
}

/// Prunes every node's volumes, and by the same rules the records that are not on any node.
pub(super) async fn prune_all(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let mut query = exchange.query()?;
    let mut wanted = Filters::parse(query.text("filters"))?;
    wanted.validate(filters::VOLUME_PRUNE)?;
    if exchange.version < ApiVersion::new(1, 42) && !wanted.contains("all") {
        // Make the older API's default explicit for engines that are called with a newer version.
        wanted.add("all", "true");
        query.set("filters", &wanted.to_json());
    }
    if let Some(team) = exchange.peer.caller.team.clone() {
        return prune_for_team(proxy, exchange, &team, &wanted).await;
    }
    if wanted.contains("all") {
        check_no_recreation(proxy, &exchange.peer.caller)?;
        if proxy
            .manager
            .view(flotilla_planner::files::stored::has_volumes)
        {
            spare_bound_data(&mut wanted)?;
            query.set("filters", &wanted.to_json());
        }
    }
    let (hosts, call) = prunes::prepare(proxy, "/volumes/prune", &query, &wanted, exchange.version);
    let caller = &exchange.peer.caller;
    let cluster = proxy.manager.cluster();
    let mut by_name = Vec::new();
    for host in &hosts {
        let node = host.info.id;
        let listed = host.volumes();
        let has_earlier = listed
            .names()
            .any(|it| has_earlier_data(&cluster, node, it));
        by_name.push(is_old(host) || has_earlier || endangers(&cluster, node, &wanted)?);
    }
    let pruned = hosts
        .into_iter()
        .zip(by_name)
        .map(async |(host, is_by_name)| match is_by_name {
            true => Box::pin(prune_by_name(proxy, host, &wanted, caller)).await,
            false => prune_one(proxy, host, &call, caller).await,
        });
    let mut total = Pruned::default();
    let mut parts = Vec::new();
    let mut gone = Vec::new();
    for (own, pruned) in join_all(pruned).await {
        parts.push(own);
        total.space_reclaimed += pruned.space_reclaimed;
        gone.extend(pruned.volumes_deleted);
    }
    let parts = Parts(parts.into_iter().flat_map(|parts| parts.0).collect());
    let (responses, missing) = parts.merge()?;
    for (host, response) in responses {
        // The response of a node that was pruned by name has no such field.
        total.space_reclaimed += fan_out::read::<Pruned>(&host, &response.body)?.space_reclaimed;
    }
    let mut names: Vec<_> = gone.into_iter().flatten().collect();
    let manager = &proxy.manager;
    let unused = manager.view(|view| unused_records(view, &wanted))?;
    names.extend(manager.volumes.prune_records(unused, caller).await);
    total.volumes_deleted = Some(names);
    let mut reply = ok_json(&total)?;
    missing.report(&proxy.fleet.ring, "volume prune", &mut reply);
    Ok(reply)
}

/// Removes a team's unused volumes one by one, because engines do not know their owners.
async fn prune_for_team(
    proxy: &Proxy,
    mut exchange: Exchange,
    team: &TeamName,
    wanted: &Filters,
) -> Outcome {
    check_no_recreation(proxy, &exchange.peer.caller)?;
    *exchange.request.uri_mut() = http::Uri::default();
    let mut names = Vec::new();
    for name in proxy.manager.view(|view| of_team(view, team, wanted))? {
        let mut removal = exchange.with_body(bytes::Bytes::new());
        removal.route.name.clone_from(&name);
        // The removal fails if the volume is in use.
        let removed = remove(proxy, removal).await;
        names.extend(
            removed
                .is_ok_and(|it| it.status().is_success())
                .then_some(name),
        );
    }
    ok_json(&Pruned {
        volumes_deleted: Some(names),
        space_reclaimed: 0,
    })
}

/// Prunes one node while holding its volume lock. Also returns the removed volumes' names.
async fn prune_one(
    proxy: &Proxy,
    host: Arc<Host>,
    call: &EngineCall,
    caller: &Caller,
) -> (Parts, Pruned) {
    let volumes = &proxy.manager.volumes;
    let _permit = volumes.lock_for_removal(host.info.id).await;
    let cluster = proxy.manager.cluster();
    let mut recreating = cluster.being_rescheduled();
    if recreating.any(|placement| placement.node == host.info.id && !placement.volumes.is_empty()) {
        return (Parts(Vec::new()), Pruned::default());
    }
    let parts = fan_out::send(vec![Arc::clone(&host)], call, PRUNE_TIMEOUT).await;
    let mut gone = Vec::new();
    for response in parts
        .0
        .iter()
        .filter_map(|part| part.response.as_ref().ok())
    {
        let pruned = fan_out::read::<Pruned>(&host, &response.body).unwrap_or_default();
        let names = pruned.volumes_deleted.unwrap_or_default();
        if response.status.is_success() && !names.is_empty() {
            host.reread(ListKind::Volumes).await;
            gone = volumes.volumes_pruned(&host, &names, caller).await;
        }
    }
    let pruned = Pruned {
        volumes_deleted: Some(gone),
        space_reclaimed: 0,
    };
    (parts, pruned)
}

/// Returns true for an engine that prunes named volumes too, and does not label anonymous ones.
fn is_old(host: &Host) -> bool {
    host.client.window().max < ApiVersion::new(1, 42)
}

/// Prunes a node whose engine would remove too much, one volume at a time.
async fn prune_by_name(
    proxy: &Proxy,
    host: Arc<Host>,
    wanted: &Filters,
    caller: &Caller,
) -> (Parts, Pruned) {
    // Later versions of the API list the volumes elsewhere.
    let call = EngineCall::get("/system/df?type=volume").at(ApiVersion::new(1, 44));
    let parts = fan_out::send(vec![Arc::clone(&host)], &call, PRUNE_TIMEOUT).await;
    let response = parts.0.iter().find_map(|part| part.response.as_ref().ok());
    let usage = response.and_then(|it| fan_out::read::<DiskUsage>(&host, &it.body).ok());
    let mut pruned = Pruned::default();
    for volume in usage.and_then(|it| it.volumes).into_iter().flatten() {
        let Measured {
            name,
            driver,
            options,
            labels,
            usage_data,
        } = volume;
        let mut spec = VolumeSpec {
            name,
            driver,
            options,
            labels,
        };
        if is_old(&host) && is_anonymous(&spec.name) {
            spec.labels
                .get_or_insert_default()
                .insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
        let cluster = proxy.manager.cluster();
        if usage_data.ref_count != 0
            || !is_pruned(&cluster, &spec, wanted)
            || has_earlier_data(&cluster, host.info.id, &spec.name)
        {
            continue;
        }
        let reference = format!("{}/{}", host.info.name, spec.name);
        let removal = VolumeRemovalRequest {
            name: &spec.name,
            is_of_compose: false,
            hosts: vec![Arc::clone(&host)],
            is_partial: proxy.manager.view(|view| find(view, &reference).is_partial),
            call: EngineCall::delete(Operation::VolumeRemove.target(&[&spec.name])),
            force: false,
        };
        // The removal fails if the volume is in use by now.
        if let Ok(VolumeRemoval::Done) = proxy.manager.volumes.remove_volume(removal, caller).await
        {
            pruned.space_reclaimed += u64::try_from(usage_data.size).unwrap_or_default();
            pruned
                .volumes_deleted
                .get_or_insert_default()
                .push(spec.name);
        }
    }
    (parts, pruned)
}
