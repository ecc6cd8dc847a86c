//! What the leader knows about the agents, and how other work waits for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use flotilla_model::inventory::RunState;
use flotilla_model::{ContainerId, NodeId, PortClaim};
use flotilla_planner::agents::keeper::Jobs;
use flotilla_planner::agents::lifecycle::{self, Instance};
use flotilla_planner::agents::{Configuration, Report, Status};
use flotilla_planner::protection::Statuses;
use flotilla_planner::routing::port_id;
use flotilla_planner::view::View;
use flotilla_protocol::agent::{Kind, Phase};
use flotilla_protocol::ingress::ShortId;
use flotilla_runtime::wait::next;
use parking_lot::Mutex;
use raft_store::watch;

use super::sync::Target;
use crate::InProgress;
use crate::background::{Rounds, Targets};

/// The interval of waits for an agent's report. They also read its node's health, the state, the term and the time.
pub(crate) const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The agents as one term knows them.
#[derive(Debug)]
pub(crate) struct AgentTracker {
    pub(super) known: Mutex<BTreeMap<ContainerId, Known>>,
    pub(super) jobs: Mutex<Jobs>,
    pub(super) rounds: Rounds,
    /// The desired state of the agents of each kind on each node.
    pub(super) targets: Targets<(Kind, NodeId), Target>,
    /// Signals each report of a keeper.
    pub(super) keeper_reports: watch::Sender<()>,
    /// True if the next round queries every ingress.
    pub(super) needs_reports: AtomicBool,
    /// The socket agents to which a task keeps a link.
    pub(super) links: InProgress<ContainerId>,
    /// The nodes whose socket agents are being synced, so that their reports may be outdated.
    pub(super) socket_syncs: InProgress<NodeId>,
}

/// One agent.
#[derive(Debug, Clone, Default)]
pub(super) struct Known {
    /// The highest revision that it was sent or has reported.
    pub(super) revision: u64,
    /// The configuration that it has acknowledged, with its hash. `None` if a later one may have arrived.
    pub(super) applied: Option<(u64, Arc<Configuration>)>,
    /// Its response to the last request.
    pub(super) report: Option<Arc<Report>>,
}

/// The reason why a socket agent does not accept connections. The texts come from the agent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SocketProblem {
    #[error("{0}")]
    Reported(String),
    #[error("cannot listen: {0}")]
    CannotListen(String),
    #[error("does not respond: see the leader's log")]
    Silent,
}

impl Default for AgentTracker {
    fn default() -> Self {
        Self {
            known: Mutex::default(),
            jobs: Mutex::default(),
            rounds: Rounds::default(),
            targets: Targets::default(),
            keeper_reports: watch::Sender::new(()),
            needs_reports: AtomicBool::new(false),
            links: InProgress::default(),
            socket_syncs: InProgress::default(),
        }
    }
}

impl AgentTracker {
    /// Waits until all responsive agents reflect the current state.
    pub(crate) async fn until_updated(&self) {
        self.rounds.until_planned().await;
        self.targets.until_attempted(|_| true).await;
    }

    /// Waits until a new tunnel and its peers know each other: one round commits its key, and the next distributes it.
    pub(crate) async fn until_keys_exchanged(&self) {
        self.until_updated().await;
        self.until_updated().await;
    }

    /// Returns a signal for the next report of any keeper.
    pub(crate) fn next_keeper_report(&self) -> impl Future<Output = ()> + use<> {
        next(self.keeper_reports.subscribe())
    }

    /// Waits for fresh reports.
    pub(crate) async fn refresh(&self) {
        if !self.known.lock().is_empty() {
            self.needs_reports.store(true, Relaxed);
            self.until_updated().await;
        }
    }

    /// Returns true if the container has ingress ports, and any node has an ingress.
    pub(crate) fn may_route_to(view: &View<'_>, container: ContainerId) -> bool {
        let ports = view
            .inventory
            .get(&container)
            .and_then(|it| it.ingress.as_deref());
        ports.is_some_and(|it| !it.is_empty())
            && view
                .inventory
                .switches
                .all_agents(Kind::Ingress)
                .next()
                .is_some()
    }

