//! `POST /images/{name}/tag`: moves a tag in the cluster, and on every node that has the image.
//!
//! **Invariant**: if no engine moves the tag, the cluster's record is restored, unless another request has moved it
//! too.

use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::route::Operation;
use flotilla_engine::EngineCall;
use flotilla_planner::view::Image;
use http::StatusCode;

use super::resolution::{choose_holder, joined, resolve, unknown};
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::fan_out::{self, Part, Parts};
use crate::forward::reply::{self, Outcome, from_manager};
use crate::forward::{forward, with_query};

/// Timeout for an engine to move a tag.
pub(super) const TAG_TIMEOUT: Duration = Duration::from_secs(30);

/// Moves a tag in the cluster, and on every node that has the image. The other nodes get it when they need it.
pub(super) async fn tag(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name().to_owned();
    let Some(found) = resolve(proxy, &reference) else {
        return unknown(proxy, exchange).await;
    };
    let query = exchange.query()?;
    let name = joined(query.text("repo"), query.text("tag"));
    let caller = exchange.peer.caller.clone();
    let images = &proxy.manager.images;
    let moved = images.begin_tag_move(&name);
    let pointed = images.point_tag_at(&name, &found, &caller).await;
    pointed.map_err(from_manager)?;
    let outcome = tag_on_holders(proxy, &found, &reference, exchange).await;
    // If no engine has moved the tag, neither may the record.
    if !outcome
        .as_ref()
        .is_ok_and(|reply| reply.status().is_success())
    {
        let restored = images.undo_tag_move(&name, &found.id, moved, &caller);
        restored.await.map_err(from_manager)?;
    } else {
        images.untag_former(&name, moved.before).await;
    }
    outcome
}

async fn tag_on_holders(
    proxy: &Proxy,
    found: &Image,
    reference: &str,
    exchange: Exchange,
) -> Outcome {
    let query = exchange.raw_query().to_owned();
    let target = |name: &str| with_query(Operation::ImageTag.target(&[name]), &query);
    let holders = proxy.fleet.hosts_of(&found.holders);
    if let [host] = holders.as_slice() {
        let (_, name) =
            choose_holder(proxy, found, reference).unwrap_or((Arc::clone(host), found.id.clone()));
        let target = target(&name);
        let change = host.change_images().await;
        let reply = forward(host, &target, exchange).await?;
        if reply.status().is_success() {
            change
                .finish(found.id_on(&host.images()).into_iter().collect(), "tag")
                .await;
        }
        return Ok(reply);
    }
    let version = exchange.version;
    drop(exchange);
    let pending = holders.iter().filter_map(|host| {
        let id = found.id_on(&host.images())?;
        let call = EngineCall::post(target(&id), None).at(version);
        Some(async move {
            let change = host.change_images().await;
            let parts = fan_out::send(vec![Arc::clone(host)], &call, TAG_TIMEOUT).await;
            if parts.0.iter().all(Part::is_success) {
                change.finish(vec![id], "tag").await;
            }
            parts.0
        })
    });
    let parts = futures_util::future::join_all(pending).await;
    let outcome = Parts(parts.into_iter().flatten().collect()).merge();
    let (_, missing) = outcome?;
    let mut reply = reply::status(StatusCode::CREATED);
    missing.report(&proxy.fleet.ring, "image tag", &mut reply);
    Ok(reply)
}
