//! Checks the encrypted paths of a cluster that still uses clear text, and commits the switch once they work.
//!
//! Every manager checks, because every manager reports the obstacles to its clients.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_planner::agents::encryption::{Evidence, Links, decide};
use flotilla_planner::view::{View, overlay};
use flotilla_protocol::agent::Kind;
use flotilla_transport::empty;
use futures_util::{StreamExt as _, future, stream};
use http::Request;
use http_body_util::{BodyExt as _, Limited};

use super::Agents;
use super::queries::{MAX_CONCURRENCY, TIMEOUT, newest_reports};
use crate::Error;
use crate::background::Periodic;
use crate::networks::health::request_report;

/// Where a manager reports its [`Links`] to the others.
pub const RELAY_LINKS_PATH: &str = "/flotilla/v1/managers/relay-links";
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the nodes whose relay this manager's ingress reaches.
#[derive(derive_more::Debug)]
pub(super) struct RelayLinks(
    #[debug(skip)] pub(super) Box<dyn Fn() -> BTreeSet<String> + Send + Sync>,
);

impl Agents {
    /// Returns the relays that this manager reaches.
    pub fn own_links(&self) -> Links {
        let links = self.relay_links.get();
        links.map_or(Links::Unneeded, |links| Links::To(links.0()))
    }

    async fn links_of(&self, manager: ManagerId) -> (String, Links) {
        let fetch = async {
            let request = Request::new(empty());
            let reply = self
                .core
                .send_to_manager(manager, RELAY_LINKS_PATH, request);
            let body = Limited::new(reply.await.ok()?.into_body(), MAX_RESPONSE_BYTES);
            serde_json::from_slice(&body.collect().await.ok()?.to_bytes()).ok()
        };
        let links = tokio::time::timeout(TIMEOUT, fetch).await.ok().flatten();
        let name = format!("manager {:.12}", manager.to_string());
        (name, links.unwrap_or(Links::Unknown))
    }
}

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
        let others = core.other_managers().into_iter();
        let mut managers = future::join_all(others.map(|it| self.0.links_of(it))).await;
        managers.push(("this manager".to_owned(), self.0.own_links()));
        Evidence {
            switches: responses.into_iter().flatten().collect(),
            relays: newest_reports(core, Kind::Ingress, nodes.clone()).await,
            tunnels: newest_reports(core, Kind::Tunnel, nodes).await,
            managers: managers.into_iter().collect(),
        }
    }
}
