//! `POST /images/prune`: each engine prunes its own images, and the results are summed.
//!
//! If an engine would remove an image used on another node, the manager removes that node's images individually, by the
//! same rules (`requests::images::prune_rules`).

use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::go::timestamp;
use api_compat::json::view::View;
use api_compat::protocol::filters::{self, Filters};
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, EngineReply, Error, Host};
use flotilla_model::Caller;
use flotilla_model::inventory::{Image, Images};
use flotilla_planner::requests::images::prune_rules::{
    Pruned, is_in_use, is_wanted, would_prune_used_image,
};
use flotilla_planner::requests::images::removal_plan::Record;
use flotilla_runtime::clock;
use futures_util::future::join_all;
use jiff::Timestamp;

use super::remove::forget;
use crate::Proxy;
use crate::docker::prunes::{self, PRUNE_TIMEOUT};
use crate::forward::delayed_end::refresh_all;
use crate::forward::exchange::Exchange;
use crate::forward::fan_out::{self, Part};
use crate::forward::reply::{Outcome, ok_json};
use crate::forward::{engines_query, with_query};

/// Removes unused images on every node that the filters name.
pub(super) async fn prune(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let query = exchange.query()?;
    let caller = exchange.peer.caller.clone();
    let wanted = Filters::parse(query.text("filters"))?;
    wanted.validate(filters::IMAGE_PRUNE)?;
    // No container holds the image of disk checks.
    let sparing = prunes::sparing(&wanted, labels::SWITCH)
        .filter(|_| prunes_all(&wanted) && !is_switch_label_inherited(proxy));
    let path = "/images/prune";
    let for_engines = sparing.as_ref().unwrap_or(&wanted);
    let (hosts, call) = prunes::prepare(proxy, path, &query, for_engines, exchange.version);
    join_all(
        hosts
            .iter()
            .map(|host| proxy.manager.images.untag_moved(host)),
    )
    .await;
    let needs_manual_prune = |host: &Arc<Host>| {
        let node = host.observed();
        let would_prune_own = prunes_all(&wanted)
            && sparing.is_none()
            && proxy.manager.cluster().disks(host.info.id).is_some();
        host.is_up()
            && (would_prune_own
                || proxy
                    .manager
                    .view(|view| would_prune_used_image(view, &node)))
    };
    let (manual, plain): (Vec<_>, Vec<_>) = hosts.iter().cloned().partition(needs_manual_prune);
    let until = match wanted.get("until").next().filter(|_| !manual.is_empty()) {
        Some(until) => timestamp::parse(until, clock::now())?,
        None => None,
    };
    let by_engines = fan_out::send(plain, &call, PRUNE_TIMEOUT);
    let one_by_one = manual
        .iter()
        .map(|host| prune_one_by_one(proxy, host, &wanted, until));
    let (mut parts, by_manager) = tokio::join!(by_engines, join_all(one_by_one));
    refresh_all(&hosts).await;
    let mut total = Pruned::default();
    for (host, outcome) in manual.into_iter().zip(by_manager) {
        let response = outcome.map(|pruned| {
            total.add(pruned);
            done()
        });
        parts.0.push(Part { host, response });
    }
    let (responses, missing) = parts.merge()?;
    for (host, response) in responses
        .iter()
        .filter(|(_, response)| !response.body.is_empty())
    {
        total.add(fan_out::read(host, &response.body)?);
    }
    finish(proxy, total, &caller).await.map(|mut reply| {
        missing.report(&proxy.fleet.ring, "image prune", &mut reply);
        reply
    })
}

/// Returns true if a listed image may have the label of node programs. A commit copies it from a container.
fn is_switch_label_inherited(proxy: &Proxy) -> bool {
    let has_label = |image: &Image| image.raw.get().contains(labels::SWITCH);
    let hosts = proxy.fleet.hosts();
    let mut hosts = hosts.values();
    hosts.any(|host| host.images().all().iter().any(has_label))
}

/// Builds the response, omitting images that remain on some node.
async fn finish(proxy: &Proxy, mut total: Pruned, caller: &Caller) -> Outcome {
    proxy.manager.view(|view| total.retain_gone(view));
    let records = total.images_deleted.as_deref();
    forget(proxy, records.unwrap_or_default(), caller).await?;
    ok_json(&total)
}

