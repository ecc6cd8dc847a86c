//! Asks the switches of networks that cross hosts how they are: all the time, a few at once, for `docker info`, and right away
//! for whoever wants to know it exactly.
//!
//! Switches measure by themselves, so a question costs them a few lines. Each manager asks, since each one answers clients.
//! The leader also gives a network another number on the wire if a host cannot use the present one.
//!
//! **Invariant**: `docker info` waits for no switch. It says what the last round has found.

use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::admin_api::NetworkCheck;
use flotilla_model::{ContainerId, Network};
use flotilla_planner::overlay::protocol::Order;
use flotilla_planner::overlay::{Said, problems, warnings};
use flotilla_planner::view::Switches;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Stopping;
use flotilla_state::Command;
use futures_util::{StreamExt as _, stream};

use super::Networks;

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_secs(15);
/// Time limit for an answer. A switch that works needs a few milliseconds.
const PATIENCE: Duration = Duration::from_secs(2);
/// Number of switches that are asked at once.
const AT_ONCE: usize = 16;

impl Networks {
    /// Asks all switches of a network. `None` if it does not cross hosts.
    pub async fn check_network(&self, network: &Network) -> Option<NetworkCheck> {
        Some(self.ask_switches(network).await?.0)
    }

    /// The check of a network, and its number on the wire if that is blocked on some host.
    async fn ask_switches(&self, network: &Network) -> Option<(NetworkCheck, Option<u32>)> {
        let vni = network.overlay.as_ref()?.vni;
        let mut is_blocked = false;
        let Switches { mut check, running } = self.core.view(|view| view.switches_of(network))?;
        let running = running.into_iter();
        let asked: Vec<_> = running
            .filter_map(|(node, switch)| Some(ask(self.core.fleet.host(&node)?, switch)))
            .collect();
        let mut answers = stream::iter(asked).buffer_unordered(AT_ONCE);
        while let Some((host, said)) = answers.next().await {
            if let Some(said) = said {
                is_blocked |= said.blocked_vni == Some(vni);
                said.add_to(&mut check, host.info.name.as_str());
            }
        }
        check
            .paths
            .sort_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
        let failed = self.failed_redirects(network.id);
        check.without_names = self.core.view(|view| view.without_names(&failed));
        check.problems = problems(&check);
        Some((check, is_blocked.then_some(vni)))
    }

    /// What is wrong with networks that cross hosts, a sentence each.
    pub fn network_warnings(&self) -> Vec<String> {
        self.warnings.lock().clone()
    }

    /// Keeps the warnings up to date until the manager stops.
    pub(crate) async fn watch_networks(self: Arc<Self>, mut stopping: Stopping) {
        tokio::select! {
            biased;
            () = stopping.wait() => {}
            () = self.keep_network_warnings() => {}
        }
    }

    async fn keep_network_warnings(&self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            let mut found = Vec::new();
            let networks: Vec<_> = self.core.cluster().networks().cloned().collect();
            for network in networks {
                let Some((check, blocked)) = self.ask_switches(&network).await else {
                    continue;
                };
                if check.nodes.len() > 1 {
                    found.extend(warnings(&check));
                }
                if let Some(vni) = blocked {
                    self.renumber(&network, vni).await;
                }
            }
            *self.warnings.lock() = found;
        }
    }

    /// Replaces a blocked number, if this manager leads. After a failure the next round tries again.
    async fn renumber(&self, network: &Network, from: u32) {
        if !self.core.store.status().borrow().is_leader() {
            return;
        }
        let random = u32::from_le_bytes(clock::random_bytes());
        let Some(to) = self.core.view(|view| view.free_vni(random)) else {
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
        self.core.term().switches.add(network);
    }
}

/// Asks one switch. `None` if it does not answer.
pub(crate) async fn ask(host: Arc<Host>, switch: ContainerId) -> (Arc<Host>, Option<Said>) {
    let order = serde_json::to_string(&Order::Report).expect("an order is plain data");
    // An earlier connection may have ended in the midst of a line.
    let lines = format!("\n{order}\n");
    let asking = tokio::time::timeout(PATIENCE, host.say(switch, &lines, Said::read));
    let said = asking.await.ok().and_then(Result::ok);
    (host, said)
}
