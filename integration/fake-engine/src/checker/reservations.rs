//! Checks that a node's memory reservations are linearizable across all managers, like [names](super::names): every
//! granted request fitted, and no rejected one did.
//!
//! A container reserves its memory from creation to removal. The reservation is uncertain after a start, a stop or a
//! removal with an unknown outcome, and for a create that is in progress or has an unknown outcome. A violation is
//! reported only if no order explains the responses.

use std::collections::BTreeSet;

use super::{Action, Operation, Outcome};

/// Identifies the error message for insufficient memory.
const LACKS_MEMORY: &str = "lacks memory";

/// The operations linearized so far, identified by their start times.
type Prefix = BTreeSet<u64>;

/// Reports a violation if the history of a node with this capacity is not linearizable.
pub fn check(history: &[Operation], capacity_gib: u64) -> Vec<String> {
    let node = Node::new(history, capacity_gib);
    let longest = node.longest_order();
    let stuck = node.candidates(&longest).map(|operation| {
        let Operation { begun, ended, outcome, .. } = operation;
        let held: u64 = node.holders(&longest).map(requested_gib).sum();
        format!("the reservations are not linearizable: {held} GiB are held, and {} more are {outcome:?} ({begun} to {ended})", requested_gib(operation))
    });
    stuck.collect()
}

/// The requests for one node's memory.
struct Node<'a> {
    history: &'a [Operation],
    capacity_gib: u64,
    /// The creates that succeeded or lacked capacity, and the removals of their containers.
    operations: Vec<&'a Operation>,
}

impl<'a> Node<'a> {
    fn new(history: &'a [Operation], capacity_gib: u64) -> Self {
        let creates = history.iter().filter(|one| requested_gib(one) > 0);
        let removals = history
            .iter()
            .filter(|one| creates.clone().any(|create| removes(one, create)));
        let clear = creates
            .clone()
            .filter(|one| one.is_done() || lacks_capacity(one));
        let operations = clear.chain(removals).collect();
        Self {
            history,
            capacity_gib,
            operations,
        }
    }

    /// Returns the longest linearizable prefix.
    fn longest_order(&self) -> Prefix {
        let mut seen = BTreeSet::new();
        let mut open = vec![Prefix::new()];
        while let Some(prefix) = open.pop() {
            if prefix.len() == self.operations.len() {
                return prefix;
            }
            if seen.insert(prefix.clone()) {
                let next = self
                    .candidates(&prefix)
                    .filter(|operation| self.may_follow(&prefix, operation));
                open.extend(next.map(|operation| &prefix | &Prefix::from([operation.begun])));
            }
        }
        seen.into_iter().max_by_key(Prefix::len).unwrap_or_default()
    }

    /// Returns the operations that may come next: those that began before any remaining one ended.
    fn candidates(&self, prefix: &Prefix) -> impl Iterator<Item = &'a Operation> {
        let open = self
            .operations
            .iter()
            .copied()
            .filter(|one| !prefix.contains(&one.begun));
        let first_end = open.clone().map(|one| one.ended).min();
        open.filter(move |one| Some(one.begun) <= first_end)
    }

    /// Returns the creates whose containers exist after the prefix.
    fn holders(&self, prefix: &Prefix) -> impl Iterator<Item = &'a Operation> {
        let done = self
            .operations
            .iter()
            .copied()
            .filter(|one| prefix.contains(&one.begun));
        let created = done.clone().filter(|one| one.created_id().is_some());
        created.filter(move |create| !done.clone().any(|other| removes(other, create)))
    }

    fn may_follow(&self, prefix: &Prefix, operation: &Operation) -> bool {
        let holders: Vec<_> = self.holders(prefix).collect();
        if lacks_capacity(operation) {
            let may_hold = |one: &&Operation| holders.contains(one) || is_unclear(one, operation);
            let most: u64 = self
                .history
                .iter()
                .filter(may_hold)
                .map(requested_gib)
                .sum();
            return most + requested_gib(operation) > self.capacity_gib;
        }
        let sure = holders
            .into_iter()
            .filter(|create| !self.may_have_ended(create, operation.ended));
        requested_gib(operation) == 0
            || sure.map(requested_gib).sum::<u64>() + requested_gib(operation) <= self.capacity_gib
    }

    /// Returns true if a container may have released its memory before `by` without an acknowledged removal.
    fn may_have_ended(&self, create: &Operation, by: u64) -> bool {
        let mut earlier = self.history.iter().filter(|one| one.begun < by);
        earlier.any(|one| match &one.action {
            Action::Start { container } | Action::Stop { container } => {
                create.created_id() == Some(container)
            }
            Action::Remove { container } => {
                create.created_id() == Some(container) && !one.is_done() && one.may_take_effect()
            }
            _ => false,
        })
    }
}

