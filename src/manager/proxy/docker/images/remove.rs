//! `DELETE /images/{name}`: removes an image from every node, as planned by `requests::images::removal_plan`. Down nodes remove it
//! when they return.

use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, Error, Host};
use flotilla_model::{Caller, NodeId};
use flotilla_planner::requests::images::removal_plan::{
    Record, Removal, Target, deferred, gone, in_order,
};
use flotilla_state::ImageRemoval;
use futures_util::future::join_all;

use super::resolution;
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::fan_out::{self, Missing, Part, Parts};
use crate::forward::reply::{Outcome, from_manager, ok_json};
use crate::forward::with_query;

/// Timeout for one engine's removal. Large images take a while.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Removes an image, or one of its names.
pub(super) async fn remove(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let query = exchange.query()?;
    let options = ImageRemoval {
        force: query.bool("force"),
        noprune: query.bool("noprune"),
    };
    let manager = &proxy.manager;
    let Some(removal) = manager.view(|view| Removal::of(view, exchange.name())) else {
        return resolution::unknown(proxy, exchange).await;
    };
    let target = with_query(
        Operation::ImageRemove.target(&[&removal.reference]),
        exchange.raw_query(),
    );
    let call = EngineCall::delete(target).at(exchange.version);
    let caller = exchange.peer.caller.clone();
    drop(exchange);
    // A single engine checks this itself, but would name other owners' containers.
    if proxy.fleet.only().is_none() || caller.team.is_some() {
        manager.view(|view| removal.check(view, caller.team.as_ref(), options))?;
    }
    let targets = removal.targets.into_iter();
    let (up, mut lost): (Vec<_>, Vec<_>) = targets.partition(|target| target.node.is_up());
    let results = remove_on_all(proxy, &up, &call).await;
    let unreachable = unreachable(&results);
    let (removed, mut missing) = if unreachable.len() == results.0.len() {
        (Vec::new(), Missing::default())
    } else {
        let (responses, missing) = results.merge()?;
        let read = responses
            .iter()
            .map(|(host, response)| fan_out::read(host, &response.body));
        (read.collect::<Result<_, _>>()?, missing)
    };
    let up = up.into_iter();
    lost.extend(up.filter(|target| unreachable.contains(&target.node.info.id)));
    let records = manager.view(|view| gone(view, removed, &lost));
    if !lost.is_empty() {
        missing = defer(proxy, &lost, options, &caller).await?;
    }
    forget(proxy, &records, &caller).await?;
    let mut reply = ok_json(&records)?;
    missing.report(&proxy.fleet.ring, "image remove", &mut reply);
    Ok(reply)
}

/// Returns the names and IDs that a removal would report. `None` if no node knows the image.
pub(crate) fn would_remove(proxy: &Proxy, name: &str) -> Option<Vec<Record>> {
    proxy
        .manager
        .view(|view| Some(gone(view, Vec::new(), &Removal::of(view, name)?.targets)))
}

/// Returns the nodes that did not respond, where the outcome is unknown.
fn unreachable(parts: &Parts) -> Vec<NodeId> {
    let is_silent = |part: &&Part| {
        let error = part.response.as_ref().err();
        error.is_some_and(|error| matches!(error, Error::Unreachable { .. } | Error::Down { .. }))
    };
    let unreachable = parts.0.iter().filter(is_silent);
    unreachable.map(|part| part.host.info.id).collect()
}

/// Sends the removal to the engines. Stops if a node that uses the image rejects it.
async fn remove_on_all(proxy: &Proxy, targets: &[Target], call: &EngineCall) -> Parts {
    let (using, rest) = proxy.manager.view(|view| in_order(view, targets));
    let host_of = |target: &&Target| proxy.fleet.host(&target.node.info.id);
    let mut parts = Vec::new();
    for target in using {
        let Some(host) = host_of(&target) else {
            continue;
        };
        let part = remove_on(host, &target.id, call).await;
        let is_refused = part.response.is_ok() && !part.is_success();
        parts.push(part);
        if is_refused {
            return Parts(parts);
        }
    }
    let rest = rest
        .iter()
        .filter_map(|target| Some(remove_on(host_of(target)?, &target.id, call)));
    parts.extend(join_all(rest).await);
    Parts(parts)
}

/// Removes the image from one engine and waits until the inventory reflects it.
async fn remove_on(host: Arc<Host>, image: &str, call: &EngineCall) -> Part {
    let change = host.change_images().await;
    let response = host.within(TIMEOUT, host.call(call.clone())).await;
    let part = Part { host, response };
    if let Some(reply) = part.response.as_ref().ok().filter(|_| part.is_success()) {
        let records: Vec<Record> = serde_json::from_slice(&reply.body).unwrap_or_default();
        let is_deleted = records.iter().any(|record| record.deleted.is_some());
        let last = if is_deleted { "delete" } else { "untag" };
        change.finish(vec![image.to_owned()], last).await;
    }
    part
}

/// Defers the removal on nodes that cannot be reached, until they are back. Returns these nodes.
async fn defer(
    proxy: &Proxy,
    lost: &[Target],
    removal: ImageRemoval,
    caller: &Caller,
) -> Result<Missing, ApiError> {
    for (name, nodes) in deferred(lost) {
        let manager = &proxy.manager;
        let deferred = manager
            .images
            .defer_image_removal(name, nodes, removal, caller);
        deferred.await.map_err(from_manager)?;
    }
    let mut missing = Missing::default();
    let hosts = lost
        .iter()
        .filter_map(|target| proxy.fleet.host(&target.node.info.id));
    hosts.for_each(|host| missing.note_lost(&host));
    Ok(missing)
}

/// Deletes the records of removed tags.
pub(super) async fn forget(
    proxy: &Proxy,
    records: &[Record],
    caller: &Caller,
) -> Result<(), ApiError> {
    let tags = records.iter().filter_map(|record| record.untagged.clone());
    let dropped = proxy.manager.images.drop_tags(tags.collect(), caller).await;
    dropped.map_err(from_manager)
}
