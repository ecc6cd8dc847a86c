//! `/networks/…`: networks of the cluster, of single engines, and the builtin ones.
//!
//! The cluster's networks are shown from the state, or by their node's engine if they are on one. Unmanaged networks
//! belong to their engines. The builtin ones, which every engine has, are shown as one.

mod create;
mod crossing;
mod driver;
pub(crate) mod find;
mod inspect;
mod list;
mod members;
mod membership;
mod new_network;
mod prune;
mod remove;
mod rows;
mod services;
mod unused;

use std::sync::Arc;

use api_compat::route::Operation;
use flotilla_engine::Host;
use http::StatusCode;

use crate::Proxy;
use crate::exchange::Exchange;
use crate::reply::Outcome;

pub(super) use members::membership_of;

/// Answers requests about networks.
pub(super) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    // These resolve a reference from the lists, even if there is only one node.
    let needs_lists = matches!(
        exchange.route.operation,
        Operation::NetworkRemove | Operation::NetworkConnect | Operation::NetworkDisconnect
    );
    if needs_lists || proxy.fleet.only().is_none() {
        proxy.fleet.until_listed().await;
    }
    match exchange.route.operation {
        Operation::NetworkList => list::list(proxy, exchange).await,
        Operation::NetworkCreate => create::create(proxy, exchange).await,
        Operation::NetworkConnect | Operation::NetworkDisconnect => {
            members::join_or_leave(proxy, exchange).await
        }
        Operation::NetworkRemove => remove::remove(proxy, exchange).await,
        Operation::NetworkPrune => prune::prune(proxy, exchange).await,
        _ => inspect::inspect(proxy, exchange).await,
    }
}

/// Returns true if this manager knows a network that the reference may name.
pub(super) fn is_known(proxy: &Proxy, reference: &str) -> bool {
    let found = proxy.manager.view(|view| find::find(view, reference));
    found.map_or_else(|error| error.status != StatusCode::NOT_FOUND, |_| true)
}

/// The id of the network that the reference resolves to.
pub(super) fn id_of(proxy: &Proxy, reference: &str) -> Option<String> {
    match proxy
        .manager
        .view(|view| find::find(view, reference))
        .ok()?
    {
        find::Meant::Cluster(network) => Some(network.id.to_string()),
        find::Meant::Engines(places) => places.into_iter().next().map(|place| place.id),
    }
}

/// The only engine, if it can answer for the cluster: one node, and no networks of the cluster's own.
fn passes_through(proxy: &Proxy) -> Option<Arc<Host>> {
    let only = proxy.fleet.only()?;
    let has_own = proxy.manager.cluster().networks().next().is_some();
    (!has_own).then_some(only)
}
