//! Checks that operations on container names are linearizable across all managers, using Wing and Gong's search.
//!
//! Each name is checked separately, by searching for an order of its responses that is consistent with their contents
//! and with real time. A request with an unknown outcome may take effect at any later time, or never. A violation is
//! reported only if no such order exists.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Operation, Outcome, short};

/// A placeholder for all containers whose IDs no client received.
const UNTOLD: &str = "";
/// Identifies the error message of a name conflict.
const IN_USE: &str = "is already in use by";

/// The fact that a response establishes about a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Says<'a> {
    /// This container acquired the name.
    Given(&'a str),
    /// This container released the name.
    Left(&'a str),
    /// The name is in use.
    Taken,
    /// The name is free.
    Free,
    /// This container holds the name.
    Found(&'a str),
    /// This container holds the name, or held it earlier.
    FoundLate(&'a str),
}

/// A response about one name.
#[derive(Debug, Clone, Copy)]
struct Answer<'a> {
    begun: u64,
    ended: u64,
    says: Says<'a>,
}

/// The history of one name.
#[derive(Debug)]
struct Name<'a> {
    answers: Vec<Answer<'a>>,
    /// The time of the first create with this name. If a create is retried, lookups may return the container of an
    /// earlier attempt until it is removed.
    tried: u64,
    /// The containers that may have acquired the name without a response, each with the earliest time.
    may_get: BTreeMap<&'a str, u64>,
    /// The containers that may have released the name without a response, each with the earliest time.
    may_lose: BTreeMap<&'a str, u64>,
    /// The renamed containers whose IDs no create has returned.
    untold: BTreeSet<&'a str>,
}

impl Default for Name<'_> {
    fn default() -> Self {
        Self {
            answers: Vec::new(),
            tried: u64::MAX,
            may_get: BTreeMap::new(),
            may_lose: BTreeMap::new(),
            untold: BTreeSet::new(),
        }
    }
}

/// Reports the names whose history is not linearizable.
pub fn check(history: &[Operation]) -> Vec<String> {
    let names = gathered(history);
    let wrong = names.iter().filter_map(|(name, known)| {
        let stuck = known.contradiction()?;
        Some(format!("no order explains who had {name}: {stuck}"))
    });
    wrong.collect()
}

/// Groups the history by name.
fn gathered(history: &[Operation]) -> BTreeMap<&str, Name<'_>> {
    let mut names = BTreeMap::<&str, Name<'_>>::new();
    let had = had_by_each(history);
    let had_by = |id: &str| had.get(id).into_iter().flatten().copied();
    for operation in history {
        if let Some((name, says)) = said(operation)
            && !(says == Says::Taken && is_reserved_meanwhile(history, &had, operation, name))
            && !is_held_by_an_attempt(history, operation, name)
        {
            names.entry(name).or_default().hear(operation, says);
        }
        match &operation.action {
            Action::Create {
                name, auto_remove, ..
            } => {
                if let Some(name) = name {
                    names.entry(name).or_default().after_create(operation);
                }
                if let Some(id) = operation.made()
                    && *auto_remove
                {
                    for name in had_by(id) {
                        let known = names.entry(name).or_default();
                        known.may_lose(id, operation.begun);
                    }
                }
            }
            Action::Remove { container } => {
                for name in had_by(container) {
                    let known = names.entry(name).or_default();
                    known.after_remove(operation, container);
                }
            }
            Action::Rename {
                container,
                new_name,
            } => {
                for name in had_by(container) {
                    let known = names.entry(name).or_default();
                    known.after_rename(operation, container, name == new_name);
                    if is_untold(history, container) {
                        known.untold.insert(container);
                        known.may_lose(container, operation.begun);
                    }
                }
            }
            _ => {}
        }
    }
    names
}

/// Returns true if a conflict names an unacknowledged container, and a create had requested the name by then. An engine
/// created that container after the create was retried on another node. It holds the name until it is removed, or
/// permanently if a client starts it.
fn is_held_by_an_attempt(history: &[Operation], refused: &Operation, name: &str) -> bool {
    let has_tried = |other: &Operation| {
        matches!(&other.action, Action::Create { name: Some(its), .. } if its == name)
            && other.begun < refused.ended
    };
    holder(refused, name).is_some_and(|id| is_untold(history, id)) && history.iter().any(has_tried)
}

/// Returns the container that a conflict message names as the holder.
fn holder<'a>(refused: &'a Operation, name: &str) -> Option<&'a str> {
    let Outcome::Refused { message, .. } = &refused.outcome else {
        return None;
    };
    let (_, holder) = message.split_once(&format!("\"/{name}\" {IN_USE}"))?;
    holder.split('"').nth(1)
}

