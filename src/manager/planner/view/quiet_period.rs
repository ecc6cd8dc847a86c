//! Decides whether the cluster is stable enough for optional moves.
//!
//! **Invariant**: a container stays on its node for [`COOLDOWN`] after a start or move, which prevents oscillation.

use std::time::Duration;

use flotilla_model::Placement;
use jiff::{SignedDuration, Timestamp};

use super::View;

/// The time for which a container stays after its last start or move.
const COOLDOWN: SignedDuration = SignedDuration::from_mins(10);

/// The reason why no containers should move now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Postponement {
    /// A human-readable reason.
    pub why: String,
    /// The remaining time, if the condition clears by itself.
    pub wait: Option<Duration>,
}

impl View<'_> {
    /// Returns why no containers should move now. Every node must have been ready for `quiet_period`.
    pub fn rebalance_blocker(&self, quiet_period: Duration) -> Option<Postponement> {
        let indefinitely = |why: String| Some(Postponement { why, wait: None });
        let mut nodes: Vec<_> = self.cluster.nodes().collect();
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        if let Some(node) = nodes.iter().find(|node| !self.is_up(node.id)) {
            return indefinitely(format!("node {} is down", node.name));
        }
        let wait = |since: Timestamp| {
            let elapsed = Duration::try_from(self.now.duration_since(since)).unwrap_or_default();
            quiet_period.saturating_sub(elapsed)
        };
        let fresh = nodes
            .iter()
            .find(|node| !node.is_ready() || !wait(node.since).is_zero());
        fresh.map(|node| Postponement {
            why: format!(
                "node {} has not been ready for {} yet",
                node.name,
                humantime::format_duration(quiet_period)
            ),
            wait: Some(wait(node.since).max(Duration::from_secs(1))),
        })
    }

    /// Returns true if the container was started or moved a short time ago.
    pub fn moved_recently(&self, placement: &Placement) -> bool {
        let seen = placement.container.and_then(|id| self.inventory.get(&id));
        let started = seen.and_then(|container| container.since.started);
        let node = self.inventory.node(placement.node);
        let started = started.map(|at| node.map_or(at, |it| it.to_own_clock(at)));
        let started = started.and_then(|at| Timestamp::from_nanosecond(at.into()).ok());
        let last = started.map_or(placement.at, |started| started.max(placement.at));
        self.now.duration_since(last) < COOLDOWN
    }
}
