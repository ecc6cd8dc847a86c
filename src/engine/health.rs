//! Decides from its probes whether an engine is ready, suspect or down. Pure: the probe loop feeds it.
//!
//! A node is *suspect* after one missed probe. It is *down* after `timeout` without an answer, or after two refusals at
//! least 500 ms apart. A refusal comes from the machine itself, so it counts for more than silence. But an engine that
//! restarts refuses for a moment too.

use std::time::{Duration, Instant};

use flotilla_model::inventory::Liveness;
use jiff::Timestamp;

/// The result of one probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signal {
    /// The engine answered.
    Answered,
    /// No answer came in time.
    Missed,
    /// The machine refused the connection, or reset it.
    Refused,
}

/// Least time between two refusals for the node to be down.
pub(super) const REFUSALS_APART: Duration = Duration::from_millis(500);

/// Pause between two probes of an engine, and time limit for one probe.
pub(super) const PROBE_EVERY: Duration = Duration::from_secs(1);
/// The longest pause. With it a silent host is still noticed within five seconds.
const PROBE_SELDOM: Duration = Duration::from_millis(2500);
/// Number of nodes beyond which the pause grows.
const PROBED_EACH_SECOND: u32 = 400;
/// The pause between two batches of probes.
const BATCH_MILLIS: i64 = 50;
/// Timers of a manager that has enough CPU are not later than this.
const LATE: Duration = Duration::from_millis(100);

/// The pause between two probes of an engine that answers. Large clusters probe less often: a killed or stopped engine
/// also breaks its event stream, and that triggers a probe at once. They also probe in batches, since waking up costs
/// more than a probe does.
pub(super) fn probe_pause(nodes: usize, now: Timestamp) -> Duration {
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    if nodes <= PROBED_EACH_SECOND {
        return PROBE_EVERY;
    }
    let pause = (PROBE_EVERY * nodes / PROBED_EACH_SECOND).min(PROBE_SELDOM);
    let due = now.saturating_add(pause).unwrap_or(now).as_millisecond();
    pause - Duration::from_millis(due.rem_euclid(BATCH_MILLIS).unsigned_abs())
}

/// The health record of one engine.
#[derive(Debug, Clone)]
pub(super) struct Monitor {
    liveness: Liveness,
    /// The last answer, or later if the engine was not asked for a while.
    silent_since: Instant,
    first_refusal: Option<Instant>,
    last_refusal: Option<Instant>,
    was_reached: bool,
}

