//! Connectivity checks for overlay networks.

use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use futures_util::{StreamExt as _, stream};

use crate::Proxy;
use crate::forward::reply::{self, Outcome};

/// Number of networks checked concurrently.
const CONCURRENCY: usize = 8;

/// Checks all overlay networks, in name order.
pub(super) async fn check_all(proxy: &Proxy, query: &Query) -> Outcome {
    let cluster = proxy.manager.cluster();
    let mut networks: Vec<_> = cluster.networks().cloned().collect();
    networks.sort_by(|a, b| a.name.cmp(&b.name));
    let checks = networks.iter();
    let checks: Vec<_> = checks
        .map(|network| {
            proxy
                .manager
                .networks
                .check_network(network, query.bool("containers"))
        })
        .collect();
    let checks: Vec<_> = stream::iter(checks).buffered(CONCURRENCY).collect().await;
    reply::ok_json(&checks.into_iter().flatten().collect::<Vec<_>>())
}

/// Checks one network, by name or ID.
pub(super) async fn check(proxy: &Proxy, reference: &str, query: &Query) -> Outcome {
    let network = proxy.manager.view(|view| view.network(reference));
    let network =
        network.ok_or_else(|| ApiError::not_found(format!("network {reference} not found")))?;
    let check = proxy
        .manager
        .networks
        .check_network(&network, query.bool("containers"))
        .await;
    let check = check.ok_or_else(|| {
        ApiError::conflict(format!(
            "network {} is not an overlay network, so there is nothing to check: create one with `docker network \
             create -d overlay`",
            network.name
        ))
    })?;
    reply::ok_json(&check)
}
