//! The failure detector: derives a node's liveness from probe results. Pure; the probe loop drives it.
//!
//! A node is *suspect* after one missed probe. It is *down* after `timeout` without a response, or after two refused
//! connections at least 500 ms apart. A refusal comes from the host itself and so is stronger evidence than a timeout,
//! but a restarting engine also refuses briefly.

use std::time::{Duration, Instant};

use flotilla_model::inventory::Liveness;
use jiff::Timestamp;

use crate::runtime_lag::{STALL_THRESHOLD, TURNS_PER_REQUEST};

/// The result of one probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeResult {
    /// The engine responded.
    Succeeded,
    /// No successful response arrived in time.
    Missed,
    /// The machine refused the connection, or reset it.
    Refused,
}

/// Minimum time between two refusals for the node to be down.
const MIN_REFUSAL_GAP: Duration = Duration::from_millis(500);
/// Delay before the next probe after one has timed out.
const DELAY_AFTER_TIMEOUT: Duration = Duration::from_millis(200);

/// The interval between probes of an engine, and the timeout of one probe.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest interval. An unresponsive host is still detected within five seconds.
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(2500);
/// The number of nodes beyond which the interval grows.
const PROBES_PER_SECOND: u32 = 400;
/// The interval between batches of probes.
const BATCH_MILLIS: i64 = 50;

/// Returns the delay until the next probe of a healthy engine. Large clusters probe less often: a killed or stopped
/// engine also breaks its event stream, which triggers an immediate probe. They also batch probes, since a wakeup costs
/// more than a probe.
pub(super) fn probe_interval(nodes: usize, now: Timestamp) -> Duration {
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    if nodes <= PROBES_PER_SECOND {
        return PROBE_INTERVAL;
    }
    let delay = (PROBE_INTERVAL * nodes / PROBES_PER_SECOND).min(MAX_PROBE_INTERVAL);
    let due = now.saturating_add(delay).unwrap_or(now).as_millisecond();
    delay - Duration::from_millis(due.rem_euclid(BATCH_MILLIS).unsigned_abs())
}

/// The failure detector of one engine.
#[derive(Debug, Clone)]
pub(super) struct Monitor {
    liveness: Liveness,
    /// The time of the last response, advanced by periods in which the engine was not probed.
    silent_since: Instant,
    first_refusal: Option<Instant>,
    last_refusal: Option<Instant>,
    was_reached: bool,
}

