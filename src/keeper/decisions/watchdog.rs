//! What the watchdog does about a keeper that hangs. It ends overdue pauses, and kills a silent keeper, so that its engine
//! starts another one before a lease expires.
//!
//! **Invariant**: it thaws each pause once. A later freeze of that container may be a fence or a user's pause.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// How long the watchdog waits for a heartbeat before it [decides](Watchdog::on_silence).
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The keeper is killed after this many polls without a heartbeat. Time does not count, because the whole host may have
/// been suspended.
const MAX_SILENT_POLLS: u32 = 20;
/// The keeper gets this long to end a pause by itself.
const GRACE: Duration = Duration::from_millis(100);

/// The content of a heartbeat: the cgroups that are frozen only for copies, each with the end of its budget.
pub type Pauses = BTreeMap<PathBuf, Duration>;

/// The watchdog of one keeper.
#[derive(Debug, Clone, Default)]
pub struct Watchdog {
    pauses: Pauses,
    thawed: BTreeSet<(PathBuf, Duration)>,
    silent_polls: u32,
}

/// What to do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Actions {
    /// The cgroups to thaw.
    pub thaw: Vec<PathBuf>,
    /// Kill the keeper.
    pub kill: bool,
}

impl Watchdog {
    /// Handles a heartbeat.
    pub fn on_heartbeat(&mut self, pauses: Pauses, now: Duration) -> Actions {
        self.thawed
            .retain(|(cgroup, end)| pauses.get(cgroup) == Some(end));
        (self.pauses, self.silent_polls) = (pauses, 0);
        self.act(now, false)
    }

    /// Handles a poll without a heartbeat.
    pub fn on_silence(&mut self, now: Duration) -> Actions {
        self.silent_polls += 1;
        self.act(now, self.silent_polls >= MAX_SILENT_POLLS)
    }

    /// Handles the end of the keeper.
    pub fn on_exit(&mut self) -> Actions {
        self.act(Duration::MAX, false)
    }

    fn act(&mut self, now: Duration, kill: bool) -> Actions {
        let mut thaw = Vec::new();
        for (cgroup, end) in &self.pauses {
            if (kill || now >= end.saturating_add(GRACE))
                && self.thawed.insert((cgroup.clone(), *end))
            {
                thaw.push(cgroup.clone());
            }
        }
        Actions { thaw, kill }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    fn pause(end: u64) -> Pauses {
        [("db".into(), at(end))].into()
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
}
