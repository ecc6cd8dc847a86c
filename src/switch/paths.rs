//! How good the way to a peer is, judged by the last probes. Every other probe is as large as the MTU allows: where a link
//! takes less, pings pass and downloads hang, and nothing else tells.
//!
//! **Invariant**: nothing here reads a clock or a socket. Times are counted from the start of the program.

use std::collections::VecDeque;
use std::time::Duration;

use crate::configuration::Condition;

/// Number of probes that count.
const WINDOW: usize = 10;
/// A probe without a reply for so long is lost.
const LOST: Duration = Duration::from_secs(1);
/// Number of lost probes in a row that mean silence, or too large packets.
const IN_A_ROW: usize = 3;
/// Number of lost probes in the window at which a way is lossy. One may be chance.
const LOSSY: usize = 2;

/// The way to a peer.
#[derive(Debug, Clone, Default)]
pub struct Way {
    probes: VecDeque<Probe>,
    next: u64,
    /// The time of the peer's own last probe.
    heard: Option<Duration>,
    /// The time of its last reply.
    replied: Option<Duration>,
}

#[derive(Debug, Clone)]
struct Probe {
    serial: u64,
    sent: Duration,
    round_trip: Option<Duration>,
}

impl Probe {
    const fn is_large(&self) -> bool {
        is_large(self.serial)
    }

    fn is_over(&self, now: Duration) -> bool {
        self.round_trip.is_some() || now.saturating_sub(self.sent) >= LOST
    }
}

/// Returns true if the probe with this number is a large one.
#[must_use]
pub const fn is_large(serial: u64) -> bool {
    serial % 2 == 1
}

/// What the last probes say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Judgement {
    /// The condition in a word.
    pub condition: Condition,
    /// Lost probes, in percent.
    pub loss_percent: u8,
    /// The median round trip.
    pub round_trip: Option<Duration>,
}

impl Way {
    /// Notes a probe that is sent now. Returns its number.
    pub fn send(&mut self, now: Duration) -> u64 {
        let serial = self.next;
        self.next += 1;
        // One more than counts, for the last one is usually still under way.
        if self.probes.len() > WINDOW {
            self.probes.pop_front();
        }
        self.probes.push_back(Probe {
            serial,
            sent: now,
            round_trip: None,
        });
        serial
    }

    /// Notes a reply.
    pub fn receive(&mut self, serial: u64, now: Duration) {
        self.replied = Some(now);
        let mut probes = self.probes.iter_mut();
        if let Some(probe) = probes.find(|probe| probe.serial == serial) {
            let round_trip = now.saturating_sub(probe.sent);
            probe.round_trip.get_or_insert(round_trip);
        }
    }

    /// Notes a probe of the peer.
    pub fn hear(&mut self, now: Duration) {
        self.heard = Some(now);
    }

    /// Returns true if the peer's own probes arrive. `pause` is the time between two of them.
    #[must_use]
    pub fn hears(&self, now: Duration, pause: Duration) -> bool {
        let patience = pause.saturating_mul(u32::try_from(IN_A_ROW).unwrap_or(u32::MAX)) + LOST;
        self.heard
            .is_some_and(|heard| now.saturating_sub(heard) < patience)
    }

    /// The time since anything arrived from the peer. `None` if nothing ever has.
    #[must_use]
    pub fn silence(&self, now: Duration) -> Option<Duration> {
        Some(now.saturating_sub(self.heard.max(self.replied)?))
    }

    /// Judges the probes that are over.
    #[must_use]
    pub fn judge(&self, now: Duration) -> Judgement {
        let over: Vec<_> = self
            .probes
            .iter()
            .filter(|probe| probe.is_over(now))
            .collect();
        let mut trips: Vec<_> = over.iter().filter_map(|probe| probe.round_trip).collect();
        trips.sort_unstable();
        let lost = over.len() - trips.len();
        let all_lost = |large_only: bool| {
            let last = over
                .iter()
                .rev()
                .filter(|probe| !large_only || probe.is_large());
            let last = last.take(IN_A_ROW).map(|probe| probe.round_trip.is_none());
            let last: Vec<_> = last.collect();
            last.len() == IN_A_ROW && last.iter().all(|is_lost| *is_lost)
        };
        let condition = match lost {
            _ if trips.is_empty() && over.len() < IN_A_ROW => Condition::Unknown,
            _ if all_lost(false) => Condition::Silent,
            _ if all_lost(true) => Condition::SmallOnly,
            LOSSY.. => Condition::Lossy,
            _ => Condition::Good,
        };
        Judgement {
            condition,
            loss_percent: u8::try_from(lost * 100 / over.len().max(1)).unwrap_or(100),
            round_trip: trips.get(trips.len() / 2).copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a probe each second: `+` comes back after 2 ms, `-` does not.
    fn check(probes: &str, condition: Condition, loss_percent: u8) {
        let mut way = Way::default();
        let mut now = Duration::ZERO;
        for outcome in probes.chars() {
            let serial = way.send(now);
            if outcome == '+' {
                way.receive(serial, now + Duration::from_millis(2));
            }
            now += Duration::from_secs(1);
        }
        let judged = way.judge(now);
        let expected = Judgement {
            condition,
            loss_percent,
            round_trip: probes.contains('+').then_some(Duration::from_millis(2)),
        };
        assert_eq!(judged, expected, "{probes}");
    }

    #[test]
    fn the_last_probes_tell_the_condition() {
        check("", Condition::Unknown, 0);
        check("--", Condition::Unknown, 100);
        check("+", Condition::Good, 0);
        check("+++-++", Condition::Good, 16);
        check("+-+++-++", Condition::Lossy, 25);
        check("---", Condition::Silent, 100);
        check("+++++---", Condition::Silent, 37);
        check("+-+-+-", Condition::SmallOnly, 50);
        check("---+", Condition::Lossy, 75);
        check("---+++++++++++", Condition::Good, 0);
    }

    #[test]
    fn a_peer_is_heard_until_three_of_its_probes_are_missing() {
        let second = Duration::from_secs(1);
        let mut way = Way::default();
        assert!(!way.hears(Duration::ZERO, second));
        way.hear(second);
        for (now, pause, expected) in [(1, 1, true), (4, 1, true), (5, 1, false), (9, 3, true)] {
            let hears = way.hears(second * now, second * pause);
            assert_eq!(hears, expected, "{now}s, a probe each {pause}s");
        }
    }

    #[test]
    fn a_probe_under_way_is_not_lost_yet() {
        let mut way = Way::default();
        way.send(Duration::ZERO);
        let judged = way.judge(Duration::from_millis(999));
        assert_eq!(judged.condition, Condition::Unknown);
    }
}