/// Returns true if no create returned this container's ID. A container that is created late is removed, whether its
/// create failed or was retried elsewhere. A client that lists it may rename it while the removal is in flight.
fn is_untold(history: &[Operation], container: &str) -> bool {
    history.iter().all(|other| other.made() != Some(container))
}

/// Returns the names that each container may have had.
fn had_by_each(history: &[Operation]) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut had = BTreeMap::<&str, BTreeSet<&str>>::new();
    for operation in history.iter().filter(|one| one.may_be_done()) {
        let (id, name) = match &operation.action {
            Action::Create {
                name: Some(name), ..
            } => (operation.made(), name),
            Action::Rename {
                container,
                new_name,
            } => (Some(container.as_str()), new_name),
            _ => continue,
        };
        if let Some(id) = id {
            had.entry(id).or_default().insert(name);
        }
    }
    had
}

/// Returns the name in a request, and the fact that the response establishes about it.
fn said(operation: &Operation) -> Option<(&str, Says<'_>)> {
    let is_in_use =
        matches!(&operation.outcome, Outcome::Refused { message, .. } if message.contains(IN_USE));
    match (&operation.action, &operation.outcome) {
        (
            Action::Create {
                name: Some(name), ..
            },
            _,
        ) if is_in_use => Some((name, Says::Taken)),
        (
            Action::Create {
                name: Some(name), ..
            },
            _,
        ) => Some((name, Says::Given(operation.made()?))),
        (Action::Rename { new_name, .. }, _) if is_in_use => Some((new_name, Says::Taken)),
        (
            Action::Rename {
                container,
                new_name,
            },
            Outcome::Done { .. },
        ) => Some((new_name, Says::Given(container))),
        (Action::LookUp { name, may_be_late }, Outcome::Done { made: Some(id) }) => {
            let says = match may_be_late {
                true => Says::FoundLate(id),
                false => Says::Found(id),
            };
            Some((name, says))
        }
        (Action::LookUp { name, .. }, Outcome::Refused { status: 404, .. }) => {
            Some((name, Says::Free))
        }
        _ => None,
    }
}

/// Returns true if a concurrent request was acquiring or releasing the name. The name was then reserved, even if
/// lookups found no container.
fn is_reserved_meanwhile(
    history: &[Operation],
    had: &BTreeMap<&str, BTreeSet<&str>>,
    refused: &Operation,
    name: &str,
) -> bool {
    history.iter().any(|other| {
        let had_it = |id: &str| had.get(id).is_some_and(|names| names.contains(name));
        let is_losing = match &other.action {
            Action::Rename { container, .. } => had_it(container),
            Action::Remove { container } => other.is_done() && had_it(container),
            _ => false,
        };
        let wanted = match &other.action {
            Action::Create { name, .. } => name.as_deref(),
            Action::Rename { new_name, .. } => Some(new_name.as_str()),
            _ => None,
        };
        let is_meanwhile = other.begun < refused.ended && refused.begun < other.ended;
        let is_refused = said(other).is_some_and(|(_, says)| says == Says::Taken);
        (wanted == Some(name) || is_losing) && is_meanwhile && !is_refused
    })
}

impl<'a> Name<'a> {
    fn hear(&mut self, operation: &Operation, says: Says<'a>) {
        self.answers.push(Answer {
            begun: operation.begun,
            ended: operation.ended,
            says,
        });
    }

    /// Records a create. If its outcome is unknown, an unacknowledged container may hold the name.
    fn after_create(&mut self, create: &Operation) {
        self.tried = self.tried.min(create.begun);
        if create.made().is_none() && create.may_be_done() {
            self.may_get(UNTOLD, create.begun);
            self.may_lose(UNTOLD, create.begun);
        }
    }

    fn after_remove(&mut self, removal: &Operation, container: &'a str) {
        if removal.is_done() {
            self.hear(removal, Says::Left(container));
        } else if removal.may_be_done() {
            self.may_lose(container, removal.begun);
        }
    }

    fn after_rename(&mut self, rename: &Operation, container: &'a str, is_new_name: bool) {
        if !rename.is_done() && rename.may_be_done() {
            // The rename may also be reverted, if another container acquired the name meanwhile.
            self.may_get(container, rename.begun);
            self.may_lose(container, rename.begun);
        } else if rename.is_done() && !is_new_name {
            self.hear(rename, Says::Left(container));
        }
    }

    fn may_get(&mut self, container: &'a str, since: u64) {
        let known = self.may_get.entry(container).or_insert(since);
        *known = since.min(*known);
    }

