//! The backoff between the restarts of a container that keeps becoming unhealthy.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Backoff;

/// The shortest time from one restart to the next.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_mins(5));
/// This time without a restart resets the backoff.
const BACKOFF_RESET: Duration = Duration::from_mins(15);
/// The number of consecutive restarts that make a crash loop.
const LOOP_LENGTH: u32 = 3;

/// The restarts of a container with the label `com.flotilla.on-unhealthy=restart`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthRestarts {
    /// The number of restarts since the backoff was reset.
    pub consecutive: u32,
    /// The time of the last one.
    pub last: Timestamp,
}

impl HealthRestarts {
    /// Adds a restart to the earlier ones.
    pub fn after(earlier: Option<Self>, now: Timestamp) -> Self {
        let recent = earlier.filter(|earlier| earlier.age(now) < BACKOFF_RESET);
        Self {
            consecutive: recent.map_or(1, |recent| recent.consecutive.saturating_add(1)),
            last: now,
        }
    }

    /// Returns how long the next restart has to wait.
    pub fn delay(self, now: Timestamp) -> Duration {
        BACKOFF
            .delay(self.consecutive)
            .saturating_sub(self.age(now))
    }

    /// Returns true if restarts have not helped recently.
    pub fn is_loop(self, now: Timestamp) -> bool {
        self.consecutive >= LOOP_LENGTH && self.age(now) < BACKOFF_RESET
    }

    fn age(self, now: Timestamp) -> Duration {
        Duration::try_from(now.duration_since(self.last)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_until_a_container_stays_healthy() {
        let mut now = Timestamp::UNIX_EPOCH;
        let mut restarts = None;
        let mut delays = Vec::new();
        for count in 1..=7 {
            let next = HealthRestarts::after(restarts, now);
            assert_eq!(next.is_loop(now), count >= 3);
            delays.push(next.delay(now).as_secs());
            now += next.delay(now);
            restarts = Some(next);
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(
            HealthRestarts::after(restarts, now + BACKOFF_RESET).consecutive,
            1
        );
    }
}
