//! Stays attached to each ingress that has a service without replicas, to learn about its waiting clients at once.

use std::time::Duration;

use flotilla_model::inventory::RunState;
use flotilla_model::{ContainerId, NodeId};
use flotilla_planner::agents::{Configuration, REPORT_REQUEST, Report, Status};
use flotilla_runtime::clock;
use flotilla_runtime::wait::next;

use super::Agents;
use super::queries::exchange;
use crate::Error;
use crate::background::{Attempt, Concurrent};
use crate::leader::term::Term;

/// How long one request waits for a client.
const LONG_POLL: Duration = Duration::from_secs(30);
/// The shortest interval between two requests.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// The background task that waits for clients of services that are scaled to zero, and wakes those services.
pub(super) struct Wakeups<'a> {
    pub(super) agents: &'a Agents,
    pub(super) term: &'a Term,
}

impl Concurrent for Wakeups<'_> {
    const NAME: &'static str = "ingress-wakeups";
    type Work = (NodeId, ContainerId);

    fn changed(&self) -> impl Future<Output = ()> + Send {
        next(self.term.agents.rounds.watch())
    }

    fn due(&self) -> Vec<(NodeId, ContainerId)> {
        self.term.agents.targets.collect(|(_, node), target| {
            let Configuration::Ingress(ingress) = target.configuration()? else {
                return None;
            };
            let mut containers = target.containers.iter();
            let (agent, _) = containers.find(|(_, state)| *state == RunState::Running)?;
            ingress.has_sleeping_service().then_some((*node, *agent))
        })
    }

    /// No response means that no client has come. The syncs report an agent that is broken.
    async fn perform(&self, (node, agent): &(NodeId, ContainerId)) -> Result<(), Error> {
        let has_clients = |report: &Report| {
            Status::of_ingress(report).is_some_and(|status| !status.waking.is_empty())
        };
        if let Some(host) = self.agents.core.fleet.host(node)
            && let Ok(report) =
                exchange(&host, *agent, REPORT_REQUEST, LONG_POLL, &has_clients).await
        {
            self.agents.wake(&report);
        }
        Ok(())
    }

    fn delay(&self, _: &Self::Work, _: &Result<(), Error>, attempt: &Attempt) -> Duration {
        let elapsed = attempt.running_since.map(|began| clock::instant() - began);
        MIN_INTERVAL.saturating_sub(elapsed.unwrap_or_default())
    }
}