    fn may_lose(&mut self, container: &'a str, since: u64) {
        let known = self.may_lose.entry(container).or_insert(since);
        *known = since.min(*known);
    }

    /// Searches for a linearization. If there is none, describes where the longest valid prefix ends.
    fn contradiction(&self) -> Option<String> {
        let none = vec![false; self.answers.len()];
        let mut longest = (0, none.clone(), None);
        let mut seen = BTreeSet::new();
        let mut open = vec![(none, None)];
        while let Some((explained, holder)) = open.pop() {
            if !seen.insert((explained.clone(), holder)) {
                continue;
            }
            let count = explained
                .iter()
                .filter(|is_explained| **is_explained)
                .count();
            if count == self.answers.len() {
                return None;
            }
            for (index, answer) in self.candidates(&explained) {
                let mut explained = explained.clone();
                explained[index] = true;
                let after = self.after(holder, answer, &explained).into_iter();
                open.extend(after.map(|holder| (explained.clone(), holder)));
            }
            if count >= longest.0 {
                longest = (count, explained, holder);
            }
        }
        let (count, explained, holder) = longest;
        let next = self.candidates(&explained);
        let next: Vec<_> = next.map(|(_, answer)| answer.in_words()).collect();
        let holder = holder.map_or("nobody", short);
        let all: Vec<_> = self.answers.iter().map(Answer::in_words).collect();
        Some(format!(
            "after {count} answers {holder} has it, and then {}, of: {}",
            next.join(" or "),
            all.join(", ")
        ))
    }

    /// Returns the responses that may come next: those whose requests began before any remaining one ended.
    fn candidates(&self, explained: &[bool]) -> impl Iterator<Item = (usize, &Answer<'a>)> {
        let open = self.answers.iter().enumerate();
        let open: Vec<_> = open.filter(|(index, _)| !explained[*index]).collect();
        let first_end = open.iter().map(|(_, answer)| answer.ended).min();
        let is_next = move |answer: &Answer<'_>| first_end.is_some_and(|end| answer.begun <= end);
        open.into_iter().filter(move |(_, answer)| is_next(answer))
    }

    /// Returns the possible holders after a response, given the previous `holder`. Empty if the two conflict.
    fn after(
        &self,
        holder: Option<&'a str>,
        answer: &Answer<'a>,
        explained: &[bool],
    ) -> Vec<Option<&'a str>> {
        let holders = self.holders(holder, answer.ended, explained).into_iter();
        let after = holders.filter_map(|holder| match answer.says {
            Says::Given(id) => (holder.is_none() || holder == Some(id)).then_some(Some(id)),
            Says::Left(id) => Some(holder.filter(|holder| *holder != id)),
            Says::Taken => holder.map(Some),
            // An unacknowledged container may exist only as a reservation.
            Says::Free => holder.is_none_or(|id| id == UNTOLD).then_some(holder),
            Says::Found(id) | Says::FoundLate(id) if self.is_of_an_attempt(id, answer.ended) => {
                Some(holder)
            }
            Says::Found(id) => (holder == Some(id)).then_some(holder),
            Says::FoundLate(id) => self.had_it(id, answer.ended, explained).then_some(holder),
        });
        let after: BTreeSet<_> = after.collect();
        after.into_iter().collect()
    }

    /// Returns the possible holders at time `by`, allowing for requests with unknown outcomes.
    fn holders(
        &self,
        holder: Option<&'a str>,
        by: u64,
        explained: &[bool],
    ) -> BTreeSet<Option<&'a str>> {
        let mut holders = BTreeSet::from([holder]);
        let may_lose = |id| self.may_lose.get(id).is_some_and(|since| *since < by);
        if holder.is_none_or(may_lose) {
            let may_get = self.may_get.iter().filter(|(_, since)| **since < by);
            holders.extend(may_get.map(|(id, _)| Some(*id)));
            holders.insert(None);
        }
        if holder.is_none() {
            let lost = self.may_lose.iter().filter(|(_, since)| **since < by);
            let back = lost.filter(|(id, _)| self.may_be_back(id, explained));
            holders.extend(back.map(|(id, _)| Some(*id)));
        }
        holders
    }

    /// Returns true if a container that released the name without a response may appear to hold it again. A crashed
    /// manager loses its uncommitted observations, and its successor assumes that the container exists while the node
    /// is down. Once another container has acquired the name, the removal is committed.
    fn may_be_back(&self, id: &str, explained: &[bool]) -> bool {
        let explained = || self.answers.iter().zip(explained).filter(|(_, is)| **is);
        let gets = |answer: &Answer<'_>| answer.says == Says::Given(id);
        let given = explained().find(|(answer, _)| gets(answer));
        given.is_some_and(|(given, _)| {
            let is_next = |answer: &Answer<'_>| {
                matches!(answer.says, Says::Given(other) if other != id)
                    && answer.begun > given.ended
            };
            !explained().any(|(answer, _)| is_next(answer))
        })
    }

    /// Returns true if the container is unacknowledged and may stem from a create attempt before `by`.
    fn is_of_an_attempt(&self, id: &str, by: u64) -> bool {
        // A client may rename it later, and back to this name.
        let is_later = |answer: &Answer<'_>| self.untold.contains(id) && answer.begun > by;
        let mut answers = self.answers.iter().filter(|answer| !is_later(answer));
        self.tried < by && !answers.any(|answer| answer.says == Says::Given(id))
    }

    /// Returns true if the container may have held the name within the linearized prefix.
    fn had_it(&self, id: &str, by: u64, explained: &[bool]) -> bool {
        let mut before = self.answers.iter().zip(explained);
        let was_given = before.any(|(answer, before)| *before && answer.says == Says::Given(id));
        was_given || self.may_get.get(id).is_some_and(|since| *since < by)
    }
}

