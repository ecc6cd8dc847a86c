//! Assesses the path to a peer from recent probes. Every other probe is MTU-sized, to detect path MTU black holes,
//! where pings succeed but downloads hang.
//!
//! **Invariant**: this module reads no clock or socket. Times are relative to the start of the process.

use std::collections::VecDeque;
use std::time::Duration;

use crate::configuration::Condition;

/// The number of probes in the sliding window.
const WINDOW: usize = 10;
/// A probe counts as lost after this time without a reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of consecutive losses that indicate a dead path or an MTU problem.
const FAILURE_THRESHOLD: usize = 3;
/// The number of losses in the window that make a path lossy. A single loss may be chance.
const LOSS_THRESHOLD: usize = 2;

/// The probe history of the path to one peer.
#[derive(Debug, Clone, Default)]
pub struct PathMonitor {
    probes: VecDeque<Probe>,
    next: u64,
    /// When the peer's last probe arrived.
    last_probe: Option<Duration>,
    /// When the peer's last reply arrived.
    last_reply: Option<Duration>,
}

#[derive(Debug, Clone)]
struct Probe {
    sequence: u64,
    sent: Duration,
    round_trip: Option<Duration>,
}

impl Probe {
    const fn is_large(&self) -> bool {
        is_large(self.sequence)
    }

    fn is_complete(&self, now: Duration) -> bool {
        self.round_trip.is_some() || now.saturating_sub(self.sent) >= PROBE_TIMEOUT
    }
}

/// Returns true if the probe with this sequence number is MTU-sized.
#[must_use]
pub const fn is_large(sequence: u64) -> bool {
    sequence % 2 == 1
}

/// A summary of recent probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathStats {
    /// The overall condition.
    pub condition: Condition,
    /// Lost probes, in percent.
    pub loss_percent: u8,
    /// The median round-trip time.
    pub round_trip: Option<Duration>,
}

impl PathMonitor {
    /// Records an outgoing probe and returns its sequence number.
    pub fn send(&mut self, now: Duration) -> u64 {
        let sequence = self.next;
        self.next += 1;
        // Keep one extra probe, because the newest is usually still in flight.
        if self.probes.len() > WINDOW {
            self.probes.pop_front();
        }
        self.probes.push_back(Probe {
            sequence,
            sent: now,
            round_trip: None,
        });
        sequence
    }

    /// Records a reply.
    pub fn receive(&mut self, sequence: u64, now: Duration) {
        self.last_reply = Some(now);
        let mut probes = self.probes.iter_mut();
        if let Some(probe) = probes.find(|probe| probe.sequence == sequence) {
            let round_trip = now.saturating_sub(probe.sent);
            probe.round_trip.get_or_insert(round_trip);
        }
    }

    /// Records a probe from the peer.
    pub fn receive_probe(&mut self, now: Duration) {
        self.last_probe = Some(now);
    }

    /// Returns true if the peer's probes, sent every `interval`, are arriving.
    #[must_use]
    pub fn receives_probes(&self, now: Duration, interval: Duration) -> bool {
        let timeout = interval.saturating_mul(u32::try_from(FAILURE_THRESHOLD).unwrap_or(u32::MAX))
            + PROBE_TIMEOUT;
        self.last_probe
            .is_some_and(|last_probe| now.saturating_sub(last_probe) < timeout)
    }

    /// Returns the time since the last packet from the peer, or `None` if there has been none.
    #[must_use]
    pub fn silence(&self, now: Duration) -> Option<Duration> {
        Some(now.saturating_sub(self.last_probe.max(self.last_reply)?))
    }

    /// Summarises the probes that have been answered or have timed out.
    #[must_use]
    pub fn stats(&self, now: Duration) -> PathStats {
        let completed: Vec<_> = self
            .probes
            .iter()
            .filter(|probe| probe.is_complete(now))
            .collect();
        let mut trips: Vec<_> = completed
            .iter()
            .filter_map(|probe| probe.round_trip)
            .collect();
        trips.sort_unstable();
        let lost = completed.len() - trips.len();
        let all_lost = |large_only: bool| {
            let last = completed
                .iter()
                .rev()
                .filter(|probe| !large_only || probe.is_large());
            let last = last
                .take(FAILURE_THRESHOLD)
                .map(|probe| probe.round_trip.is_none());
            let last: Vec<_> = last.collect();
            last.len() == FAILURE_THRESHOLD && last.iter().all(|is_lost| *is_lost)
        };
        let condition = match lost {
            _ if trips.is_empty() && completed.len() < FAILURE_THRESHOLD => Condition::Unknown,
            _ if all_lost(false) => Condition::Silent,
            _ if all_lost(true) => Condition::SmallOnly,
            LOSS_THRESHOLD.. => Condition::Lossy,
            _ => Condition::Good,
        };
        PathStats {
            condition,
            loss_percent: u8::try_from(lost * 100 / completed.len().max(1)).unwrap_or(100),
            round_trip: trips.get(trips.len() / 2).copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends one probe per second: `+` is answered after 2 ms, `-` is lost.
    fn check(probes: &str, condition: Condition, loss_percent: u8) {
        let mut monitor = PathMonitor::default();
        let mut now = Duration::ZERO;
        for outcome in probes.chars() {
            let sequence = monitor.send(now);
            if outcome == '+' {
                monitor.receive(sequence, now + Duration::from_millis(2));
            }
            now += Duration::from_secs(1);
        }
        let stats = monitor.stats(now);
        let expected = PathStats {
            condition,
            loss_percent,
            round_trip: probes.contains('+').then_some(Duration::from_millis(2)),
        };
        assert_eq!(stats, expected, "{probes}");
    }

    #[test]
    fn recent_probes_determine_the_condition() {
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
    fn inbound_path_fails_after_three_missed_probes() {
        let second = Duration::from_secs(1);
        let mut monitor = PathMonitor::default();
        assert!(!monitor.receives_probes(Duration::ZERO, second));
        monitor.receive_probe(second);
        for (now, interval, expected) in [(1, 1, true), (4, 1, true), (5, 1, false), (9, 3, true)] {
            let receives_probes = monitor.receives_probes(second * now, second * interval);
            assert_eq!(
                receives_probes, expected,
                "{now}s, a probe each {interval}s"
            );
        }
    }

    #[test]
    fn probe_in_flight_is_not_lost() {
        let mut monitor = PathMonitor::default();
        monitor.send(Duration::ZERO);
        let stats = monitor.stats(Duration::from_millis(999));
        assert_eq!(stats.condition, Condition::Unknown);
    }
}
