//! Publishes events for services, nodes, secrets, configs and overlay networks, which no engine emits.
//!
//! Each manager derives them from the state changes since it started, and sends them to its own clients.
//!
//! **Invariant**: only clients consume these events.

use std::sync::Arc;

use flotilla_state::Cluster;
use futures_util::future::BoxFuture;

use super::state_diff::{events, network_events, overlays};
use crate::Proxy;

/// Publishes swarm events until it is cancelled.
pub fn publish_swarm_events(proxy: Arc<Proxy>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = proxy.manager.watch();
        let mut before = proxy.manager.cluster();
        let ring = &proxy.fleet.ring;
        let names = |cluster: &Cluster| overlays(cluster).map(|it| it.name.clone()).collect();
        ring.set_overlays(names(&before));
        while changes.changed().await.is_ok() {
            let now = proxy.manager.cluster();
            let of_networks = network_events(&before, &now);
            if !of_networks.is_empty() {
                ring.set_overlays(names(&now));
            }
            for event in of_networks.into_iter().chain(events(&before, &now)) {
                let nanos = i64::try_from(event.at.as_nanosecond()).unwrap_or_default();
                ring.push_cluster_event(nanos, event.line(nanos).into());
            }
            crate::access::record_last_owners(ring, &before, &now);
            before = now;
        }
    })
}
