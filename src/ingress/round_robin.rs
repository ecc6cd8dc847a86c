//! The order in which the containers behind one port are tried.
//!
//! Healthy containers take turns. While none is healthy, all running ones do: as on an engine, a container answers before
//! its first health check has passed. A container that refused or did not answer is set aside for a while, and so are
//! those on nodes that are down. They are tried only after all others.
//!
//! **Invariant**: a container that may serve is never left out, only moved back.

use std::time::{Duration, Instant};

use crate::port_table::Backend;

/// Time for which a failed container is set aside.
const EJECTED: Duration = Duration::from_secs(5);

/// The containers behind one port. `T` is the way to reach one.
#[derive(Debug)]
pub(super) struct Turns<T> {
    all: Vec<Member<T>>,
    next: usize,
}

#[derive(Debug)]
struct Member<T> {
    backend: Backend,
    way: T,
    /// The time until which it is set aside, if it has failed.
    out: Option<Instant>,
}

/// The facts that decide whether a container is tried, and when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Condition {
    /// True if its node is up.
    is_up: bool,
    /// True if its health check has passed, or it has none.
    is_healthy: bool,
    /// True if a connection to it has just failed.
    has_failed: bool,
}

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            next: 0,
        }
    }
}

impl<T: Clone> Turns<T> {
    /// Replaces the containers behind the port. A failed one stays set aside if it was there before.
    pub(super) fn set(&mut self, backends: impl IntoIterator<Item = (Backend, T)>) {
        let before = std::mem::take(&mut self.all);
        let out = |backend: &Backend| {
            let mut before = before.iter();
            before
                .find(|old| old.backend.container == backend.container)?
                .out
        };
        let members = backends.into_iter().map(|(backend, way)| Member {
            out: out(&backend),
            backend,
            way,
        });
        self.all = members.collect();
    }

    /// Returns the containers in the order in which the next client tries them.
    pub(super) fn next(&mut self, now: Instant, is_up: impl Fn(&T) -> bool) -> Vec<T> {
        let Some(first) = self.next.checked_rem(self.all.len()) else {
            return Vec::new();
        };
        self.next = first + 1;
        let all = self.all.iter().map(|member| Condition {
            is_up: is_up(&member.way),
            is_healthy: member.backend.is_healthy,
            has_failed: member.out.is_some_and(|until| until > now),
        });
        let order = order(first, &all.collect::<Vec<_>>()).into_iter();
        order.map(|at| self.all[at].way.clone()).collect()
    }

    /// Returns the next container with which nothing is wrong. Unlike [`Self::next`], it does not look at the others.
    pub(super) fn first(&mut self, now: Instant, is_up: impl Fn(&T) -> bool) -> Option<T> {
        let from = self.next.checked_rem(self.all.len())?;
        let is_good = |one: &Member<T>| {
            one.backend.is_healthy && one.out.is_none_or(|until| until <= now) && is_up(&one.way)
        };
        let at = (from..self.all.len())
            .chain(0..from)
            .find(|at| is_good(&self.all[*at]))?;
        self.next = at + 1;
        Some(self.all[at].way.clone())
    }

    /// The ways to all containers.
    pub(super) fn ways(&self) -> impl Iterator<Item = &T> {
        self.all.iter().map(|member| &member.way)
    }

    /// Sets a failed container aside for a while.
    pub(super) fn eject(&mut self, backend: Backend, now: Instant) {
        self.note(backend, Some(now + EJECTED));
    }

    /// Notes that a container answers again.
    pub(super) fn answers(&mut self, backend: Backend) {
        self.note(backend, None);
    }

    fn note(&mut self, backend: Backend, out: Option<Instant>) {
        let mut all = self.all.iter_mut();
        if let Some(member) = all.find(|one| one.backend.container == backend.container) {
            member.out = out;
        }
    }
}

/// Returns the indexes to try, in order, when the turn starts at `first`.
fn order(first: usize, all: &[Condition]) -> Vec<usize> {
    let some_healthy = all.iter().any(|one| one.is_up && one.is_healthy);
    let in_turn = (first..all.len()).chain(0..first);
    let (good, bad): (Vec<_>, Vec<_>) = in_turn
        .filter(|at| all[*at].is_healthy || !some_healthy)
        .partition(|at| all[*at].is_up && !all[*at].has_failed);
    good.into_iter().chain(bad).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::{ContainerId, NodeId};

    /// Each word is a container: `healthy` or `ill`, with `-down` or `-failed` if so.
    fn check(first: usize, all: &str, expected: &[usize]) {
        let read = |word: &str| Condition {
            is_up: !word.ends_with("-down"),
            is_healthy: word.starts_with("healthy"),
            has_failed: word.ends_with("-failed"),
        };
        let conditions: Vec<_> = all.split(' ').map(read).collect();
        assert_eq!(order(first, &conditions), expected, "{first} of {all}");
    }

    #[test]
    fn healthy_ones_take_turns_and_without_any_all_do() {
        check(0, "healthy healthy healthy", &[0, 1, 2]);
        check(2, "healthy healthy healthy", &[2, 0, 1]);
        check(0, "ill healthy ill", &[1]);
        check(0, "ill", &[0]);
        check(1, "ill ill", &[1, 0]);
    }

    #[test]
    fn what_failed_or_is_on_a_lost_node_is_tried_last() {
        check(0, "healthy-failed healthy-down healthy", &[2, 0, 1]);
        // Its connection failed, yet it is the only one known to be healthy.
        check(0, "healthy-failed ill", &[0]);
        // The only healthy one is on a node that is down.
        check(0, "healthy-down ill", &[1, 0]);
        check(0, "healthy-down ill-failed ill", &[2, 0, 1]);
    }

    #[test]
    fn what_failed_is_tried_last_for_a_while() {
        let backend = |number| Backend {
            container: ContainerId::from_bytes([number; 32]),
            node: NodeId::from_bytes([1; 16]),
            port: 80,
            is_healthy: true,
            is_task: false,
        };
        let set = |turns: &mut Turns<u8>, all: &[u8]| {
            turns.set(all.iter().map(|number| (backend(*number), *number)));
        };
        let now = flotilla_runtime::clock::instant();
        let mut turns = Turns::default();
        assert!(turns.next(now, |_| true).is_empty());
        set(&mut turns, &[1, 2]);
        turns.eject(backend(1), now);
        assert_eq!(turns.next(now, |_| true), [2, 1]);
        // A change of the others does not bring it back, but time does.
        set(&mut turns, &[1, 2, 3]);
        turns.next = 0;
        assert_eq!(turns.next(now, |_| true), [2, 3, 1]);
        assert_eq!(turns.next(now + EJECTED, |_| true), [2, 3, 1]);
        assert_eq!(turns.next(now + EJECTED, |_| true), [3, 1, 2]);
        turns.eject(backend(1), now);
        turns.answers(backend(1));
        assert_eq!(turns.next(now, |_| true), [1, 2, 3]);
        assert_eq!(turns.next(now, |number| *number != 2), [3, 1, 2]);
    }
}
