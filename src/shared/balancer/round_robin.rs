//! Round-robin backend selection with passive health checks.
//!
//! Healthy backends are used in rotation. If none is healthy, all are used, since on an engine a container also serves
//! before its first health check passes. A backend that refuses or times out is ejected temporarily. Ejected backends
//! and those on down nodes are tried last.
//!
//! **Invariant**: ejection lowers a backend's priority but never excludes it.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::protocol::{self, ShortId};

/// How long a failed backend stays ejected.
const EJECTION_TIME: Duration = Duration::from_secs(5);

/// The part of a backend's configuration that identifies it in the rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Backend {
    pub(super) container: ShortId,
    pub(super) port: u16,
    is_healthy: bool,
    is_fallback: bool,
    /// Part of the identity, so that idle connections in clear text are dropped when it changes.
    is_relayed: bool,
    pub(super) is_public: bool,
}

impl From<&protocol::Backend> for Backend {
    fn from(backend: &protocol::Backend) -> Self {
        Self {
            container: backend.container,
            port: backend.port,
            is_healthy: backend.is_healthy,
            is_fallback: backend.is_fallback,
            is_relayed: backend.is_relayed,
            is_public: backend.is_public,
        }
    }
}

/// The backends of one port. `T` holds the connection details of each.
#[derive(Debug)]
pub(super) struct RoundRobin<T> {
    all: Vec<RotationEntry<T>>,
    next: usize,
}

#[derive(Debug)]
struct RotationEntry<T> {
    backend: Backend,
    target: T,
    /// The end of its ejection, if it has failed.
    ejected_until: Option<Instant>,
}

/// The state that determines a backend's eligibility and priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Condition {
    /// True if its node is up.
    is_up: bool,
    /// True if its health check has passed, or it has none.
    is_healthy: bool,
    /// True if it takes the clients that the healthy ones refuse.
    is_fallback: bool,
    /// True if a connection to it has just failed.
    has_failed: bool,
}

impl<T> Default for RoundRobin<T> {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            next: 0,
        }
    }
}

impl<T: Clone> RoundRobin<T> {
    /// Replaces the backends, preserving ejections.
    pub(super) fn set(&mut self, backends: impl IntoIterator<Item = (Backend, T)>) {
        let before = std::mem::take(&mut self.all);
        let ejected_until = |backend: &Backend| {
            let mut before = before.iter();
            before
                .find(|old| old.backend.container == backend.container)?
                .ejected_until
        };
        let members = backends.into_iter().map(|(backend, target)| RotationEntry {
            ejected_until: ejected_until(&backend),
            backend,
            target,
        });
        self.all = members.collect();
    }

    /// Returns the containers in the order in which the next client tries them.
    pub(super) fn next(&mut self, now: Instant, is_up: impl Fn(&T) -> bool) -> Vec<T> {
        let Some(first) = self.next.checked_rem(self.all.len()) else {
            return Vec::new();
        };
        let all = self.all.iter().map(|member| Condition {
            is_up: is_up(&member.target),
            is_healthy: member.backend.is_healthy,
            is_fallback: member.backend.is_fallback,
            has_failed: member.ejected_until.is_some_and(|until| until > now),
        });
        let order = order(first, &all.collect::<Vec<_>>());
        // Continue behind the chosen backend, or it would also get the turns of those that were skipped.
        self.next = order.first().unwrap_or(&first) + 1;
        order
            .into_iter()
            .map(|at| self.all[at].target.clone())
            .collect()
    }

    /// Returns the next healthy, reachable backend. Cheaper than [`Self::next`], which orders all of them.
    pub(super) fn first(&mut self, now: Instant, is_up: impl Fn(&T) -> bool) -> Option<T> {
        let from = self.next.checked_rem(self.all.len())?;
        let is_good = |one: &RotationEntry<T>| {
            one.backend.is_healthy
                && one.ejected_until.is_none_or(|until| until <= now)
                && is_up(&one.target)
        };
        let at = (from..self.all.len())
            .chain(0..from)
            .find(|at| is_good(&self.all[*at]))?;
        self.next = at + 1;
        Some(self.all[at].target.clone())
    }

    /// Returns all targets.
    pub(super) fn targets(&self) -> impl Iterator<Item = &T> {
        self.all.iter().map(|member| &member.target)
    }

    /// Returns the targets whose ejection ends in this period.
    pub(super) fn returning_in(&self, period: Range<Instant>) -> Vec<T> {
        let returns =
            |one: &&RotationEntry<T>| one.ejected_until.is_some_and(|end| period.contains(&end));
        self.all
            .iter()
            .filter(returns)
            .map(|one| one.target.clone())
            .collect()
    }