impl Monitor {
    /// Creates a monitor for an engine that has just responded.
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            liveness: Liveness::Ready,
            silent_since: now,
            first_refusal: None,
            last_refusal: None,
            was_reached: true,
        }
    }

    /// Creates a monitor for an engine that has not responded yet.
    pub(super) const fn lost(now: Instant) -> Self {
        Self {
            liveness: Liveness::Down,
            was_reached: false,
            ..Self::new(now)
        }
    }

    /// Returns the current liveness.
    pub(super) const fn liveness(&self) -> Liveness {
        self.liveness
    }

    /// Returns true if the engine is unreachable but its containers [may still
    /// run](flotilla_model::inventory::Health::may_still_run).
    pub(super) fn may_still_run(&self, now: Instant, timeout: Duration) -> bool {
        let refusal = self.last_refusal;
        let is_late = |refusal| now.duration_since(refusal) < timeout;
        !self.was_reached || refusal.is_some_and(is_late)
    }

    /// Records the start of a probe. A long gap before it, due to a large cluster or a busy manager, does not count
    /// towards the timeout. Otherwise one late response would mark the node down.
    pub(super) fn probe_started(&mut self, now: Instant) {
        if self.liveness == Liveness::Ready {
            let as_usual = now.checked_sub(PROBE_INTERVAL).unwrap_or(now);
            self.silent_since = self.silent_since.max(as_usual);
        }
    }

    /// Discounts the time by which a timer overshot `due`. A stalled manager could not have received a response.
    pub(super) fn discount_stall(&mut self, due: Instant, now: Instant) {
        let late = now.saturating_duration_since(due);
        if late > STALL_THRESHOLD {
            self.silent_since = (self.silent_since + late).min(now);
        }
    }

    /// Discounts the time that a probe has lost on a busy manager: all that it took beyond its timeout, and `lag` for
    /// each of its steps. The pauses between probes still count, so a node that is down is detected under any load.
    pub(super) fn discount_slow_probe(&mut self, started_at: Instant, now: Instant, lag: Duration) {
        let counted = PROBE_INTERVAL.saturating_sub(lag * TURNS_PER_REQUEST);
        self.discount_stall(started_at + counted, now);
    }

    /// Returns the delay after a probe with this result. `interval` is that of a healthy engine. Once a node is down,
    /// a large cluster slows its probes too, or an outage would multiply the manager's load.
    pub(super) fn next_probe_in(&self, signal: ProbeResult, interval: Duration) -> Duration {
        let delay = match signal {
            ProbeResult::Succeeded => return interval,
            ProbeResult::Refused => MIN_REFUSAL_GAP,
            ProbeResult::Missed => DELAY_AFTER_TIMEOUT,
        };
        match self.liveness {
            Liveness::Down => delay + interval.saturating_sub(PROBE_INTERVAL),
            Liveness::Ready | Liveness::Suspect => delay,
        }
    }

    /// Records a probe result. Returns the new liveness if it changed.
    pub(super) fn observe(
        &mut self,
        signal: ProbeResult,
        now: Instant,
        timeout: Duration,
    ) -> Option<Liveness> {
        let liveness = match signal {
            ProbeResult::Succeeded => {
                self.silent_since = now;
                self.first_refusal = None;
                self.last_refusal = None;
                self.was_reached = true;
                Liveness::Ready
            }
            ProbeResult::Missed => self.silent(now, timeout),
            ProbeResult::Refused => {
                let first = *self.first_refusal.get_or_insert(now);
                self.last_refusal = Some(now);
                if now.duration_since(first) >= MIN_REFUSAL_GAP {
                    Liveness::Down
                } else {
                    self.silent(now, timeout)
                }
            }
        };
        let changed = liveness != self.liveness;
        self.liveness = liveness;
        changed.then_some(liveness)
    }

    fn silent(&self, now: Instant, timeout: Duration) -> Liveness {
        let silence = now.duration_since(self.silent_since);
        if self.liveness == Liveness::Down || silence >= timeout {
            Liveness::Down
        } else {
            Liveness::Suspect
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds a script of `signal@milliseconds`, and compares the liveness after each.
    fn check(script: &str, expected: &str) {
        let start = flotilla_runtime::clock::instant();
        let mut monitor = Monitor::new(start);
        let verdicts: Vec<_> = script
            .split(' ')
            .map(|step| {
                let (signal, at) = step.split_once('@').expect("signal@ms");
                let at = start + Duration::from_millis(at.parse().expect("ms"));
                let signal = match signal {
                    "ask" => {
                        monitor.probe_started(at);
                        return "-".to_owned();
                    }
                    "stalled-3s" => {
                        monitor.discount_stall(at - Duration::from_secs(3), at);
                        return "-".to_owned();
                    }
                    "late-miss" => {
                        let lag = Duration::from_millis(400);
                        monitor.discount_slow_probe(at - PROBE_INTERVAL - lag, at, lag);
                        ProbeResult::Missed
                    }
                    "ok" => ProbeResult::Succeeded,
                    "miss" => ProbeResult::Missed,
                    "refuse" => ProbeResult::Refused,
                    other => panic!("no such signal: {other}"),
                };
                monitor.observe(signal, at, Duration::from_secs(3));
                format!("{:?}", monitor.liveness()).to_lowercase()
            })
            .collect();
        assert_eq!(verdicts.join(" "), expected, "{script}");
    }

    #[test]
    fn missed_probes_mark_a_node_suspect_then_down() {
        check(
            "ok@1000 miss@2000 miss@3000 miss@4000",
            "ready suspect suspect down",
        );
        check("miss@2999 ok@3100 miss@4100", "suspect ready suspect");
    }

    #[test]
    fn probe_interval_does_not_count_towards_the_timeout() {
        check(
            "ok@0 ask@2500 miss@3500 ask@3700 miss@4700",
            "ready - suspect - down",
        );
    }

    #[test]
    fn manager_stall_does_not_count_towards_the_timeout() {
        check("ok@0 ask@1000 miss@5000", "ready - down");
        check(
            "ok@0 ask@1000 stalled-3s@5000 miss@5000 miss@6200",
            "ready - - suspect down",
        );
    }

    #[test]
    fn a_busy_manager_needs_more_missed_probes() {
        check("ok@0 ask@1000 miss@2400 miss@4000", "ready - suspect down");
        let misses = (0..10).map(|number| format!(" late-miss@{}", 2400 + 1600 * number));
        let script = format!("ok@0 ask@1000{}", misses.collect::<String>());
        let suspect = format!("ready -{}", " suspect".repeat(10));
        check(&script, &suspect);
        check(
            &format!("{script} late-miss@18400"),
            &format!("{suspect} down"),
        );
    }

    #[test]
    fn large_clusters_probe_less_often() {
        let check = |millis, expected| {
            let now = Timestamp::from_millisecond(millis).expect("a time");
            let pauses = [1, 400, 600, 1000, 10_000].map(|nodes| probe_interval(nodes, now));
            assert_eq!(pauses.map(|delay| delay.as_millis()), expected);
        };
        check(7000, [1000, 1000, 1500, 2500, 2500]);
        // These fall into the same batch.
        check(7030, [1000, 1000, 1470, 2470, 2470]);
    }

    #[test]
    fn large_clusters_slow_the_probes_of_down_nodes_but_not_of_suspect_ones() {
        let start = flotilla_runtime::clock::instant();
        let mut monitor = Monitor::new(start);
        for (signal, second, expected) in [
            (ProbeResult::Missed, 1, [200, 200]),
            (ProbeResult::Refused, 2, [500, 500]),
            (ProbeResult::Refused, 3, [500, 2000]),
            (ProbeResult::Missed, 4, [200, 1700]),
            (ProbeResult::Succeeded, 5, [1000, 2500]),
        ] {
            let now = start + Duration::from_secs(second);
            monitor.observe(signal, now, Duration::from_secs(3));
            let delay = |interval| monitor.next_probe_in(signal, interval).as_millis();
            assert_eq!([PROBE_INTERVAL, MAX_PROBE_INTERVAL].map(delay), expected);
        }
    }

    #[test]
    fn repeated_refusals_mark_a_node_down_but_a_quick_restart_does_not() {
        check("refuse@100 refuse@599 refuse@600", "suspect suspect down");
        check("refuse@100 ok@400 refuse@700", "suspect ready suspect");
    }

    #[test]
    fn containers_may_still_run_while_the_host_refuses_connections() {
        let timeout = Duration::from_secs(3);
        let start = flotilla_runtime::clock::instant();
        let mut monitor = Monitor::new(start);
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut check = |signal, second, expected| {
            monitor.observe(signal, at(second), timeout);
            assert_eq!(
                monitor.may_still_run(at(second), timeout),
                expected,
                "{second}"
            );
        };
        check(ProbeResult::Missed, 1, false);
        check(ProbeResult::Refused, 2, true);
        check(ProbeResult::Missed, 4, true);
        check(ProbeResult::Missed, 5, false);
        check(ProbeResult::Refused, 6, true);
        check(ProbeResult::Succeeded, 7, false);
        // After a power cut, managers may start before engines.
        let monitor = Monitor::lost(start);
        assert!(monitor.may_still_run(at(9), timeout));
    }

    #[test]
    fn down_node_stays_down_until_a_probe_succeeds() {
        check(
            "refuse@0 refuse@500 miss@600 refuse@700 ok@800",
            "suspect down down down ready",
        );
    }
}
