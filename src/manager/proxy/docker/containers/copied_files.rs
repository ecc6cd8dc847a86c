//! The requests with which Compose copies configs and secrets into a new container. The leader handles them, and keeps the files.

use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::protocol::route::Operation;
use flotilla_control::CopiedFiles;
use flotilla_engine::Host;
use flotilla_model::inventory::{Container, RunState};
use flotilla_transport::full;
use http::header::CONTENT_LENGTH;
use http_body::Body as _;

use super::forward_to;
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{Outcome, from_manager};

/// Enough for the largest config of swarm mode.
const MAX_BYTES: u64 = 1 << 20;
/// The place of `ustar` in a tar header.
const MAGIC: std::ops::Range<usize> = 257..262;

/// Returns true if the request extracts a small archive at the root of a Compose container that has never run.
pub(crate) fn applies(proxy: &Proxy, exchange: &Exchange) -> bool {
    let length = || {
        let declared = exchange
            .headers()
            .get(CONTENT_LENGTH)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        declared.or(exchange.request.body().size_hint().exact())
    };
    exchange.route.operation == Operation::ContainerExtract
        && length().is_some_and(|bytes| bytes <= MAX_BYTES.min(exchange.max_body as u64))
        && exchange
            .query()
            .is_ok_and(|query| query.text("path") == "/")
        && proxy
            .container(exchange.name())
            .is_ok_and(|(_, container)| {
                container.state == RunState::Created
                    && container.label(labels::COMPOSE_CONFIG).is_some()
            })
}

pub(super) async fn extract(
    proxy: &Proxy,
    host: &Arc<Host>,
    mut exchange: Exchange,
    container: &Container,
) -> Outcome {
    let archive = exchange.read_body().await?;
    let query = exchange.raw_query().to_owned();
    *exchange.request.body_mut() = full(archive.clone());
    let reply = forward_to(host, exchange, container).await?;
    // Another node's engine may not be able to decompress an archive safely.
    let is_plain =
        archive.get(MAGIC) == Some(b"ustar") && archive.first().is_some_and(u8::is_ascii_graphic);
    if is_plain {
        proxy
            .manager
            .containers
            .keep_copies(container, &[CopiedFiles::new(query, &archive)])
            .await
            .map_err(from_manager)?;
    }
    Ok(reply)
}
