//! Decides whether this is a time to move containers that could as well stay.
//!
//! **Invariant**: a container stays where it is for [`REST`] after it was started or moved, so it never goes back and
//! forth.

use std::time::Duration;

use flotilla_model::Placement;
use flotilla_state::MOVES;
use jiff::{SignedDuration, Timestamp};

use super::View;

/// The time for which a container stays after its last start or move.
const REST: SignedDuration = SignedDuration::from_mins(10);

/// The reason why no containers should move now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotNow {
    /// The reason, in words for an operator.
    pub why: String,
    /// The time until the reason is gone, if it goes by itself.
    pub wait: Option<Duration>,
}

impl View<'_> {
    /// The reason why no containers should move now. Each node must have been ready for the time `calm`.
    pub fn why_not_now(&self, calm: Duration) -> Option<NotNow> {
        let ever = |why: String| Some(NotNow { why, wait: None });
        if self.cluster.feature_level() < MOVES {
            return ever("a manager of an older version would not follow".to_owned());
        }
        let mut nodes: Vec<_> = self.cluster.nodes().collect();
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        if let Some(node) = nodes.iter().find(|node| !self.is_up(node.id)) {
            return ever(format!("node {} is down", node.name));
        }
        let wait = |since: Timestamp| {
            let rest = Duration::try_from(self.now.duration_since(since)).unwrap_or_default();
            calm.saturating_sub(rest)
        };
        let fresh = nodes
            .iter()
            .find(|node| !node.is_ready() || !wait(node.since).is_zero());
        fresh.map(|node| NotNow {
            why: format!(
                "node {} has not been ready for {} yet",
                node.name,
                humantime::format_duration(calm)
            ),
            wait: Some(wait(node.since).max(Duration::from_secs(1))),
        })
    }

    /// Returns true if the container was started or moved a short time ago.
    pub fn moved_lately(&self, placement: &Placement) -> bool {
        let seen = placement.container.and_then(|id| self.inventory.get(&id));
        let started = seen.and_then(|container| container.since.started);
        let started = started.and_then(|at| Timestamp::from_nanosecond(at.into()).ok());
        let last = started.map_or(placement.at, |started| started.max(placement.at));
        self.now.duration_since(last) < REST
    }
}
