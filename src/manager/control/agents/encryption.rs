//! Checks the encrypted paths of a cluster that still uses clear text, and commits the switch once they work.
//!
//! Every manager checks, because every manager reports the obstacles to its clients.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_planner::agents::encryption::{Evidence, decide};
use flotilla_planner::view::{View, overlay};
use flotilla_protocol::agent::Kind;
use futures_util::{StreamExt as _, stream};

use super::Agents;
use super::queries::{MAX_CONCURRENCY, newest_reports};
use crate::Error;
use crate::background::Periodic;
use crate::networks::health::request_report;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the nodes whose relay this manager's ingress reaches.
#[derive(derive_more::Debug)]
pub(super) struct RelayLinks(
    #[debug(skip)] pub(super) Box<dyn Fn() -> BTreeSet<String> + Send + Sync>,
);

/// The background task that switches the cluster to encryption.
pub(crate) struct EncryptionChecks<'a>(pub(crate) &'a Agents);

impl Periodic for EncryptionChecks<'_> {
    const NAME: &'static str = "encryption-checks";
    type Error = Error;

    fn pause(&self) -> Duration {
        self.0.interval(CHECK_INTERVAL)
    }

    async fn run(&mut self) -> Result<(), Error> {
        let obstacles = &self.0.encryption_obstacles;
        obstacles.refresh(|| self.check()).await;
        Ok(())
    }
}

impl EncryptionChecks<'_> {
    /// Returns the obstacles. Without any, the leader switches; the next pass retries a failure.
    async fn check(&self) -> Vec<String> {
        let core = &self.0.core;
        if !core.cluster().awaits_encryption() {
            return Vec::new();
        }
        let evidence = self.gather().await;
        match core.view(|view| decide(view, &evidence)) {
            Err(obstacles) => return obstacles,
            Ok(command) if core.store.status().borrow().is_leader() => {
                tracing::info!("switching to encryption between hosts");
                core.log_failure(core.commit(command).await);
            }
            Ok(_) => {}
        }
        Vec::new()
    }

    async fn gather(&self) -> Evidence {
        let core = &self.0.core;
        let nodes: Vec<_> = core.cluster().nodes().map(|node| node.id).collect();
        let switches = core.view(|view: &View<'_>| {
            let mut all = Vec::new();
            for network in view.cluster.plain_overlays() {
                for node in overlay::overlay_nodes(view, network) {
                    let switch = view.inventory.switches.of(node, network.id);
                    let host = core.fleet.host(&node).filter(|it| it.is_up());
                    all.extend(host.zip(switch).map(|(host, it)| (network.id, host, it.id)));
                }
            }
            all
        });
        let queries: Vec<_> = (switches.into_iter())
            .map(|(network, host, switch)| async move {
                let (host, status) = request_report(host, switch).await;
                status.ok()??.can_encrypt.then_some((network, host.info.id))
            })
            .collect();
        let responses: Vec<_> = stream::iter(queries)
            .buffered(MAX_CONCURRENCY)
            .collect()
            .await;
        Evidence {
            switches: responses.into_iter().flatten().collect(),
            relays: newest_reports(core, Kind::Ingress, nodes.clone()).await,
            tunnels: newest_reports(core, Kind::Tunnel, nodes).await,
            linked: self.0.relay_links.get().map(|links| links.0()),
        }
    }
}