    /// Ejects a failed backend temporarily.
    pub(super) fn eject(&mut self, backend: Backend, now: Instant) {
        self.set_ejected(backend, Some(now + EJECTION_TIME));
    }

    /// Ends a backend's ejection.
    pub(super) fn mark_reachable(&mut self, backend: Backend) {
        self.set_ejected(backend, None);
    }

    fn set_ejected(&mut self, backend: Backend, ejected_until: Option<Instant>) {
        let mut all = self.all.iter_mut();
        if let Some(member) = all.find(|one| one.backend.container == backend.container) {
            member.ejected_until = ejected_until;
        }
    }
}

/// Returns the indexes to try, in order, for a rotation that starts at `first`.
fn order(first: usize, all: &[Condition]) -> Vec<usize> {
    let works = |one: &Condition| one.is_healthy || one.is_fallback;
    let some_work = all.iter().any(|one| one.is_up && works(one));
    let rotated = (first..all.len()).chain(0..first);
    let mut order = Vec::from_iter(rotated.filter(|at| works(&all[*at]) || !some_work));
    order.sort_by_key(|at| (!all[*at].is_up || all[*at].has_failed, all[*at].is_fallback));
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a container: `healthy`, `fallback` or `ill`, with `-down` or `-failed` if so.
    fn check(first: usize, all: &str, expected: &[usize]) {
        let read = |word: &str| Condition {
            is_up: !word.ends_with("-down"),
            is_healthy: word.starts_with("healthy"),
            is_fallback: word.starts_with("fallback"),
            has_failed: word.ends_with("-failed"),
        };
        let conditions: Vec<_> = all.split(' ').map(read).collect();
        assert_eq!(order(first, &conditions), expected, "{first} of {all}");
    }

    #[test]
    fn rotates_healthy_backends_or_all_if_none_is_healthy() {
        check(0, "healthy healthy healthy", &[0, 1, 2]);
        check(2, "healthy healthy healthy", &[2, 0, 1]);
        check(0, "ill healthy ill", &[1]);
        check(0, "ill", &[0]);
        check(1, "ill ill", &[1, 0]);
    }

    #[test]
    fn failed_and_unreachable_backends_are_tried_last() {
        check(0, "healthy-failed healthy-down healthy", &[2, 0, 1]);
        // Its connection failed, yet it is the only one known to be healthy.
        check(0, "healthy-failed ill", &[0]);
        // The only healthy one is on a node that is down.
        check(0, "healthy-down ill", &[1, 0]);
        check(0, "healthy-down ill-failed ill", &[2, 0, 1]);
    }

    #[test]
    fn a_fallback_gets_the_clients_that_the_others_refuse() {
        check(0, "fallback healthy ill", &[1, 0]);
        check(0, "healthy-failed fallback", &[1, 0]);
        check(0, "ill healthy-down fallback", &[2, 1]);
    }

    fn backend(number: u8) -> Backend {
        Backend {
            container: ShortId([number; 8]),
            port: 80,
            is_healthy: true,
            is_fallback: false,
            is_relayed: false,
            is_public: false,
        }
    }

    #[test]
    fn backends_that_are_down_do_not_skew_the_rotation() {
        let mut round_robin = RoundRobin::default();
        round_robin.set((1..=4).map(|number| (backend(number), number)));
        let now = crate::runtime::instant();
        let chosen = [(); 4].map(|()| round_robin.next(now, |number| *number > 2)[0]);
        assert_eq!(chosen, [3, 4, 3, 4]);
    }

    #[test]
    fn ejection_is_temporary() {
        let set = |round_robin: &mut RoundRobin<u8>, all: &[u8]| {
            round_robin.set(all.iter().map(|number| (backend(*number), *number)));
        };
        let now = crate::runtime::instant();
        let mut round_robin = RoundRobin::default();
        assert!(round_robin.next(now, |_| true).is_empty());
        set(&mut round_robin, &[1, 2]);
        round_robin.eject(backend(1), now);
        assert_eq!(round_robin.next(now, |_| true), [2, 1]);
        // An ejection survives changes to other backends, and then expires.
        set(&mut round_robin, &[1, 2, 3]);
        round_robin.next = 0;
        assert_eq!(round_robin.next(now, |_| true), [2, 3, 1]);
        assert_eq!(round_robin.next(now + EJECTION_TIME, |_| true), [3, 1, 2]);
        round_robin.eject(backend(1), now);
        round_robin.mark_reachable(backend(1));
        assert_eq!(round_robin.next(now, |_| true), [1, 2, 3]);
        assert_eq!(round_robin.next(now, |number| *number != 2), [3, 1, 2]);
    }
}