impl Answer<'_> {
    fn in_words(&self) -> String {
        let says = match self.says {
            Says::Given(id) => format!("{} gets it", short(id)),
            Says::Left(id) => format!("{} leaves it", short(id)),
            Says::Taken => "somebody has it".to_owned(),
            Says::Free => "nobody has it".to_owned(),
            Says::Found(id) | Says::FoundLate(id) => format!("{} has it", short(id)),
        };
        format!("{says} ({} to {})", self.begun, self.ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::With;

    /// Parses `1-4 web=a`: from time 1 to 4, a client creates `web` and receives the ID `a`. `rm a` removes, `a>db`
    /// renames, `web:a` is a lookup at the only manager and `web~a` at one of several; `web:-` finds nothing. Suffixes:
    /// `?` no response, `!` name conflict, `*` auto-remove. `! by a` names the holder of `web`.
    fn operation(text: &str) -> Operation {
        let (times, what) = text.trim().split_once(' ').expect("times");
        let (what, holder) = match what.split_once(" by ") {
            Some((what, id)) => (what, format!("\"{id}\"")),
            None => (what, "that is being created".to_owned()),
        };
        let (begun, ended) = times.split_once('-').expect("two times");
        let id = |id: &str| id.to_owned();
        let bare = what.trim_end_matches(['?', '!', '*']);
        let mut made = None;
        let action = if let Some(container) = bare.strip_prefix("rm ") {
            let container = id(container);
            Action::Remove { container }
        } else if let Some((container, new_name)) = bare.split_once('>') {
            let (container, new_name) = (id(container), id(new_name));
            Action::Rename {
                container,
                new_name,
            }
        } else if let Some((name, new)) = bare.split_once('=') {
            made = Some(id(new));
            Action::Create {
                name: Some(id(name)),
                auto_remove: what.ends_with('*'),
                with: With::default(),
            }
        } else {
            let (name, found) = bare.split_once([':', '~']).expect("a look-up");
            made = (found != "-").then(|| id(found));
            Action::LookUp {
                name: id(name),
                may_be_late: bare.contains('~'),
            }
        };
        let refused = |status, message: &str| Outcome::Refused {
            status,
            message: message.to_owned(),
        };
        let outcome = match what.as_bytes().last() {
            Some(b'?') => Outcome::Unknown,
            Some(b'!') => refused(409, &format!("\"/web\" {IN_USE} container {holder}")),
            Some(b'-') => refused(404, "No such container"),
            _ => Outcome::Done { made },
        };
        Operation {
            begun: begun.parse().expect("a time"),
            ended: ended.parse().expect("a time"),
            action,
            outcome,
        }
    }

    fn verdict(history: &str) -> String {
        let history: Vec<_> = history.split(',').map(operation).collect();
        check(&history).join("; ")
    }

    #[track_caller]
    fn right(history: &str) {
        assert_eq!(verdict(history), "", "{history}");
    }

    #[track_caller]
    fn wrong(history: &str) {
        assert_ne!(verdict(history), "", "{history}");
    }

    #[test]
    fn a_name_is_given_to_one_after_the_other() {
        right("1-2 web=a, 3-4 rm a, 5-6 web=b");
        wrong("1-2 web=a, 3-4 web=b");
        // Concurrent requests may take effect in any order.
        right("1-4 web=b, 2-3 rm a, 0-1 web=a");
        right("1-2 web=a, 3-6 web=b, 4-5 rm a");
        wrong("1-2 web=a, 3-6 web=b, 7-8 rm a");
        wrong("1-9 web=a, 2-8 web=b");
        right("1-2 web=a*, 3-4 web=b");
    }

    #[test]
    fn what_was_only_observed_may_be_forgotten() {
        right("1-2 web=a*, 3-4 web:-, 5-6 web:a, 7-8 web=b!, 9-10 web:-");
        right("1-2 web=a, 3-4 rm a?, 5-6 web:-, 7-8 web:a");
        wrong("1-2 web=a*, 3-4 web=b, 5-6 rm b, 7-8 web:a");
        wrong("1-2 web=a, 3-4 rm a, 5-6 web:-, 7-8 web:a");
    }

    #[test]
    fn a_rename_takes_one_name_and_leaves_the_other() {
        right("1-2 web=a, 3-4 a>db, 5-6 web=b, 7-8 b>db!");
        wrong("1-2 web=a, 3-4 a>db, 5-6 db=b");
        wrong("1-2 web=a, 3-4 a>db, 5-6 web=b!");
        right("1-2 web=a, 3-4 a>db, 5-6 rm a, 7-8 db=b, 9-10 web=c");
        right("1-2 web=a, 3-8 a>db, 5-6 web=b!, 7-9 a>web, 10-11 web~a, 12-13 rm a, 14-15 web=c");
    }

    #[test]
    fn a_name_is_refused_only_if_somebody_has_it() {
        right("1-2 web=a, 3-4 web=b!");
        wrong("3-4 web=b!");
        wrong("1-2 web=a, 3-4 rm a, 5-6 web=b!");
        right("1-2 web=a, 3-6 rm a, 4-5 web=b!");
        // During a create, the name is reserved but lookups do not find it yet.
        right("1-9 web=a, 2-3 web=b!, 4-5 web:-, 10-11 web:a");
        // It stays reserved until a rename has ended, while look-ups no longer find it.
        right("1-2 web=a, 3-9 a>db, 4-5 web:-, 6-7 web=b!");
        // The same goes for a removal.
        right("1-2 web=a, 3-9 rm a, 4-5 web:-, 6-7 web=b!");
        wrong("1-2 db=a, 3-9 rm a, 4-5 web:-, 6-7 web=b!");
        // An attempt that was repeated elsewhere may have left a container.
        right("1-2 web=a, 3-4 rm a, 5-6 web=b! by c");
        wrong("1-2 web=a, 3-4 rm a, 5-6 web=b! by a");
        wrong("1-2 db=a, 3-4 a>web! by c");
    }

    #[test]
    fn what_was_not_answered_may_be_done_later_or_never() {
        right("1-2 web=a?, 3-4 web=b");
        right("1-2 web=a?, 3-4 web=b!");
        right("1-2 web=a?, 3-4 web:-, 5-6 web:a");
        right("1-2 web=a, 3-4 rm a?, 5-6 web=b!, 7-8 web=b");
        wrong("1-2 web=a, 3-4 web=b, 5-6 rm a?");
        right("1-2 web=a, 3-4 a>db?, 5-6 db=b!, 7-8 web=c");
        right("1-2 web=a, 3-4 a>db?, 5-6 db=b, 7-8 web=c!");
    }

    #[test]
    fn a_look_up_finds_who_has_the_name() {
        right("1-2 web=a, 3-4 web:a, 5-6 rm a, 7-8 web:-");
        wrong("1-2 web=a, 3-4 web:-");
        wrong("1-2 web=a, 3-4 rm a, 5-6 web:a");
        wrong("1-2 web=a, 3-4 a>db, 5-6 db:b");
        // The container of an abandoned attempt is visible until it is removed.
        right("1-4 web=a, 2-3 web:b");
        right("1-2 web=a?, 3-4 web:a, 5-6 a>db, 7-8 a>web, 9-10 web:a");
        wrong("1-2 db=a, 3-4 web=b?, 5-6 web:a, 7-8 a>web");
        wrong("1-2 web=a, 3-4 rm a, 5-6 web=b, 7-8 web:a");
        // A follower may show a removed container, but never shows one early or misses an existing one.
        right("1-2 web=a, 3-4 rm a, 5-6 web~a");
        wrong("1-2 web~a, 3-4 web=a");
        wrong("1-2 web=a, 3-4 web~-");
        wrong("1-2 web=a, 3-4 a>db, 5-6 db~b");
    }
}
