//! Restart backoff for exclusive containers, which the cluster restarts instead of their engine.
//!
//! **Invariant**: the next restart depends only on this state, so a new leader can take over.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Backoff;

/// The delay before consecutive restarts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));
/// A run of this length resets the backoff.
const BACKOFF_RESET: Duration = Duration::from_secs(10);

/// A container's restart history since a client last started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Restarts {
    /// A client requested a stop.
    pub is_stopped: bool,
    /// The number of its restarts.
    pub count: u32,
    /// The number of restarts since the backoff was reset.
    #[serde(rename = "in_a_row")]
    pub consecutive: u32,
    /// The time at which the cluster saw it run again. `None` before its first restart.
    pub since: Option<Timestamp>,
    /// The time of the pending restart.
    pub due: Option<Timestamp>,
}

impl Restarts {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Records an exit and schedules the restart.
    pub fn ended(self, now: Timestamp) -> Self {
        let ran = self.since.map(|since| now.duration_since(since));
        let ran = ran.map(|ran| Duration::try_from(ran).unwrap_or_default());
        let consecutive = match ran {
            Some(ran) if ran < BACKOFF_RESET => self.consecutive.saturating_add(1),
            _ => 1,
        };
        Self {
            count: self.count.saturating_add(1),
            consecutive,
            due: Some(
                now.saturating_add(BACKOFF.delay(consecutive))
                    .unwrap_or(now),
            ),
            ..self
        }
    }

    /// Records that the container was restarted.
    pub fn runs_again(self, now: Timestamp) -> Self {
        Self {
            since: Some(now),
            due: None,
            ..self
        }
    }

    /// Returns the time until its next restart: zero if that is due. `None` if it does not wait for one.
    pub fn due_in(&self, now: Timestamp) -> Option<Duration> {
        let left = Duration::try_from(self.due?.duration_since(now)).unwrap_or_default();
        // Another manager's clock may be ahead.
        Some(left.min(BACKOFF.max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_and_resets_after_a_long_run() {
        let mut now = Timestamp::UNIX_EPOCH;
        let mut restarts = Restarts::default();
        let mut delays = Vec::new();
        for runs_for in [500, 1, 1, 1, 9, 10, 9] {
            now += Duration::from_secs(runs_for);
            restarts = restarts.ended(now);
            let backoff = restarts.due_in(now).expect("it waits");
            delays.push(backoff.as_millis());
            now += backoff;
            assert_eq!(restarts.due_in(now), Some(Duration::ZERO));
            restarts = restarts.runs_again(now);
            assert_eq!(restarts.due_in(now), None);
        }
        assert_eq!(delays, [100, 200, 400, 800, 1600, 100, 200]);
        assert_eq!(restarts.count, 7);
        assert_eq!(BACKOFF.delay(99), BACKOFF.max);
    }
}