    /// Returns true if clients of a reachable node are, or may yet be, connected to the container.
    pub(crate) fn routes_to(&self, view: &View<'_>, container: ContainerId) -> bool {
        let known = self.known.lock();
        let container = ShortId::of(container.as_bytes());
        let agents = view.inventory.switches.all_agents(Kind::Ingress);
        agents
            .filter(|it| it.state == RunState::Running && view.is_up(it.host.id))
            .any(|agent| {
                let report = known.get(&agent.id).and_then(|it| it.report.as_deref());
                report.is_none_or(|it| {
                    Status::of_ingress(it).is_some_and(|it| it.in_use.contains(&container))
                })
            })
    }

    /// Returns true if a node's ingress may still listen on one of these ports.
    pub(crate) fn may_hold(&self, view: &View<'_>, node: NodeId, claims: &[PortClaim]) -> bool {
        let known = self.known.lock();
        let agents = view.inventory.switches.agents(node, Kind::Ingress);
        agents
            .iter()
            .filter_map(|it| known.get(&it.id))
            .any(|agent| {
                let mut ports = claims
                    .iter()
                    .filter_map(|it| port_id(it.port.protocol, it.port.number));
                match agent.configuration() {
                    Some(Configuration::Ingress(applied)) => ports.any(|port| applied.opens(port)),
                    Some(
                        Configuration::Tunnel(_)
                        | Configuration::Keeper(_)
                        | Configuration::Sockets(_),
                    )
                    | None => true,
                }
            })
    }

    /// Fails with the reason unless a node's socket of this scope accepts connections.
    pub(crate) fn check_socket(
        &self,
        view: &View<'_>,
        node: NodeId,
        scope: &str,
    ) -> Result<(), SocketProblem> {
        let mut why = None;
        let is_syncing = self.socket_syncs.contains(&node);
        let agents = view.inventory.switches.agents(node, Kind::Sockets);
        let running = agents.iter().filter(|it| it.state == RunState::Running);
        for report in running.filter_map(|it| self.get(it.id).report) {
            let status = Status::of_sockets(&report);
            if !is_syncing && status.is_some_and(|it| it.listening.contains(scope)) {
                return Ok(());
            }
            let failure = status.and_then(|it| it.failed.get(scope));
            why = why
                .or_else(|| report.error.clone().map(SocketProblem::Reported))
                .or_else(|| failure.cloned().map(SocketProblem::CannotListen));
        }
        Err(why.unwrap_or(SocketProblem::Silent))
    }

    /// Returns the latest report of a reachable node's newest keeper.
    pub(super) fn keeper_report(&self, view: &View<'_>, node: NodeId) -> Option<Arc<Report>> {
        let keepers = view.inventory.switches.agents(node, Kind::Keeper);
        let newest = keepers
            .first()
            .filter(|it| it.state == RunState::Running && view.is_up(node))?;
        self.known.lock().get(&newest.id)?.report.clone()
    }

    /// Returns what the active keepers have reported.
    pub(crate) fn keeper_statuses(&self, view: &View<'_>) -> Statuses {
        let nodes = view
            .inventory
            .switches
            .all_agents(Kind::Keeper)
            .map(|it| it.host.id);
        let status = |node| {
            let report = self
                .keeper_report(view, node)
                .filter(|it| it.phase == Phase::Active)?;
            Some((node, Status::of_keeper(&report)?.clone()))
        };
        nodes.filter_map(status).collect()
    }

    pub(super) fn instances(&self, view: &View<'_>, node: NodeId, kind: Kind) -> Vec<Instance> {
        let known = self.known.lock();
        lifecycle::instances(view, node, kind, |id| known.get(&id)?.report.as_deref())
    }

    pub(super) fn get(&self, agent: ContainerId) -> Known {
        self.known.lock().get(&agent).cloned().unwrap_or_default()
    }
}

impl Known {
    pub(super) fn configuration(&self) -> Option<&Configuration> {
        Some(&self.applied.as_ref()?.1)
    }
}
