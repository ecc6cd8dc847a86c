//! Keeps track of the leader's clock, so that the next leader knows how its own differs.
//!
//! The *unshifted time* is the leader's time without the shifts that the cluster has made for jumps and for other leaders.
//! It advances steadily, so a reading stays valid if the leader changes.
//!
//! **Invariant**: an estimate is never too late, so a new leader that corrects by it shortens no delay.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// A smaller difference is ignored. It may be the time that a reading has taken to arrive.
const TOLERANCE: SignedDuration = SignedDuration::from_secs(2);

/// What a manager knows about the leader's clock. Durations count from the manager's start.
#[derive(Debug, Clone, Copy, Default)]
pub struct LeaderClock {
    /// The unshifted time at the manager's start.
    origin: Option<Timestamp>,
}

impl LeaderClock {
    /// Records a reading of the unshifted time.
    pub fn record(&mut self, unshifted: Timestamp, uptime: Duration) {
        self.origin = unshifted.checked_sub(uptime).ok();
    }

    /// Returns the unshifted time, if there has been a reading.
    pub fn unshifted(&self, uptime: Duration) -> Option<Timestamp> {
        self.origin?.checked_add(uptime).ok()
    }

    /// Returns by how much this manager's clock is ahead of the leader's, if they differ. It is negative if it is behind.
    pub fn ahead(
        &self,
        now: Timestamp,
        uptime: Duration,
        shifted: SignedDuration,
    ) -> Option<SignedDuration> {
        let leaders = self.unshifted(uptime)?.checked_add(shifted).ok()?;
        Some(now.duration_since(leaders)).filter(|it| it.abs() > TOLERANCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_outlasts_jumps_and_other_leaders() {
        let at = |it| Timestamp::from_second(it).unwrap();
        let seconds = Duration::from_secs;
        let mut clock = LeaderClock::default();
        assert_eq!(
            clock.ahead(at(9000), seconds(5), SignedDuration::ZERO),
            None
        );
        clock.record(at(1000), seconds(10));
        for (now, shifted, expected) in [
            (1090, 0, None),
            (1091, 0, None),
            (8290, 0, Some(7200)),
            (90, 0, Some(-1000)),
            // A leader whose clock is ahead has come and gone.
            (1090, 7200, Some(-7200)),
            (8290, 7200, None),
        ] {
            let ahead = clock.ahead(at(now), seconds(100), SignedDuration::from_secs(shifted));
            assert_eq!(ahead.map(|it| it.as_secs()), expected, "{now} {shifted}");
        }
    }
}
