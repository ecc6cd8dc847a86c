//! Checks that a node's memory reservations are linearizable across all managers, like [names](super::names): every
//! granted request fitted, and no rejected one did.
//!
//! A container reserves its memory from creation to removal. The reservation is uncertain after a start, a stop or a
//! removal with an unknown outcome, and for a create that is in progress or has an unknown outcome. A violation is
//! reported only if no order explains the responses.

use std::collections::BTreeSet;

use super::{Action, Operation, Outcome};

/// Identifies the error message for insufficient memory.
const LACKS: &str = "lacks memory";

/// The operations linearized so far, identified by their start times.
type Explained = BTreeSet<u64>;

/// Reports a violation if the history of a node with this capacity is not linearizable.
pub fn check(history: &[Operation], capacity_gib: u64) -> Vec<String> {
    let node = Node::new(history, capacity_gib);
    let longest = node.longest_order();
    let stuck = node.candidates(&longest).map(|answer| {
        let Operation { begun, ended, outcome, .. } = answer;
        let held: u64 = node.holders(&longest).map(claim).sum();
        format!("no order explains the reservations: {held} GiB are held, and {} more are {outcome:?} ({begun} to {ended})", claim(answer))
    });
    stuck.collect()
}

/// The requests for one node's memory.
struct Node<'a> {
    history: &'a [Operation],
    capacity_gib: u64,
    /// The creates that succeeded or lacked capacity, and the removals of their containers.
    answers: Vec<&'a Operation>,
}

impl<'a> Node<'a> {
    fn new(history: &'a [Operation], capacity_gib: u64) -> Self {
        let creates = history.iter().filter(|one| claim(one) > 0);
        let removals = history
            .iter()
            .filter(|one| creates.clone().any(|create| removes(one, create)));
        let clear = creates
            .clone()
            .filter(|one| one.is_done() || lacks_room(one));
        let answers = clear.chain(removals).collect();
        Self {
            history,
            capacity_gib,
            answers,
        }
    }

    /// Returns the longest linearizable prefix.
    fn longest_order(&self) -> Explained {
        let (mut seen, mut open) = (BTreeSet::new(), vec![Explained::new()]);
        while let Some(explained) = open.pop() {
            if explained.len() == self.answers.len() {
                return explained;
            }
            if seen.insert(explained.clone()) {
                let next = self
                    .candidates(&explained)
                    .filter(|answer| self.may_follow(&explained, answer));
                open.extend(next.map(|answer| &explained | &Explained::from([answer.begun])));
            }
        }
        seen.into_iter()
            .max_by_key(Explained::len)
            .unwrap_or_default()
    }

    /// Returns the operations that may come next: those that began before any remaining one ended.
    fn candidates(&self, explained: &Explained) -> impl Iterator<Item = &'a Operation> {
        let open = self
            .answers
            .iter()
            .copied()
            .filter(|one| !explained.contains(&one.begun));
        let first_end = open.clone().map(|one| one.ended).min();
        open.filter(move |one| Some(one.begun) <= first_end)
    }

    /// Returns the creates whose containers exist after the prefix.
    fn holders(&self, explained: &Explained) -> impl Iterator<Item = &'a Operation> {
        let done = self
            .answers
            .iter()
            .copied()
            .filter(|one| explained.contains(&one.begun));
        let made = done.clone().filter(|one| one.made().is_some());
        made.filter(move |create| !done.clone().any(|other| removes(other, create)))
    }

    fn may_follow(&self, explained: &Explained, answer: &Operation) -> bool {
        let holders: Vec<_> = self.holders(explained).collect();
        if lacks_room(answer) {
            let may_hold = |one: &&Operation| holders.contains(one) || is_unclear(one, answer);
            let most: u64 = self.history.iter().filter(may_hold).map(claim).sum();
            return most + claim(answer) > self.capacity_gib;
        }
        let sure = holders
            .into_iter()
            .filter(|create| !self.may_have_ended(create, answer.ended));
        claim(answer) == 0 || sure.map(claim).sum::<u64>() + claim(answer) <= self.capacity_gib
    }

    /// Returns true if a container may have released its memory before `by` without an acknowledged removal.
    fn may_have_ended(&self, create: &Operation, by: u64) -> bool {
        let mut earlier = self.history.iter().filter(|one| one.begun < by);
        earlier.any(|one| match &one.action {
            Action::Start { container } | Action::Stop { container } => {
                create.made() == Some(container)
            }
            Action::Remove { container } => {
                create.made() == Some(container) && !one.is_done() && one.may_be_done()
            }
            _ => false,
        })
    }
}

fn claim(operation: &Operation) -> u64 {
    match &operation.action {
        Action::Create { with, .. } => with.memory_gib,
        _ => 0,
    }
}

fn lacks_room(create: &Operation) -> bool {
    matches!(&create.outcome, Outcome::Refused { message, .. } if message.contains(LACKS))
}

fn removes(removal: &Operation, create: &Operation) -> bool {
    removal.is_done()
        && matches!(&removal.action, Action::Remove { container } if create.made() == Some(container))
}

/// Returns true if a create, whatever its outcome, may have held a reservation when another one was rejected.
fn is_unclear(create: &Operation, refused: &Operation) -> bool {
    let until = create.ended.max(create.may_be_done_until());
    create.begun != refused.begun && create.begun < refused.ended && refused.begun < until
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::With;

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
                message: LACKS.to_owned(),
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
                with: With {
                    memory_gib: number(3),
                    ..With::default()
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
    fn is_right(history: &str) -> bool {
        let history: Vec<_> = history.split(',').map(operation).collect();
        check(&history, 10).is_empty()
    }

    #[test]
    fn room_is_given_once() {
        assert!(is_right("1-2 a 6, 3-4 b 4"));
        assert!(!is_right("1-4 a 6, 2-3 b 6"));
        assert!(is_right("1-2 a 6, 3-6 b 6, 4-5 a rm"));
        assert!(!is_right("1-2 a 6, 3-4 b 6, 5-6 a rm"));
        assert!(!is_right("1-2 a 6, 3-9 a rm, 4-7 b 6, 5-8 c 6"));
        assert!(is_right("1-2 a 6, 3-4 a start, 5-6 b 6"));
    }

    #[test]
    fn only_what_does_not_fit_is_refused() {
        assert!(is_right("1-2 a 6, 3-4 b 6!"));
        assert!(!is_right("1-2 a 6, 3-4 b 4!"));
        assert!(!is_right("1-2 a 6, 3-4 a rm, 5-6 b 6!"));
        assert!(is_right("1-2 a 6, 3-9 a rm, 4-5 b 5!, 6-7 c 5"));
        // Each response is possible, but the removal cannot be both before and after them.
        assert!(!is_right("1-2 a 6, 3-9 a rm, 4-5 b 5, 6-7 c 5!"));
    }

    #[test]
    fn what_was_not_answered_may_hold_room_or_not() {
        assert!(is_right("1-2 a 6?, 3-4 b 6!, 5-6 c 6"));
        assert!(is_right("1-2 a 6, 3-4 a rm?, 5-6 b 6!, 7-8 c 6"));
        assert!(!is_right("1-2 b 6!, 3-4 a 6?"));
    }
}
