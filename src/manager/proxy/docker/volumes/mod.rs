//! `/volumes/…`: the volumes of all nodes as one list, and the records of volumes that are on no node yet.
//!
//! A node's volume is shown in its engine's own bytes. A record is shown as an engine shows a new volume, without a
//! mount point.

mod create;
mod listing;
mod records;
mod remove;
mod rows;

use std::sync::Arc;

use api_compat::extensions::labels::project_in;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use api_compat::protocol::version::ApiVersion;
use api_compat::volumes::list::VolumeQuery;
use flotilla_engine::{EngineCall, Host};
use flotilla_model::NodeId;
use flotilla_model::inventory::Volumes;
use flotilla_planner::access::ownership;
use flotilla_planner::access::projects::check_project;
use flotilla_planner::requests::node_lists::NodeLists;
use flotilla_planner::requests::volumes::lookup::{Ambiguous, Found, find, is_unbound};
use flotilla_state::superseded;
use http::StatusCode;

use crate::docker::{list_refresh, projects};
use crate::files::volume_labels;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_engine};
use crate::forward::{engines_query, forward, nodes, with_query};
use crate::{Proxy, access};
use listing::Listing;
use records::rendered;

pub(crate) use records::unbound_volumes;
pub(crate) use remove::no_such_volume;

/// Handles requests for volumes.
pub(crate) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    if proxy.fleet.only().is_none() || exchange.peer.caller.team.is_some() {
        proxy.fleet.until_listed().await;
    }
    match exchange.route.operation {
        Operation::VolumeList | Operation::VolumeInspect => read(proxy, exchange).await,
        Operation::VolumeCreate => create::create(proxy, exchange).await,
        Operation::VolumeRemove => remove::remove(proxy, exchange).await,
        Operation::VolumePrune => remove::prune_all(proxy, exchange).await,
        Operation::VolumeUpdate if proxy.fleet.only().is_none() => Err(ApiError::unavailable(
            "volume update only valid for cluster volumes, but swarm is unavailable",
        )),
        _ => forward_to_owner(proxy, exchange).await,
    }
}

/// Returns true if this manager knows a volume that the reference may name.
pub(crate) fn is_known(proxy: &Proxy, reference: &str) -> bool {
    !proxy
        .manager
        .view(|view| find(view, reference))
        .is_missing()
}

/// Resolves a reference to a volume's name and node.
pub(crate) fn place_of(
    proxy: &Proxy,
    reference: &str,
) -> Result<(String, Option<NodeId>), ApiError> {
    proxy.manager.view(|view| {
        let found = find(view, reference);
        if found.is_missing() {
            return Err(no_such_volume(reference));
        }
        let node = found.one(view, reference);
        let node = node.map_err(|ambiguous| ambiguous.error)?;
        Ok((found.name, node))
    })
}

/// Lists volumes or inspects one. Compose must not offer to recreate a volume because of its protection labels.
async fn read(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let report = volume_labels::report_of_compose(&exchange)?;
    let caller = exchange.peer.caller.clone();
    let reply = match exchange.route.operation {
        Operation::VolumeList => list(proxy, exchange).await?,
        _ => forward_to_owner(proxy, exchange).await?,
    };
    match report {
        Some(report) => volume_labels::with_expected_hashes(proxy, &caller, &report, reply).await,
        None => Ok(reply),
    }
}

