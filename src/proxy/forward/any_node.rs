//! Requests that any node can serve for the whole cluster, with fallback to the next node.
//!
//! **Invariant**: an engine's or registry's response is passed through, including rejections. Another node is tried
//! only after a failure or timeout.

use std::time::Duration;

use api_compat::error::ApiError;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::nodes::{nobody, order_by_health, up};
use crate::forward::reply::Outcome;
use crate::forward::{forward, with_query};

/// Timeout for a registry request.
const REGISTRY_PATIENCE: Duration = Duration::from_secs(15);
/// Delay after which the request is also sent to the next node.
const REGISTRY_IS_SLOW: Duration = Duration::from_secs(3);
/// Maximum number of nodes tried for a registry request.
const REGISTRY_NODES: usize = 3;

/// Forwards the request to the first reachable node. Use it where all engines would respond alike.
pub(crate) async fn any_node(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    let route = &exchange.route;
    let target = with_query(route.operation.target(&[&route.name]), exchange.raw_query());
    let body = exchange.read_body().await?;
    let mut last = None;
    for host in order_by_health(up(proxy)) {
        let again = exchange.again(body.clone());
        match forward(&host, &target, again).await {
            Ok(reply) => return Ok(reply),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| nobody(proxy)))
}

/// Forwards a registry request to a node, and to another if the first fails or is slow. A node without internet access
/// may hang for minutes while others can reach the registry.
pub(crate) async fn of_a_registry(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    if proxy.fleet.only().is_some() {
        return any_node(proxy, exchange).await;
    }
    let body = exchange.read_body().await?;
    let mut hosts = order_by_health(up(proxy));
    hosts.truncate(REGISTRY_NODES);
    let route = &exchange.route;
    let target = with_query(route.operation.target(&[&route.name]), exchange.raw_query());
    let questions: Vec<_> = hosts
        .into_iter()
        .map(|host| (host, exchange.again(body.clone()), target.clone()))
        .collect();
    drop(exchange);
    let questions = questions.into_iter();
    let answer =
        first_good(questions.map(|(host, question, target)| async move {
            forward(&host, &target, question).await
        }));
    match tokio::time::timeout(REGISTRY_PATIENCE, answer).await {
        Ok(Some(outcome)) => outcome,
        Ok(None) => Err(nobody(proxy)),
        Err(_) => Err(ApiError::unavailable(format!(
            "the registry has not answered within {}s: check that the nodes can reach it",
            REGISTRY_PATIENCE.as_secs()
        ))),
    }
}

/// Returns the first response that is not a server error, otherwise the first failure. `None` without requests.
async fn first_good<F: Future<Output = Outcome>>(
    mut questions: impl ExactSizeIterator<Item = F>,
) -> Option<Outcome> {
    let mut asked = FuturesUnordered::new();
    asked.extend(questions.next());
    let mut failed = None;
    loop {
        let answer = tokio::select! {
            biased;
            answer = asked.next() => answer,
            () = tokio::time::sleep(REGISTRY_IS_SLOW), if questions.len() > 0 => {
                asked.extend(questions.next());
                continue;
            }
        };
        match answer {
            Some(Ok(reply)) if !reply.status().is_server_error() => return Some(Ok(reply)),
            Some(failure) => {
                failed.get_or_insert(failure);
                asked.extend(questions.next());
            }
            None => return failed,
        }
    }
}
