//! `/images/…` and `/distribution/…`: an image is in the cluster if any node has it.
//!
//! **Invariant**: an image on several nodes is shown once, under one ID.

mod distribution;
mod drift;
mod errors;
mod list;
mod prune;
mod push;
mod registry;
mod remove;
mod repository;
mod resolution;
mod rows;
mod save;
mod tag;
mod transfer;
mod unlisted;

pub(crate) use crate::docker::images::registry::in_registry;
pub(crate) use crate::docker::images::resolution::{commit_tag, joined, resolve};
pub(crate) use drift::warnings;
pub(crate) use flotilla_planner::requests::images::removal_plan::Record;
pub(crate) use remove::would_remove;
pub(crate) use unlisted::discover;

use std::collections::BTreeSet;

use api_compat::json::edit::{Edit, quote};
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_engine::EngineCall;
use flotilla_transport::full;
use http::HeaderValue;
use http::header::CONTENT_LENGTH;

use crate::Proxy;
use crate::docker::build::builders;
use crate::docker::images::errors::no_such_image;
use crate::docker::images::resolution::{choose_holder, unknown};
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_engine};
use crate::forward::{any_node, forward, with_query};

/// Handles requests for images.
pub(crate) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    use Operation as O;
    let is_registry_request = matches!(
        exchange.route.operation,
        O::ImageSearch | O::DistributionInspect
    );
    if !is_registry_request && proxy.fleet.only().is_none() {
        proxy.fleet.until_listed().await;
    }
    if !matches!(
        exchange.route.operation,
        O::ImageSearch | O::ImageCreate | O::ImageLoad | O::DistributionInspect
    ) {
        builders::commit_tags(proxy).await;
    }
    if matches!(
        exchange.route.operation,
        O::ImageInspect | O::ImageHistory | O::ImageTag | O::ImageRemove
    ) {
        discover(proxy, exchange.name()).await;
    }
    match exchange.route.operation {
        O::ImageList => list::list(proxy, exchange).await,
        O::ImageInspect => inspect(proxy, exchange).await,
        O::ImageSave | O::ImageSaveMany => save::save(proxy, exchange).await,
        O::ImageCreate => crate::docker::images::transfer::create(proxy, exchange).await,
        O::ImageLoad => crate::docker::images::transfer::load(proxy, exchange).await,
        O::ImagePush => push::push(proxy, exchange).await,
        O::ImageTag => tag::tag(proxy, exchange).await,
        O::ImageRemove => remove::remove(proxy, exchange).await,
        O::ImagePrune => prune::prune(proxy, exchange).await,
        O::ImageSearch => any_node::query_registry(proxy, exchange).await,
        O::DistributionInspect => distribution::inspect(proxy, exchange).await,
        _ => from_holder(proxy, exchange).await,
    }
}

/// Forwards the request to a node that has the image. Otherwise any engine produces the error, which distinguishes
/// invalid from unknown names.
async fn from_holder(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name().to_owned();
    let Some((host, name)) =
        resolve(proxy, &reference).and_then(|found| choose_holder(proxy, &found, &reference))
    else {
        return unknown(proxy, exchange).await;
    };
    let target = with_query(
        exchange.route.operation.target(&[&name]),
        exchange.raw_query(),
    );
    forward(&host, &target, exchange).await
}

/// Inspects an image. With several nodes, the response names those that have it.
async fn inspect(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name().to_owned();
    let mut lost = BTreeSet::new();
    let (found, host, response) = loop {
        let found = resolve(proxy, &reference).filter(|_| proxy.fleet.only().is_none());
        let Some(found) = found else {
            return from_holder(proxy, exchange).await;
        };
        let Some((host, name)) = choose_holder(proxy, &found, &reference) else {
            return Err(no_such_image(&reference));
        };
        let target = with_query(
            exchange.route.operation.target(&[&name]),
            exchange.raw_query(),
        );
        let call = EngineCall::get(target).at(exchange.version);
        match host.call_for_client(call).await {
            Ok(response) => break (found, host, response),
            // The node was lost meanwhile. Another one may have the image too.
            Err(_) if !host.is_up() && lost.insert(host.info.id) => {}
            Err(error) => return Err(from_engine(error)),
        }
    };
    if !response.status.is_success() {
        return Ok(reply::pass_through(response));
    }
    let mut edit = Edit::new(&response.body).map_err(|error| {
        ApiError::internal(format!(
            "[node {}] image {reference}: {error}",
            host.info.name
        ))
    })?;
    let holders = proxy.fleet.hosts_of(&found.holders);
    let mut nodes: Vec<_> = holders
        .iter()
        .map(|holder| quote(holder.info.name.as_str()))
        .collect();
    nodes.sort_unstable();
    edit.set(&["Nodes"], &format!("[{}]", nodes.join(",")));
    // The other kind of image store has the image under another ID.
    if found.id_on(&host.images()).is_some_and(|id| id != found.id) {
        edit.set(&["Id"], &quote(&found.id));
    }
    let body = edit.finish();
    let mut reply = reply::pass_through(response);
    reply
        .headers_mut()
        .insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
    *reply.body_mut() = full(body);
    Ok(reply)
}
