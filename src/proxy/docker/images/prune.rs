//! `POST /images/prune`: each engine prunes its own images, and the results are summed.
//!
//! If an engine would remove an image used on another node, the manager removes that node's images individually, by the
//! same rules (`prune_rules.rs`).

use std::sync::Arc;

use api_compat::filters::{self, Filters};
use api_compat::json_view::View;
use api_compat::route::Operation;
use flotilla_engine::{EngineCall, EngineReply, Error, Host};
use flotilla_model::Caller;
use flotilla_model::inventory::Images;
use futures_util::future::join_all;

use super::prune_rules::{Pruned, candidates, is_careless, is_in_use};
use super::removal_plan::Record;
use super::remove::forget;
use crate::Proxy;
use crate::docker::prunes::{self, PRUNE_PATIENCE};
use crate::forward::delayed_end::reread_all;
use crate::forward::exchange::Exchange;
use crate::forward::fan_out::{self, Part};
use crate::forward::reply::{Outcome, ok_json};

/// Removes unused images on every node that the filters name.
pub(super) async fn prune(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let query = exchange.query()?;
    let caller = exchange.peer.caller.clone();
    let wanted = Filters::parse(query.text("filters"))?;
    wanted.validate(filters::IMAGE_PRUNE)?;
    let (hosts, call) = prunes::asked(proxy, "/images/prune", &query, &wanted, exchange.version);
    join_all(hosts.iter().map(|host| proxy.manager.untag_moved(host))).await;
    let needs_care = |host: &Arc<Host>| {
        let node = host.observed();
        host.is_up() && proxy.manager.view(|view| is_careless(view, &node))
    };
    let (careful, plain): (Vec<_>, Vec<_>) = hosts.iter().cloned().partition(needs_care);
    let by_engines = fan_out::ask(plain, &call, PRUNE_PATIENCE);
    let one_by_one = careful
        .iter()
        .map(|host| prune_one_by_one(proxy, host, &wanted));
    let (mut parts, by_us) = tokio::join!(by_engines, join_all(one_by_one));
    reread_all(&hosts).await;
    let mut total = Pruned::default();
    for (host, outcome) in careful.into_iter().zip(by_us) {
        let answer = outcome.map(|pruned| {
            total.add(pruned);
            done()
        });
        parts.0.push(Part { host, answer });
    }
    let (answers, missing) = parts.merge()?;
    for (host, answer) in answers.iter().filter(|(_, answer)| !answer.body.is_empty()) {
        total.add(fan_out::read(host, &answer.body)?);
    }
    finish(proxy, total, &caller).await.map(|mut reply| {
        missing.report(&proxy.fleet.ring, "image prune", &mut reply);
        reply
    })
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
) -> Result<Pruned, Error> {
    let before = layers_size(host).await?;
    let mut records = Vec::new();
    for image in images(host, candidates(wanted)).await?.all() {
        // Checked for each image, since a container may have been created meanwhile.
        if proxy.manager.view(|view| is_in_use(view, &image.id)) {
            continue;
        }
        let names = match image.tags.as_slice() {
            [] => std::slice::from_ref(&image.id),
            tags => tags,
        };
        for name in names {
            let call = EngineCall::delete(Operation::ImageRemove.target(&[name]));
            let answer = patiently(host, host.call(call)).await?;
            if answer.status.is_success() {
                let removed: Vec<Record> = fan_out::read(host, &answer.body).unwrap_or_default();
                records.extend(removed);
            } else {
                let message = answer.message();
                tracing::info!(node = %host.info.name, name, message, "an image is not pruned");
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
    let answer = patiently(host, host.ask(EngineCall::get(target))).await?;
    Images::read(&answer.body).map_err(|error| invalid_response(host, &error))
}

/// Returns the disk space of a node's images, in bytes.
async fn layers_size(host: &Arc<Host>) -> Result<u64, Error> {
    let call = EngineCall::get("/system/df?type=image");
    let answer = patiently(host, host.call(call)).await?;
    let view = View::parse(&answer.body).map_err(|error| invalid_response(host, &error))?;
    Ok(u64::try_from(view.int_of("LayersSize")).unwrap_or_default())
}

fn invalid_response(host: &Host, error: &dyn std::fmt::Display) -> Error {
    Error::InvalidResponse {
        node: host.info.name.clone(),
        why: error.to_string(),
    }
}

async fn patiently(
    host: &Host,
    answer: impl Future<Output = Result<EngineReply, Error>>,
) -> Result<EngineReply, Error> {
    host.within(PRUNE_PATIENCE, answer).await
}
