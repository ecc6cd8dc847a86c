//! Decides whether a login is idle or stuck.

use std::time::{Duration, Instant};

/// Time after which an unused login ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The silence after which a master is considered stuck, if a connection has closed without having received data. It
/// counts from the opening of that connection, or from the last data on any other. A health probe waits as long.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks when a master was last used and whether it has stalled. Pure.
#[derive(Debug, Clone, Copy)]
pub(super) struct Traffic {
    dialled: Instant,
    pub(super) received: Option<Instant>,
    silent_since: Option<Instant>,
}

impl Traffic {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            dialled: now,
            received: None,
            silent_since: None,
        }
    }

    pub(super) const fn dialled(&mut self, now: Instant) {
        self.dialled = now;
    }

    pub(super) const fn received(&mut self, now: Instant) {
        self.received = Some(now);
        self.silent_since = None;
    }

    pub(super) fn closed_without_data(&mut self, opened: Instant) {
        self.silent_since
            .get_or_insert(opened.max(self.received.unwrap_or(opened)));
    }

    pub(super) fn is_stuck(&self, now: Instant) -> bool {
        self.silent_since
            .is_some_and(|since| now.duration_since(since) >= STALL_TIMEOUT)
    }

    pub(super) fn is_idle(&self, now: Instant) -> bool {
        now.duration_since(self.dialled) >= IDLE_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use flotilla_runtime::clock;

    use super::*;

    /// Runs a script of `what@seconds`, and checks whether the login is stuck and idle at `at`. The time of
    /// `unheard` is that at which the connection was opened.
    fn check(script: &str, at: u64, is_stuck: bool, is_idle: bool) {
        let start = clock::instant();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut traffic = Traffic::new(start);
        for step in script.split_whitespace() {
            let (what, at) = step.split_once('@').expect("what@seconds");
            let now = after(at.parse().expect("seconds"));
            match what {
                "dial" => traffic.dialled(now),
                "heard" => traffic.received(now),
                "unheard" => traffic.closed_without_data(now),
                other => panic!("no such step: {other}"),
            }
        }
        let now = after(at);
        assert_eq!(traffic.is_stuck(now), is_stuck, "{script}, stuck at {at}");
        assert_eq!(traffic.is_idle(now), is_idle, "{script}, idle at {at}");
    }

    #[test]
    fn master_is_stuck_when_no_connection_receives_data() {
        check("dial@0 unheard@1", 5, false, false);
        check("dial@0 unheard@1 unheard@5", 6, true, false);
        check("dial@0 unheard@1 heard@5", 9, false, false);
        check("dial@0 unheard@1 heard@5 unheard@6", 10, false, true);
        check("dial@0 unheard@1 heard@5 unheard@6", 11, true, true);
        check("dial@0 heard@5 unheard@1", 9, false, false);
    }

    #[test]
    fn master_is_idle_without_dials() {
        check("dial@3", 12, false, false);
        check("dial@3", 13, false, true);
        check("", 10, false, true);
    }
}
