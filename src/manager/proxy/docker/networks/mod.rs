//! `/networks/…`: cluster networks, unmanaged networks and builtin networks.
//!
//! A cluster network is rendered from the state, or by its engine once it is on a node. Unmanaged networks belong to
//! their engines. The engines' builtin networks are merged by name.

mod connect;
mod connect_errors;
mod create;
mod inspect;
mod list;
pub(crate) mod lookup;
mod overlay;
mod prune;
mod remove;
mod rows;
mod services;

use std::sync::Arc;

use api_compat::protocol::route::Operation;
use flotilla_engine::Host;
use flotilla_planner::requests::networks::locations::ResolvedNetwork;
use http::StatusCode;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::Outcome;

pub(crate) use crate::docker::networks::connect::membership_of;

/// Handles requests for networks.
pub(crate) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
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
            crate::docker::networks::connect::connect_or_disconnect(proxy, exchange).await
        }
        Operation::NetworkRemove => remove::remove(proxy, exchange).await,
        Operation::NetworkPrune => prune::prune(proxy, exchange).await,
        _ => inspect::inspect(proxy, exchange).await,
    }
}

/// Returns true if this manager knows a network that the reference may name.
pub(crate) fn is_known(proxy: &Proxy, reference: &str) -> bool {
    let found = proxy
        .manager
        .view(|view| crate::docker::networks::lookup::find(view, reference));
    found.map_or_else(|error| error.status != StatusCode::NOT_FOUND, |_| true)
}

/// Returns the ID of the network that the reference resolves to.
pub(crate) fn id_of(proxy: &Proxy, reference: &str) -> Option<String> {
    match proxy
        .manager
        .view(|view| crate::docker::networks::lookup::find(view, reference))
        .ok()?
    {
        ResolvedNetwork::Cluster(network) => Some(network.id.to_string()),
        ResolvedNetwork::Engines(places) => places.into_iter().next().map(|place| place.id),
    }
}

/// Returns the engine to forward to if the cluster has one node and no cluster networks.
fn pass_through_host(proxy: &Proxy) -> Option<Arc<Host>> {
    let only = proxy.fleet.only()?;
    let has_own = proxy.manager.cluster().networks().next().is_some();
    (!has_own).then_some(only)
}
