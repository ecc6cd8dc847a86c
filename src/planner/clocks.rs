//! Estimates how this manager's clock differs from the leader's, from the times of the leader's commands.
//!
//! **Invariant**: an estimate is never too low, so a new leader that corrects by it shortens no delay.

use jiff::{SignedDuration, Timestamp};

/// A smaller difference is ignored. It may be the time that a command has taken to arrive.
const TOLERANCE: SignedDuration = SignedDuration::from_secs(2);
/// Two commands that suggest differences this close confirm each other.
const AGREEMENT: SignedDuration = SignedDuration::from_secs(4);

/// What a follower knows about the leader's clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct LeaderClock {
    /// The cluster's time when this manager last had a leader, and its own time then.
    last: Option<(Timestamp, Timestamp)>,
    ahead: Option<SignedDuration>,
    /// The least that the previous command suggested. Replication may lag, so one command is no proof.
    suggested: Option<SignedDuration>,
}

impl LeaderClock {
    /// Takes note of the cluster's time. A command that has changed it was proposed after the last contact.
    pub fn observe(&mut self, cluster: Timestamp, now: Timestamp, has_leader: bool) {
        if let Some((before, contact)) = self.last
            && before != cluster
        {
            let (most, least) = (now.duration_since(cluster), contact.duration_since(cluster));
            let is_confirmed = self
                .suggested
                .is_some_and(|it| (it - least).abs() <= AGREEMENT);
            if least <= TOLERANCE {
                self.ahead = (most < -TOLERANCE).then_some(most);
            } else if is_confirmed || cluster < before {
                self.ahead = Some(most);
            }
            self.suggested = Some(least);
            self.last = Some((cluster, contact));
        }
        if has_leader {
            self.last = Some((cluster, now));
        }
    }

    /// Takes note that this manager's clock was set forward.
    pub fn shift(&mut self, by: SignedDuration) {
        if let Some((_, contact)) = &mut self.last {
            *contact = contact.checked_add(by).unwrap_or(*contact);
            self.ahead =
                Some(self.ahead.unwrap_or_default() + by).filter(|it| it.abs() > TOLERANCE);
        }
    }

    /// Returns by how much this manager's clock is ahead of the leader's, if they differ. It is negative if it is behind.
    pub const fn ahead(&self) -> Option<SignedDuration> {
        self.ahead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each observation has the cluster's time, the manager's own, and whether it has a leader.
    fn estimate(observations: &[(i64, i64, bool)]) -> LeaderClock {
        let (mut clock, at) = (LeaderClock::default(), |it| {
            Timestamp::from_second(it).unwrap()
        });
        for (cluster, now, has_leader) in observations {
            clock.observe(at(*cluster), at(*now), *has_leader);
        }
        clock
    }

    #[test]
    fn only_a_recent_command_shows_a_difference() {
        for (observations, expected) in [
            (&[(100, 100, true), (101, 102, true)][..], None),
            // An idle cluster, the log at a start, and the commands that were missed in a partition.
            (&[(100, 900, true), (100, 902, true)], None),
            (&[(0, 900, false), (100, 902, true)], None),
            (
                &[(100, 100, true), (100, 800, false), (300, 900, true)],
                None,
            ),
            (
                &[
                    (100, 7300, true),
                    (101, 7302, true),
                    (103, 7304, true),
                    (103, 9000, false),
                ],
                Some(7201),
            ),
            // A follower that catches up.
            (
                &[(0, 9000, true), (100, 9002, true), (5000, 9004, true)],
                None,
            ),
            (&[(7300, 100, true), (7301, 102, true)], Some(-7199)),
            // The leader was behind, and is lost at once.
            (&[(7300, 7300, true), (101, 7302, false)], Some(7201)),
            (
                &[
                    (100, 7300, true),
                    (101, 7302, true),
                    (103, 7304, true),
                    (7305, 7306, true),
                ],
                None,
            ),
        ] {
            let ahead = estimate(observations).ahead().map(|it| it.as_secs());
            assert_eq!(ahead, expected, "{observations:?}");
        }
    }

    #[test]
    fn a_jump_of_the_own_clock_counts() {
        let (mut clock, hour) = (estimate(&[(100, 100, true)]), SignedDuration::from_hours(1));
        clock.shift(hour);
        assert_eq!(clock.ahead(), Some(hour));
        clock.shift(-hour);
        assert_eq!(clock.ahead(), None);
    }
}
