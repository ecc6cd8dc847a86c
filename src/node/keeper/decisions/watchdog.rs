//! What the watchdog does about a keeper that hangs or crashes. It ends overdue pauses, and kills a silent keeper, so that
//! its engine starts another one. That may never happen, so it freezes the writers of the volumes that have leases.
//!
//! **Invariant**: it thaws each pause once. A later freeze of that container may be a fence or a user's pause.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long the watchdog waits for a heartbeat before it [decides](Watchdog::on_silence).
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The keeper is killed after this many polls without a heartbeat. Time does not count, because the whole host may have
/// been suspended.
const MAX_SILENT_POLLS: u32 = 20;
/// The same while a lease is about to expire.
const MAX_SILENT_POLLS_AT_RISK: u32 = 2;
/// A lease that ends within this time is about to expire.
const NOTICE: Duration = Duration::from_millis(500);
/// The keeper gets this long to end a pause by itself.
const GRACE: Duration = Duration::from_millis(100);

/// What the keeper tells its watchdog.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The cgroups that are frozen only for copies, each with the end of its budget.
    pub pauses: BTreeMap<PathBuf, Duration>,
    /// When the lease of each volume expires, unless it has.
    pub leases: BTreeMap<String, Duration>,
}

/// The watchdog of one keeper.
#[derive(Debug, Clone, Default)]
pub struct Watchdog {
    last: Heartbeat,
    thawed: BTreeSet<(PathBuf, Duration)>,
    silent_polls: u32,
}

/// What to do, in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Actions {
    /// The cgroups to thaw.
    pub thaw: Vec<PathBuf>,
    /// The volumes whose writers to freeze.
    pub fence: Vec<String>,
    /// Kill the keeper.
    pub kill: bool,
}

/// Returns true if a keeper that got `SIGTERM` must keep renewing and enforcing its leases. Its exit would freeze their
/// writers. An engine that does not respond may be shutting down, and a writer may then be saving its data.
pub const fn must_stay(has_writers: bool, engine_responds: bool) -> bool {
    has_writers && !engine_responds
}

impl Watchdog {
    /// Handles a heartbeat.
    pub fn on_heartbeat(&mut self, heartbeat: Heartbeat, now: Duration) -> Actions {
        self.thawed
            .retain(|(cgroup, end)| heartbeat.pauses.get(cgroup) == Some(end));
        self.last = heartbeat;
        self.silent_polls = 0;
        self.thaw_overdue(now)
    }

    /// Handles a poll without a heartbeat.
    pub fn on_silence(&mut self, now: Duration) -> Actions {
        self.silent_polls += 1;
        let is_at_risk = self
            .last
            .leases
            .values()
            .any(|expiry| *expiry <= now + NOTICE);
        let limit = if is_at_risk {
            MAX_SILENT_POLLS_AT_RISK
        } else {
            MAX_SILENT_POLLS
        };
        match self.silent_polls >= limit {
            true => Actions {
                kill: true,
                ..self.on_exit()
            },
            false => self.thaw_overdue(now),
        }
    }

    /// Handles the end of the keeper.
    pub fn on_exit(&mut self) -> Actions {
        Actions {
            fence: self.last.leases.keys().cloned().collect(),
            ..self.thaw_overdue(Duration::MAX)
        }
    }

    fn thaw_overdue(&mut self, now: Duration) -> Actions {
        let mut actions = Actions::default();
        for (cgroup, end) in &self.last.pauses {
            if now >= end.saturating_add(GRACE) && self.thawed.insert((cgroup.clone(), *end)) {
                actions.thaw.push(cgroup.clone());
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    fn pause(end: u64) -> Heartbeat {
        Heartbeat {
            pauses: [("db".into(), at(end))].into(),
            ..Heartbeat::default()
        }
    }

    #[test]
    fn an_overdue_pause_is_ended_once() {
        let mut watchdog = Watchdog::default();
        let thaws = [
            watchdog.on_heartbeat(pause(1), at(0)),
            watchdog.on_silence(at(1)),
            watchdog.on_silence(at(2)),
            watchdog.on_heartbeat(pause(1), at(3)),
            watchdog.on_heartbeat(pause(9), at(4)),
            watchdog.on_exit(),
        ];
        assert_eq!(thaws.map(|it| it.thaw.len()), [0, 0, 1, 0, 0, 1]);
    }

    #[test]
    fn a_silent_keeper_is_killed_but_a_suspended_host_is_not_silence() {
        let mut watchdog = Watchdog::default();
        watchdog.on_heartbeat(pause(9000), at(0));
        for _ in 1..MAX_SILENT_POLLS {
            assert_eq!(watchdog.on_silence(at(1000)), Actions::default());
        }
        let last = watchdog.on_silence(at(1000));
        assert!(last.kill && last.thaw.len() == 1);
    }

    #[test]
    fn an_exit_or_a_hang_fences_the_writers() {
        let mut watchdog = Watchdog::default();
        let heartbeat = Heartbeat {
            leases: [("data".to_owned(), at(0))].into(),
            ..Heartbeat::default()
        };
        watchdog.on_heartbeat(heartbeat, at(0));
        assert_eq!(watchdog.clone().on_exit().fence, ["data"]);
        watchdog.on_silence(at(1));
        assert_eq!(watchdog.on_silence(at(2)).fence, ["data"]);
    }

    #[test]
    fn writers_are_fenced_before_their_lease_expires() {
        for (expiry, killed_at) in [(8, 5000), (4, 3500), (0, 500)] {
            let mut watchdog = Watchdog::default();
            let leases = [("data".to_owned(), at(expiry))].into();
            watchdog.on_heartbeat(
                Heartbeat {
                    leases,
                    ..Heartbeat::default()
                },
                at(0),
            );
            let mut polls = (1..)
                .map(|it| POLL_INTERVAL * it)
                .map(|now| (now, watchdog.on_silence(now)));
            let (now, actions) = polls.find(|(_, it)| it.kill).unwrap();
            assert_eq!(
                (now.as_millis(), !actions.fence.is_empty()),
                (killed_at, true)
            );
        }
    }
}
