//! Health checks of overlay switches: periodic ones for `docker info`, and others on demand.
//!
//! Switches probe each other continuously, so a report is cheap. Every manager polls, because every manager serves
//! clients. The leader also assigns a new VNI if a host cannot use the current one.
//!
//! **Invariant**: `docker info` never waits for a switch. It reports the results of the last round.

use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::{Error, Host};
use flotilla_model::admin_api::NetworkCheck;
use flotilla_model::{ContainerId, Network};
use flotilla_planner::agents::problems::diagnose_tunnels;
use flotilla_planner::overlay::{SwitchStatus, mark_unreachable, problems, warnings};
use flotilla_planner::view::{Switches, overlay};
use flotilla_protocol::SwitchRequest;
use flotilla_protocol::agent::Kind;
use flotilla_runtime::clock;
use flotilla_state::Command;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};

use super::Networks;
use crate::agents::queries::newest_reports;
use crate::background::Periodic;

/// The interval between rounds.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Timeout for attaching, and for a response. A switch that works needs a few milliseconds.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of switches queried concurrently.
const MAX_CONCURRENCY: usize = 16;

/// The background task that keeps the warnings about overlay networks up to date.
pub(crate) struct OverlayChecks<'a>(pub(crate) &'a Networks);

impl Periodic for OverlayChecks<'_> {
    const NAME: &'static str = "overlay-checks";
    type Error = crate::Error;

    fn pause(&self) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self) -> Result<(), crate::Error> {
        self.0.warnings.refresh(|| self.0.check_all()).await;
        Ok(())
    }
}

impl Networks {
    /// Queries all switches of a network. If they report no problem, `with_containers` also tests the paths between its
    /// containers. Returns `None` if it is not an overlay.
    pub fn check_network<'a>(
        &'a self,
        network: &'a Network,
        with_containers: bool,
    ) -> BoxFuture<'a, Option<NetworkCheck>> {
        Box::pin(async move {
            let (mut check, _) = self.query_switches(network).await?;
            if with_containers && check.problems.is_empty() {
                check.problems = self.check_containers(network.id).await;
            }
            Some(check)
        })
    }

    /// Returns the warnings about all networks, and replaces blocked VNIs.
    async fn check_all(&self) -> Vec<String> {
        let mut found = Vec::new();
        let networks: Vec<_> = self.core.cluster().networks().cloned().collect();
        for network in networks {
            let Some((check, blocked)) = self.query_switches(&network).await else {
                continue;
            };
            if check.nodes.len() > 1 {
                found.extend(warnings(&check));
            }
            if let Some(vni) = blocked {
                self.renumber(&network, vni).await;
            }
        }
        found
    }

    /// Returns the check's result, and the network's VNI if a host blocks it.
    async fn query_switches(&self, network: &Network) -> Option<(NetworkCheck, Option<u32>)> {
        let vni = network.overlay.as_ref()?.vni;
        let mut is_blocked = false;
        let Switches { mut check, running } = self.core.view(|view| view.switches_of(network))?;
        let nodes = running.iter().map(|(node, _)| *node).collect();
        let running = running.into_iter();
        let requests: Vec<_> = running
            .filter_map(|(node, switch)| Some(request_report(self.core.fleet.host(&node)?, switch)))
            .collect();
        let mut responses = stream::iter(requests).buffer_unordered(MAX_CONCURRENCY);
        while let Some((host, report)) = responses.next().await {
            let node = host.info.name.as_str();
            match report {
                Ok(Some(report)) => {
                    is_blocked |= report.blocked_vni == Some(vni);
                    report.add_to(&mut check, node);
                }
                Ok(None) => {}
                Err(error) => mark_unreachable(&mut check, node, error.to_string()),
            }
        }
        check
            .paths
            .sort_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
        let failed = self.failed_redirects(network.id);
        check.without_names = self.core.view(|view| view.without_names(&failed));
        check.problems = problems(&check);
        if network.is_encrypted() {
            let reports = newest_reports(&self.core, Kind::Tunnel, nodes)
                .await
                .into_iter();
            let reports = self.core.view(|view| {
                reports
                    .filter_map(|(node, it)| Some((view.node_name(node), it?)))
                    .collect()
            });
            diagnose_tunnels(&mut check, &reports);
        }
        Some((check, is_blocked.then_some(vni)))
    }

    /// Returns one warning for each problem with an overlay network.
    pub fn network_warnings(&self) -> Vec<String> {
        self.warnings.get()
    }

    /// Replaces a blocked VNI if this manager is the leader. The next round retries a failure.
    async fn renumber(&self, network: &Network, from: u32) {
        if !self.core.store.status().borrow().is_leader() {
            return;
        }
        let random = u32::from_le_bytes(clock::random_bytes());
        let Some(to) = self.core.view(|view| overlay::free_vni(view, random)) else {
            return;
        };
        tracing::info!(
            network = network.name,
            from,
            to,
            "a network gets another number on the wire"
        );
        let network = network.id;
        let renumber = Command::RenumberNetwork { network, from, to };
        self.core.log_failure(self.core.commit(renumber).await);
        self.core.term().networks.switches.add(network);
    }
}

/// Requests a switch's report, which is `None` if the switch does not respond. An error is about the way to its engine.
pub(crate) async fn request_report(
    host: Arc<Host>,
    switch: ContainerId,
) -> (Arc<Host>, Result<Option<SwitchStatus>, Error>) {
    let request = serde_json::to_string(&SwitchRequest::Report).expect("a request is plain data");
    // An earlier connection may have ended in the middle of a line.
    let lines = format!("\n{request}\n");
    let report = match host.attach(switch, TIMEOUT).await {
        Ok(mut attachment) => Ok(attachment.exchange(&lines, SwitchStatus::read).await.ok()),
        Err(Error::Refused { .. }) => Ok(None),
        Err(error) => Err(error),
    };
    (host, report)
}
