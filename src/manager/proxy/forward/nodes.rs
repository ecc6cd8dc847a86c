//! Selects and orders the nodes for a request.
//!
//! **Invariant**: nothing here awaits. Decisions use the nodes' last known health.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_engine::{Error, Host};
use flotilla_model::inventory::{Liveness, NodeInfo};
use flotilla_model::{NO_NODES, TeamName};
use flotilla_planner::access::dedication::Dedication;

use crate::Proxy;
use crate::forward::fan_out::Missing;
use crate::forward::reply::{Reply, from_engine};

/// Returns the nodes that are not down, sorted by name.
pub(crate) fn up(proxy: &Proxy) -> Vec<Arc<Host>> {
    proxy
        .fleet
        .by_name()
        .into_iter()
        .filter(|host| host.is_up())
        .collect()
}

/// Leaves out the nodes that are dedicated to another owner, unless the cluster has no others. Use it for a request that reveals
/// something to its node, such as a registry's password or a build's files.
pub(crate) fn trusted_by(
    proxy: &Proxy,
    owner: Option<&TeamName>,
    mut hosts: Vec<Arc<Host>>,
) -> Vec<Arc<Host>> {
    let dedication = proxy.manager.view(Dedication::of);
    let is_admitted = |host: &Arc<Host>| dedication.admits(host.info.id, owner);
    if proxy.fleet.by_name().iter().any(is_admitted) {
        hosts.retain(is_admitted);
    }
    hosts
}

/// Sorts ready nodes first, then suspect ones, then the others.
pub(crate) fn order_by_health(mut hosts: Vec<Arc<Host>>) -> Vec<Arc<Host>> {
    hosts.sort_by_key(|host| host.health().liveness);
    hosts
}

/// Chooses a node for this client by rendezvous hash: the highest score among the nodes that are up. Ready nodes go
/// first.
pub(crate) fn choose(hosts: &[Arc<Host>], client: &str) -> Option<Arc<Host>> {
    let score = |host: &Arc<Host>| {
        let mut hasher = DefaultHasher::new();
        (client, host.info.name.as_str()).hash(&mut hasher);
        hasher.finish()
    };
    hosts
        .iter()
        .filter(|host| host.is_up())
        .max_by_key(|host| (host.health().liveness == Liveness::Ready, score(host)))
        .cloned()
}

/// Returns a node's engine. Fails if the node has left the cluster.
pub(crate) fn host(proxy: &Proxy, node: &NodeInfo) -> Result<Arc<Host>, ApiError> {
    let gone = || ApiError::unavailable(format!("node {} has left the cluster", node.name));
    proxy.fleet.host(&node.id).ok_or_else(gone)
}

/// Returns the unreachable nodes and their errors. Lists show their last known state.
pub(crate) fn unreachable(proxy: &Proxy) -> Vec<(Arc<Host>, Error)> {
    let hosts = order_by_health(proxy.fleet.by_name()).into_iter();
    let unreachable = hosts.filter_map(|host| host.ready().err().map(|error| (host, error)));
    unreachable.collect()
}

/// Names these nodes in a header of a list.
pub(crate) fn mark_unreachable(unreachable: &[(Arc<Host>, Error)], reply: &mut Reply) {
    let mut missing = Missing::default();
    for (host, error) in unreachable {
        missing.note(host, error);
    }
    missing.mark(reply);
}

/// Returns the error when no node is up.
pub(crate) fn no_node_error(proxy: &Proxy) -> ApiError {
    let down: Vec<_> = proxy
        .fleet
        .by_name()
        .iter()
        .filter_map(|host| host.ready().err())
        .map(|error| from_engine(error).message)
        .chain(proxy.fleet.joining().iter().map(|(endpoint, why)| {
            format!(
                "the engine at {} has not joined yet: {why}",
                endpoint.shown()
            )
        }))
        .collect();
    if down.is_empty() {
        return ApiError::unavailable(NO_NODES);
    }
    ApiError::unavailable(down.join("; "))
}

/// Returns a node's labels: its engine's, overridden by those that an operator set.
pub(crate) fn labels(proxy: &Proxy, host: &Host) -> BTreeMap<String, String> {
    let mut labels = host.facts().labels.clone();
    if let Some(node) = proxy.manager.cluster().node(host.info.id) {
        labels.extend(node.labels.clone());
    }
    labels
}
