//! Decides when a port that another program has used may be taken. Pure.
//!
//! **Invariant**: a program that restarts, or starts late at boot, finds its port free.

use std::time::{Duration, Instant};

/// A shorter use is a predecessor that is closing, or an outgoing connection.
const LASTING: Duration = Duration::from_secs(3);
/// How long a port must be free after a lasting use.
const RESTART_GRACE: Duration = Duration::from_secs(10);
/// The same after the agent's own start.
const BOOT_GRACE: Duration = Duration::from_secs(60);

/// Another program's use of a port.
#[derive(Debug, Clone, Copy)]
pub(super) struct Conflict {
    since: Instant,
    /// Set once the use is lasting.
    reserved_until: Option<Instant>,
}

impl Conflict {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            since: now,
            reserved_until: None,
        }
    }

    /// Returns a lasting conflict from before the agent's start.
    pub(super) fn remembered(now: Instant) -> Self {
        Self {
            since: now,
            reserved_until: Some(now + BOOT_GRACE),
        }
    }

    /// Records that the port is still in use.
    pub(super) fn confirm(&mut self, now: Instant) {
        if self.is_lasting() || now >= self.since + LASTING {
            self.reserved_until = Some(now + RESTART_GRACE);
        }
    }

    pub(super) fn is_lasting(&self) -> bool {
        self.reserved_until.is_some()
    }

    pub(super) fn reserves_port(&self, now: Instant) -> bool {
        self.reserved_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_use_reserves_the_port() {
        let start = crate::runtime::instant();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (mut conflict, last_use, free_from) in [
            (Conflict::new(start), Some(2), 0),
            (Conflict::new(start), Some(3), 13),
            (Conflict::remembered(start), None, 60),
            (Conflict::remembered(start), Some(1), 11),
        ] {
            last_use.into_iter().for_each(|it| conflict.confirm(at(it)));
            let first = (0..100).find(|it| !conflict.reserves_port(at(*it)));
            assert_eq!(first, Some(free_from), "{last_use:?}");
        }
    }
}
