//! Requests that any node can serve for the whole cluster, with fallback to the next node.
//!
//! **Invariant**: an engine's or registry's response is passed through, including rejections. Another node is tried
//! only after a failure or timeout.

use std::time::Duration;

use api_compat::protocol::error::ApiError;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::nodes::{no_node_error, order_by_health, trusted_by, up};
use crate::forward::reply::Outcome;
use crate::forward::{forward, with_query};

/// Timeout for a registry request.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay after which the request is also sent to the next node.
const REGISTRY_HEDGE_DELAY: Duration = Duration::from_secs(3);
/// Maximum number of nodes tried for a registry request.
const REGISTRY_NODES: usize = 3;

/// Forwards the request to the first reachable node. Use it where all engines would respond alike.
pub(crate) async fn any_node(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    let route = &exchange.route;
    let target = with_query(route.operation.target(&[&route.name]), exchange.raw_query());
    let body = exchange.read_body().await?;
    let mut last = None;
    let owner = exchange.peer.caller.team.as_ref();
    for host in order_by_health(trusted_by(proxy, owner, up(proxy))) {
        let attempt = exchange.with_body(body.clone());
        match forward(&host, &target, attempt).await {
            Ok(reply) => return Ok(reply),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| no_node_error(proxy)))
}

/// Forwards a registry request to a node, and to another if the first fails or is slow. A node without internet access
/// may hang for minutes while others can reach the registry.
pub(crate) async fn query_registry(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    if proxy.fleet.only().is_some() {
        return any_node(proxy, exchange).await;
    }
    let body = exchange.read_body().await?;
    let owner = exchange.peer.caller.team.as_ref();
    let mut hosts = order_by_health(trusted_by(proxy, owner, up(proxy)));
    hosts.truncate(REGISTRY_NODES);
    let route = &exchange.route;
    let target = with_query(route.operation.target(&[&route.name]), exchange.raw_query());
    let requests: Vec<_> = hosts
        .into_iter()
        .map(|host| (host, exchange.with_body(body.clone()), target.clone()))
        .collect();
    drop(exchange);
    let requests = requests.into_iter();
    let response = first_success(
        requests
            .map(|(host, request, target)| async move { forward(&host, &target, request).await }),
    );
    match tokio::time::timeout(REGISTRY_TIMEOUT, response).await {
        Ok(Some(outcome)) => outcome,
        Ok(None) => Err(no_node_error(proxy)),
        Err(_) => Err(ApiError::unavailable(format!(
            "the registry did not respond within {}s: check that the nodes can reach it",
            REGISTRY_TIMEOUT.as_secs()
        ))),
    }
}

/// Returns the first response that is not a server error, otherwise the first failure. `None` without requests.
async fn first_success<F: Future<Output = Outcome>>(
    mut requests: impl ExactSizeIterator<Item = F>,
) -> Option<Outcome> {
    let mut pending = FuturesUnordered::new();
    pending.extend(requests.next());
    let mut failed = None;
    loop {
        let response = tokio::select! {
            biased;
            response = pending.next() => response,
            () = tokio::time::sleep(REGISTRY_HEDGE_DELAY), if requests.len() > 0 => {
                pending.extend(requests.next());
                continue;
            }
        };
        match response {
            Some(Ok(reply)) if !reply.status().is_server_error() => return Some(Ok(reply)),
            Some(failure) => {
                failed.get_or_insert(failure);
                pending.extend(requests.next());
            }
            None => return failed,
        }
    }
}