/// Lists volumes. A single-node cluster forwards to its engine, unless there are records unknown to it or hidden
/// volumes with secrets, or the client has a team. Otherwise the inventory is used, unless the query needs data that
/// only engines have.
async fn list(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let query = exchange.query()?;
    let wanted = VolumeQuery::parse(&query)?;
    let query = engines_query(&query, wanted.filters());
    let call = EngineCall::get(with_query("/volumes".to_owned(), &query)).at(exchange.version);
    let cluster = proxy.manager.cluster();
    let team = access::team_of(proxy, &exchange.peer.caller)?;
    if team.is_none()
        && let Some(host) = proxy.fleet.only()
        && wanted.wants_node(host.info.name.as_str(), &host.info.id.to_string())
        && !cluster.volumes().any(|volume| is_unbound(volume))
        && !superseded::has_superseded_volumes(&cluster)
        && host.volumes().with_files.is_empty()
        && !host.volumes().has_keepers
        && let Ok(response) = host.call_for_client(call.clone()).await
    {
        return Ok(reply::pass_through(response));
    }
    let unreachable = nodes::unreachable(proxy);
    let project = project_in(wanted.filters());
    let (cached, project_nodes) = proxy.manager.view(|view| {
        let cached = match &team {
            Some(team) => ownership::volume_lists(view, &team.name),
            None => NodeLists::cached(view, |node| &node.volumes.items),
        };
        // The nodes of another owner's project say nothing about a team's volumes.
        let project = project.filter(|project| {
            team.as_ref()
                .is_none_or(|team| check_project(view, team, project).is_ok())
        });
        (
            cached,
            project.and_then(|project| view.project_nodes(project)),
        )
    });
    let fresh = match wanted.dangling() {
        Some(_) => {
            let read = |body: &[u8]| Volumes::read(body).map(|volumes| volumes.items);
            // Only cached volumes are shown, so the other nodes have nothing to add.
            let nodes = cached.nodes_with_items();
            Some(list_refresh::fetch(proxy, cached.clone(), &nodes, call, read).await)
        }
        None => None,
    };
    let listing = Listing {
        cluster: &cluster,
        team: exchange.peer.caller.team.as_ref(),
        wanted: &wanted,
        cached: &cached,
        fresh: fresh.as_ref(),
        project_nodes,
    };
    let reasons: Vec<_> = unreachable.iter().map(|(_, why)| why.to_string()).collect();
    let mut reply = reply::json(StatusCode::OK, listing.body(&reasons)?);
    nodes::mark_unreachable(&unreachable, &mut reply);
    Ok(reply)
}

/// Forwards the request to the volume's engine. Records are shown from memory.
async fn forward_to_owner(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name().to_owned();
    let found = proxy.manager.view(|view| find(view, &reference));
    if exchange.route.operation == Operation::VolumeInspect && found.record.is_some() {
        return show(proxy, &reference, exchange.version).await;
    }
    let host = volume_host(proxy, &found, &reference)?;
    let Some(host) = host.or_else(|| only_host(proxy, &found.name)) else {
        return Err(no_such_volume(&reference));
    };
    let path = exchange.route.operation.target(&[&found.name]);
    let target = with_query(path, exchange.raw_query());
    forward(&host, &target, exchange).await
}

/// Returns the node of a single-node cluster, unless its engine would resolve this name to a superseded volume.
fn only_host(proxy: &Proxy, name: &str) -> Option<Arc<Host>> {
    let host = proxy.fleet.only()?;
    (!superseded::is_superseded_volume(&proxy.manager.cluster(), host.info.id, name))
        .then_some(host)
}

/// Renders a volume as its engine does, else from its record.
async fn show(proxy: &Proxy, reference: &str, version: ApiVersion) -> Outcome {
    let found = proxy.manager.view(|view| find(view, reference));
    if let Some(host) = volume_host(proxy, &found, reference)? {
        let target = Operation::VolumeInspect.target(&[&found.name]);
        let call = EngineCall::get(target).at(version);
        let response = host
            .call_for_client(call)
            .await
            .map_err(|error| on_lost_node(from_engine(error), &host, &found.name))?;
        // A volume that is only reserved for the node is created with its container.
        if response.status != StatusCode::NOT_FOUND || found.record.is_none() {
            return Ok(reply::pass_through(response));
        }
    }
    match &found.record {
        Some(record) => Ok(reply::json(StatusCode::OK, rendered(record)?)),
        None => Err(no_such_volume(reference)),
    }
}

/// Returns the engine to query for a volume; see [`Found::one`].
fn volume_host(
    proxy: &Proxy,
    found: &Found,
    reference: &str,
) -> Result<Option<Arc<Host>>, ApiError> {
    let one = proxy.manager.view(|view| found.one(view, reference));
    let one = one.map_err(|Ambiguous { error, of_project }| {
        let host = of_project.and_then(|node| proxy.fleet.host(&node));
        let hint = host.map(|host| format!("; {}", projects::compose_hint(proxy, &host)));
        ApiError {
            message: error.message + &hint.unwrap_or_default(),
            ..error
        }
    })?;
    Ok(one.and_then(|node| proxy.fleet.host(&node)))
}

/// Extends the error for a volume on a down node. Compose 2 inspects volumes first, so this is the error that its user
/// sees.
pub(crate) fn on_lost_node(mut error: ApiError, host: &Host, volume: &str) -> ApiError {
    if !host.is_up() {
        error.message = format!(
            "{}: volume {volume} is on it, so what mounts the volume stays there until the node is back; to start \
             over without its data, use another name (`docker compose -p NAME up`)",
            error.message
        );
    }
    error
}