impl Monitor {
    /// A record for an engine that has just answered.
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            liveness: Liveness::Ready,
            silent_since: now,
            first_refusal: None,
            last_refusal: None,
            was_reached: true,
        }
    }

    /// A record for an engine that has not answered yet.
    pub(super) const fn lost(now: Instant) -> Self {
        Self {
            liveness: Liveness::Down,
            was_reached: false,
            ..Self::new(now)
        }
    }

    /// The engine's health now.
    pub(super) const fn liveness(&self) -> Liveness {
        self.liveness
    }

    /// Returns true if the engine is away and its containers may still run ([`Health::may_still_run`]).
    ///
    /// [`Health::may_still_run`]: flotilla_model::inventory::Health::may_still_run
    pub(super) fn may_still_run(&self, now: Instant, timeout: Duration) -> bool {
        let refusal = self.last_refusal;
        let is_late = |refusal| now.duration_since(refusal) < timeout;
        !self.was_reached || refusal.is_some_and(is_late)
    }

    /// Notes that a probe begins. A longer pause before it is no silence of the engine: the cluster may be large, or this
    /// manager busy. Otherwise one late answer would make a node down.
    pub(super) fn ask(&mut self, now: Instant) {
        if self.liveness == Liveness::Ready {
            let as_usual = now.checked_sub(PROBE_EVERY).unwrap_or(now);
            self.silent_since = self.silent_since.max(as_usual);
        }
    }

    /// Notes that a wait which was to end by `due` has ended. If that is much later, the manager had no CPU, and could not
    /// have heard the engine meanwhile.
    pub(super) fn woke(&mut self, due: Instant, now: Instant) {
        let late = now.saturating_duration_since(due);
        if late > LATE {
            self.silent_since = (self.silent_since + late).min(now);
        }
    }

    /// Takes one probe's result. Returns the new liveness if it changed.
    pub(super) fn observe(
        &mut self,
        signal: Signal,
        now: Instant,
        timeout: Duration,
    ) -> Option<Liveness> {
        let liveness = match signal {
            Signal::Answered => {
                self.silent_since = now;
                (self.first_refusal, self.last_refusal) = (None, None);
                self.was_reached = true;
                Liveness::Ready
            }
            Signal::Missed => self.silent(now, timeout),
            Signal::Refused => {
                let first = *self.first_refusal.get_or_insert(now);
                self.last_refusal = Some(now);
                if now.duration_since(first) >= REFUSALS_APART {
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
                        monitor.ask(at);
                        return "-".to_owned();
                    }
                    "stalled-3s" => {
                        monitor.woke(at - Duration::from_secs(3), at);
                        return "-".to_owned();
                    }
                    "ok" => Signal::Answered,
                    "miss" => Signal::Missed,
                    "refuse" => Signal::Refused,
                    other => panic!("no such signal: {other}"),
                };
                monitor.observe(signal, at, Duration::from_secs(3));
                format!("{:?}", monitor.liveness()).to_lowercase()
            })
            .collect();
        assert_eq!(verdicts.join(" "), expected, "{script}");
    }

    #[test]
    fn silence_makes_suspect_then_down() {
        check(
            "ok@1000 miss@2000 miss@3000 miss@4000",
            "ready suspect suspect down",
        );
        check("miss@2999 ok@3100 miss@4100", "suspect ready suspect");
    }

    #[test]
    fn a_long_pause_between_probes_is_no_silence() {
        check(
            "ok@0 ask@2500 miss@3500 ask@3700 miss@4700",
            "ready - suspect - down",
        );
    }

    #[test]
    fn the_time_in_which_the_manager_stalls_is_no_silence() {
        check("ok@0 ask@1000 miss@5000", "ready - down");
        check(
            "ok@0 ask@1000 stalled-3s@5000 miss@5000 miss@6200",
            "ready - - suspect down",
        );
    }

    #[test]
    fn large_clusters_probe_less_often() {
        let check = |millis, expected| {
            let now = Timestamp::from_millisecond(millis).expect("a time");
            let pauses = [1, 400, 600, 1000, 10_000].map(|nodes| probe_pause(nodes, now));
            assert_eq!(pauses.map(|pause| pause.as_millis()), expected);
        };
        check(7000, [1000, 1000, 1500, 2500, 2500]);
        // These go with the same batch.
        check(7030, [1000, 1000, 1470, 2470, 2470]);
    }

    #[test]
    fn two_refusals_apart_are_a_loss_and_a_quick_restart_is_not() {
        check("refuse@100 refuse@599 refuse@600", "suspect suspect down");
        check("refuse@100 ok@400 refuse@700", "suspect ready suspect");
    }

    #[test]
    fn a_host_that_refuses_is_there_until_it_falls_silent() {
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
        check(Signal::Missed, 1, false);
        check(Signal::Refused, 2, true);
        check(Signal::Missed, 4, true);
        check(Signal::Missed, 5, false);
        check(Signal::Refused, 6, true);
        check(Signal::Answered, 7, false);
        // After a power cut, managers may start before engines.
        let monitor = Monitor::lost(start);
        assert!(monitor.may_still_run(at(9), timeout));
    }

    #[test]
    fn a_lost_engine_stays_lost_until_it_answers() {
        check(
            "refuse@0 refuse@500 miss@600 refuse@700 ok@800",
            "suspect down down down ready",
        );
    }
}