/// Returns the placeholder response of a node whose images were removed one by one.
fn done() -> EngineReply {
    EngineReply {
        status: http::StatusCode::OK,
        headers: http::HeaderMap::new(),
        body: bytes::Bytes::new(),
    }
}

/// Prunes a node as its engine would, but keeps images used on other nodes. Like an engine, skips images that cannot be
/// removed.
async fn prune_one_by_one(
    proxy: &Proxy,
    host: &Arc<Host>,
    wanted: &Filters,
    until: Option<Timestamp>,
) -> Result<Pruned, Error> {
    let before = layers_size(host).await?;
    let node = host.observed();
    let mut records = Vec::new();
    for image in images(host, candidates(wanted)).await?.all() {
        // Checked for each image, since a container may have been created meanwhile.
        if !is_wanted(image, wanted, until)
            || proxy.manager.view(|view| is_in_use(view, &node, &image.id))
        {
            continue;
        }
        let names = match image.tags.as_slice() {
            [] => std::slice::from_ref(&image.id),
            tags => tags,
        };
        for name in names {
            let call = EngineCall::delete(Operation::ImageRemove.target(&[name]));
            let response = with_timeout(host, host.call(call)).await?;
            if response.status.is_success() {
                let removed: Vec<Record> = fan_out::read(host, &response.body).unwrap_or_default();
                records.extend(removed);
            } else {
                let message = response.message();
                tracing::info!(node = %host.info.name, name, message, "failed to prune an image");
            }
        }
    }
    let after = layers_size(host).await?;
    Ok(Pruned {
        images_deleted: (!records.is_empty()).then_some(records),
        space_reclaimed: before.saturating_sub(after),
    })
}

/// Fetches an image list from an engine.
async fn images(host: &Arc<Host>, target: String) -> Result<Images, Error> {
    let response = with_timeout(host, host.call_checked(EngineCall::get(target))).await?;
    Images::read(&response.body).map_err(|error| invalid_response(host, &error))
}

/// Returns the disk space of a node's images, in bytes.
async fn layers_size(host: &Arc<Host>) -> Result<u64, Error> {
    let call = EngineCall::get("/system/df?type=image");
    let response = with_timeout(host, host.call(call)).await?;
    let view = View::parse(&response.body).map_err(|error| invalid_response(host, &error))?;
    Ok(u64::try_from(view.int_of("LayersSize")).unwrap_or_default())
}

fn invalid_response(host: &Host, error: &dyn std::fmt::Display) -> Error {
    Error::InvalidResponse {
        node: host.info.name.clone(),
        why: error.to_string(),
    }
}

async fn with_timeout(
    host: &Host,
    response: impl Future<Output = Result<EngineReply, Error>>,
) -> Result<EngineReply, Error> {
    host.within(PRUNE_TIMEOUT, response).await
}

fn prunes_all(wanted: &Filters) -> bool {
    wanted
        .get("dangling")
        .any(|value| matches!(value, "false" | "0"))
}

/// Returns the request target that lists the images matching these prune filters, used or not. No list knows `label!`,
/// and that of an old engine lacks `until`, so [`is_wanted`] applies those.
fn candidates(wanted: &Filters) -> String {
    let mut filters = wanted.clone();
    for name in ["dangling", "label!", "until"] {
        filters.remove(name);
    }
    if !prunes_all(wanted) {
        filters.add("dangling", "true");
    }
    let mut query = Query::default();
    query.set("filters", &filters.to_json());
    let query = engines_query(&query, &filters);
    with_query(Operation::ImageList.target(&[]), &query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dangling_images_are_candidates_by_default() {
        let check = |filters: &str, expected: &str| {
            let target = candidates(&Filters::parse(filters).expect("filters"));
            let query = Query::parse(target.split_once('?').expect("a query").1).expect("parses");
            assert_eq!(query.text("filters"), expected, "{filters}");
        };
        let dangling = r#"{"dangling":{"true":true}}"#;
        check("", dangling);
        check(r#"{"dangling":["true"],"node":["host1"]}"#, dangling);
        let label = r#"{"label":{"a=b":true}}"#;
        check(r#"{"dangling":["false"],"label":["a=b"]}"#, label);
        check(r#"{"label!":["a"],"until":["1h"]}"#, dangling);
    }
}