fn requested_gib(operation: &Operation) -> u64 {
    match &operation.action {
        Action::Create { with, .. } => with.memory_gib,
        _ => 0,
    }
}

fn lacks_capacity(create: &Operation) -> bool {
    matches!(&create.outcome, Outcome::Refused { message, .. } if message.contains(LACKS_MEMORY))
}

fn removes(removal: &Operation, create: &Operation) -> bool {
    removal.is_done()
        && matches!(&removal.action, Action::Remove { container } if create.created_id() == Some(container))
}

/// Returns true if a create, whatever its outcome, may have held a reservation when another one was rejected.
fn is_unclear(create: &Operation, refused: &Operation) -> bool {
    let until = create.ended.max(create.may_take_effect_until());
    create.begun != refused.begun && create.begun < refused.ended && refused.begun < until
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::CreateOptions;

    /// Parses `1-4 a 6`: from time 1 to 4, a client creates `a` with 6 GiB. Other requests are `a rm` and `a start`.
    /// Suffixes: `?` no response, `!` insufficient memory.
    fn operation(text: &str) -> Operation {
        let words: Vec<_> = text.trim().split(['-', ' ', '?', '!']).collect();
        let number = |index: usize| words[index].parse().expect("a number");
        let container = words[2].to_owned();
        let outcome = match text.chars().last() {
            Some('?') => Outcome::Unknown,
            Some('!') => Outcome::Refused {
                status: 409,
                message: LACKS_MEMORY.to_owned(),
            },
            _ => Outcome::Done {
                made: Some(container.clone()),
            },
        };
        let action = match words[3] {
            "rm" => Action::Remove { container },
            "start" => Action::Start { container },
            _ => Action::Create {
                name: None,
                auto_remove: false,
                with: CreateOptions {
                    memory_gib: number(3),
                    ..CreateOptions::default()
                },
            },
        };
        Operation {
            begun: number(0),
            ended: number(1),
            action,
            outcome,
        }
    }

    /// Checks the history of a node with 10 GiB.
    fn is_linearizable(history: &str) -> bool {
        let history: Vec<_> = history.split(',').map(operation).collect();
        check(&history, 10).is_empty()
    }

    #[test]
    fn capacity_is_not_overcommitted() {
        assert!(is_linearizable("1-2 a 6, 3-4 b 4"));
        assert!(!is_linearizable("1-4 a 6, 2-3 b 6"));
        assert!(is_linearizable("1-2 a 6, 3-6 b 6, 4-5 a rm"));
        assert!(!is_linearizable("1-2 a 6, 3-4 b 6, 5-6 a rm"));
        assert!(!is_linearizable("1-2 a 6, 3-9 a rm, 4-7 b 6, 5-8 c 6"));
        assert!(is_linearizable("1-2 a 6, 3-4 a start, 5-6 b 6"));
    }

    #[test]
    fn request_that_fits_is_not_rejected() {
        assert!(is_linearizable("1-2 a 6, 3-4 b 6!"));
        assert!(!is_linearizable("1-2 a 6, 3-4 b 4!"));
        assert!(!is_linearizable("1-2 a 6, 3-4 a rm, 5-6 b 6!"));
        assert!(is_linearizable("1-2 a 6, 3-9 a rm, 4-5 b 5!, 6-7 c 5"));
        // Each response is possible, but the removal cannot be both before and after them.
        assert!(!is_linearizable("1-2 a 6, 3-9 a rm, 4-5 b 5, 6-7 c 5!"));
    }

    #[test]
    fn unknown_outcome_may_reserve_capacity() {
        assert!(is_linearizable("1-2 a 6?, 3-4 b 6!, 5-6 c 6"));
        assert!(is_linearizable("1-2 a 6, 3-4 a rm?, 5-6 b 6!, 7-8 c 6"));
        assert!(!is_linearizable("1-2 b 6!, 3-4 a 6?"));
    }
}
