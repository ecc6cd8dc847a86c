//! Checks that operations on container names are linearizable across all managers, using Wing and Gong's search.
//!
//! Each name is checked separately, by searching for an order of its responses that is consistent with their contents
//! and with real time. A request with an unknown outcome may take effect at any later time, or never. A violation is
//! reported only if no such order exists.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Operation, Outcome, short};

/// A placeholder for all containers whose IDs no client received.
const UNACKNOWLEDGED: &str = "";
/// Identifies the error message of a name conflict.
const IN_USE: &str = "is already in use by";

/// The fact that a response establishes about a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fact<'a> {
    /// This container acquired the name.
    Acquired(&'a str),
    /// This container released the name.
    Released(&'a str),
    /// The name is in use.
    Taken,
    /// The name is free.
    Free,
    /// This container holds the name.
    Found(&'a str),
    /// This container holds the name, or held it earlier.
    FoundStale(&'a str),
}

/// A response about one name.
#[derive(Debug, Clone, Copy)]
struct Response<'a> {
    begun: u64,
    ended: u64,
    fact: Fact<'a>,
}

/// The history of one name.
#[derive(Debug)]
struct NameHistory<'a> {
    responses: Vec<Response<'a>>,
    /// The time of the first create with this name. If a create is retried, lookups may return the container of an
    /// earlier attempt until it is removed.
    first_create: u64,
    /// The containers that may have acquired the name without a response, each with the earliest time.
    may_get: BTreeMap<&'a str, u64>,
    /// The containers that may have released the name without a response, each with the earliest time.
    may_lose: BTreeMap<&'a str, u64>,
    /// The renamed containers whose IDs no create has returned.
    unacknowledged: BTreeSet<&'a str>,
}

impl Default for NameHistory<'_> {
    fn default() -> Self {
        Self {
            responses: Vec::new(),
            first_create: u64::MAX,
            may_get: BTreeMap::new(),
            may_lose: BTreeMap::new(),
            unacknowledged: BTreeSet::new(),
        }
    }
}

/// Reports the names whose history is not linearizable.
pub fn check(history: &[Operation]) -> Vec<String> {
    let names = group_by_name(history);
    let violations = names.iter().filter_map(|(name, known)| {
        let stuck = known.contradiction()?;
        Some(format!(
            "the history of the name {name} is not linearizable: {stuck}"
        ))
    });
    violations.collect()
}

/// Groups the history by name.
fn group_by_name(history: &[Operation]) -> BTreeMap<&str, NameHistory<'_>> {
    let mut names = BTreeMap::<&str, NameHistory<'_>>::new();
    let had = names_by_container(history);
    let had_by = |id: &str| had.get(id).into_iter().flatten().copied();
    for operation in history {
        if let Some((name, fact)) = fact_of(operation)
            && !(fact == Fact::Taken && is_reserved_meanwhile(history, &had, operation, name))
            && !is_held_by_an_attempt(history, operation, name)
        {
            names.entry(name).or_default().record(operation, fact);
        }
        match &operation.action {
            Action::Create {
                name, auto_remove, ..
            } => {
                if let Some(name) = name {
                    names.entry(name).or_default().after_create(operation);
                }
                if let Some(id) = operation.created_id()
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
                    if is_unacknowledged(history, container) {
                        known.unacknowledged.insert(container);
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
    holder(refused, name).is_some_and(|id| is_unacknowledged(history, id))
        && history.iter().any(has_tried)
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
fn is_unacknowledged(history: &[Operation], container: &str) -> bool {
    history
        .iter()
        .all(|other| other.created_id() != Some(container))
}

/// Returns the names that each container may have had.
fn names_by_container(history: &[Operation]) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut had = BTreeMap::<&str, BTreeSet<&str>>::new();
    for operation in history.iter().filter(|one| one.may_take_effect()) {
        let (id, name) = match &operation.action {
            Action::Create {
                name: Some(name), ..
            } => (operation.created_id(), name),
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
fn fact_of(operation: &Operation) -> Option<(&str, Fact<'_>)> {
    let is_in_use =
        matches!(&operation.outcome, Outcome::Refused { message, .. } if message.contains(IN_USE));
    match (&operation.action, &operation.outcome) {
        (
            Action::Create {
                name: Some(name), ..
            },
            _,
        ) if is_in_use => Some((name, Fact::Taken)),
        (
            Action::Create {
                name: Some(name), ..
            },
            _,
        ) => Some((name, Fact::Acquired(operation.created_id()?))),
        (Action::Rename { new_name, .. }, _) if is_in_use => Some((new_name, Fact::Taken)),
        (
            Action::Rename {
                container,
                new_name,
            },
            Outcome::Done { .. },
        ) => Some((new_name, Fact::Acquired(container))),
        (Action::LookUp { name, may_be_stale }, Outcome::Done { made: Some(id) }) => {
            let fact = match may_be_stale {
                true => Fact::FoundStale(id),
                false => Fact::Found(id),
            };
            Some((name, fact))
        }
        (Action::LookUp { name, .. }, Outcome::Refused { status: 404, .. }) => {
            Some((name, Fact::Free))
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
        let is_refused = fact_of(other).is_some_and(|(_, fact)| fact == Fact::Taken);
        (wanted == Some(name) || is_losing) && is_meanwhile && !is_refused
    })
}

impl<'a> NameHistory<'a> {
    fn record(&mut self, operation: &Operation, fact: Fact<'a>) {
        self.responses.push(Response {
            begun: operation.begun,
            ended: operation.ended,
            fact,
        });
    }

    /// Records a create. If its outcome is unknown, an unacknowledged container may hold the name.
    fn after_create(&mut self, create: &Operation) {
        self.first_create = self.first_create.min(create.begun);
        if create.created_id().is_none() && create.may_take_effect() {
            self.may_get(UNACKNOWLEDGED, create.begun);
            self.may_lose(UNACKNOWLEDGED, create.begun);
        }
    }

    fn after_remove(&mut self, removal: &Operation, container: &'a str) {
        if removal.is_done() {
            self.record(removal, Fact::Released(container));
        } else if removal.may_take_effect() {
            self.may_lose(container, removal.begun);
        }
    }

    fn after_rename(&mut self, rename: &Operation, container: &'a str, is_new_name: bool) {
        if !rename.is_done() && rename.may_take_effect() {
            // The rename may also be reverted, if another container acquired the name meanwhile.
            self.may_get(container, rename.begun);
            self.may_lose(container, rename.begun);
        } else if rename.is_done() && !is_new_name {
            self.record(rename, Fact::Released(container));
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
        let none = vec![false; self.responses.len()];
        let mut longest = (0, none.clone(), None);
        let mut seen = BTreeSet::new();
        let mut open = vec![(none, None)];
        while let Some((linearized, holder)) = open.pop() {
            if !seen.insert((linearized.clone(), holder)) {
                continue;
            }
            let count = linearized
                .iter()
                .filter(|is_linearized| **is_linearized)
                .count();
            if count == self.responses.len() {
                return None;
            }
            for (index, response) in self.candidates(&linearized) {
                let mut linearized = linearized.clone();
                linearized[index] = true;
                let after = self.after(holder, response, &linearized).into_iter();
                open.extend(after.map(|holder| (linearized.clone(), holder)));
            }
            if count >= longest.0 {
                longest = (count, linearized, holder);
            }
        }
        let (count, linearized, holder) = longest;
        let next = self.candidates(&linearized);
        let next: Vec<_> = next.map(|(_, response)| response.summary()).collect();
        let holder = holder.map_or("nobody", short);
        let all: Vec<_> = self.responses.iter().map(Response::summary).collect();
        Some(format!(
            "after {count} responses {holder} has it, and then {}, of: {}",
            next.join(" or "),
            all.join(", ")
        ))
    }

    /// Returns the responses that may come next: those whose requests began before any remaining one ended.
    fn candidates(&self, linearized: &[bool]) -> impl Iterator<Item = (usize, &Response<'a>)> {
        let open = self.responses.iter().enumerate();
        let open: Vec<_> = open.filter(|(index, _)| !linearized[*index]).collect();
        let first_end = open.iter().map(|(_, response)| response.ended).min();
        let is_next =
            move |response: &Response<'_>| first_end.is_some_and(|end| response.begun <= end);
        open.into_iter()
            .filter(move |(_, response)| is_next(response))
    }

    /// Returns the possible holders after a response, given the previous `holder`. Empty if the two conflict.
    fn after(
        &self,
        holder: Option<&'a str>,
        response: &Response<'a>,
        linearized: &[bool],
    ) -> Vec<Option<&'a str>> {
        let holders = self.holders(holder, response.ended, linearized).into_iter();
        let after = holders.filter_map(|holder| match response.fact {
            Fact::Acquired(id) => (holder.is_none() || holder == Some(id)).then_some(Some(id)),
            Fact::Released(id) => Some(holder.filter(|holder| *holder != id)),
            Fact::Taken => holder.map(Some),
            // An unacknowledged container may exist only as a reservation.
            Fact::Free => holder
                .is_none_or(|id| id == UNACKNOWLEDGED)
                .then_some(holder),
            Fact::Found(id) | Fact::FoundStale(id) if self.is_of_an_attempt(id, response.ended) => {
                Some(holder)
            }
            Fact::Found(id) => (holder == Some(id)).then_some(holder),
            Fact::FoundStale(id) => self
                .had_it(id, response.ended, linearized)
                .then_some(holder),
        });
        let after: BTreeSet<_> = after.collect();
        after.into_iter().collect()
    }

    /// Returns the possible holders at time `by`, allowing for requests with unknown outcomes.
    fn holders(
        &self,
        holder: Option<&'a str>,
        by: u64,
        linearized: &[bool],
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
            let back = lost.filter(|(id, _)| self.may_be_back(id, linearized));
            holders.extend(back.map(|(id, _)| Some(*id)));
        }
        holders
    }

    /// Returns true if a container that released the name without a response may appear to hold it again. A crashed
    /// manager loses its uncommitted observations, and its successor assumes that the container exists while the node
    /// is down. Once another container has acquired the name, the removal is committed.
    fn may_be_back(&self, id: &str, linearized: &[bool]) -> bool {
        let linearized = || self.responses.iter().zip(linearized).filter(|(_, is)| **is);
        let gets = |response: &Response<'_>| response.fact == Fact::Acquired(id);
        let given = linearized().find(|(response, _)| gets(response));
        given.is_some_and(|(given, _)| {
            let is_next = |response: &Response<'_>| {
                matches!(response.fact, Fact::Acquired(other) if other != id)
                    && response.begun > given.ended
            };
            !linearized().any(|(response, _)| is_next(response))
        })
    }

    /// Returns true if the container is unacknowledged and may stem from a create attempt before `by`.
    fn is_of_an_attempt(&self, id: &str, by: u64) -> bool {
        // A client may rename it later, and back to this name.
        let is_later =
            |response: &Response<'_>| self.unacknowledged.contains(id) && response.begun > by;
        let mut responses = self.responses.iter().filter(|response| !is_later(response));
        self.first_create < by && !responses.any(|response| response.fact == Fact::Acquired(id))
    }

    /// Returns true if the container may have held the name within the linearized prefix.
    fn had_it(&self, id: &str, by: u64, linearized: &[bool]) -> bool {
        let mut before = self.responses.iter().zip(linearized);
        let was_given =
            before.any(|(response, before)| *before && response.fact == Fact::Acquired(id));
        was_given || self.may_get.get(id).is_some_and(|since| *since < by)
    }
}

impl Response<'_> {
    fn summary(&self) -> String {
        let fact = match self.fact {
            Fact::Acquired(id) => format!("{} gets it", short(id)),
            Fact::Released(id) => format!("{} leaves it", short(id)),
            Fact::Taken => "somebody has it".to_owned(),
            Fact::Free => "nobody has it".to_owned(),
            Fact::Found(id) | Fact::FoundStale(id) => format!("{} has it", short(id)),
        };
        format!("{fact} ({} to {})", self.begun, self.ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::CreateOptions;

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
            let container = id(container);
            let new_name = id(new_name);
            Action::Rename {
                container,
                new_name,
            }
        } else if let Some((name, new)) = bare.split_once('=') {
            made = Some(id(new));
            Action::Create {
                name: Some(id(name)),
                auto_remove: what.ends_with('*'),
                with: CreateOptions::default(),
            }
        } else {
            let (name, found) = bare.split_once([':', '~']).expect("a look-up");
            made = (found != "-").then(|| id(found));
            Action::LookUp {
                name: id(name),
                may_be_stale: bare.contains('~'),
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
    fn assert_linearizable(history: &str) {
        assert_eq!(verdict(history), "", "{history}");
    }

    #[track_caller]
    fn assert_violation(history: &str) {
        assert_ne!(verdict(history), "", "{history}");
    }

    #[test]
    fn name_is_reused_only_after_release() {
        assert_linearizable("1-2 web=a, 3-4 rm a, 5-6 web=b");
        assert_violation("1-2 web=a, 3-4 web=b");
        // Concurrent requests may take effect in any order.
        assert_linearizable("1-4 web=b, 2-3 rm a, 0-1 web=a");
        assert_linearizable("1-2 web=a, 3-6 web=b, 4-5 rm a");
        assert_violation("1-2 web=a, 3-6 web=b, 7-8 rm a");
        assert_violation("1-9 web=a, 2-8 web=b");
        assert_linearizable("1-2 web=a*, 3-4 web=b");
    }

    #[test]
    fn uncommitted_observations_may_be_lost() {
        assert_linearizable("1-2 web=a*, 3-4 web:-, 5-6 web:a, 7-8 web=b!, 9-10 web:-");
        assert_linearizable("1-2 web=a, 3-4 rm a?, 5-6 web:-, 7-8 web:a");
        assert_violation("1-2 web=a*, 3-4 web=b, 5-6 rm b, 7-8 web:a");
        assert_violation("1-2 web=a, 3-4 rm a, 5-6 web:-, 7-8 web:a");
    }

    #[test]
    fn rename_acquires_one_name_and_releases_the_other() {
        assert_linearizable("1-2 web=a, 3-4 a>db, 5-6 web=b, 7-8 b>db!");
        assert_violation("1-2 web=a, 3-4 a>db, 5-6 db=b");
        assert_violation("1-2 web=a, 3-4 a>db, 5-6 web=b!");
        assert_linearizable("1-2 web=a, 3-4 a>db, 5-6 rm a, 7-8 db=b, 9-10 web=c");
        assert_linearizable(
            "1-2 web=a, 3-8 a>db, 5-6 web=b!, 7-9 a>web, 10-11 web~a, 12-13 rm a, 14-15 web=c",
        );
    }

    #[test]
    fn conflict_requires_a_holder() {
        assert_linearizable("1-2 web=a, 3-4 web=b!");
        assert_violation("3-4 web=b!");
        assert_violation("1-2 web=a, 3-4 rm a, 5-6 web=b!");
        assert_linearizable("1-2 web=a, 3-6 rm a, 4-5 web=b!");
        // During a create, the name is reserved but lookups do not find it yet.
        assert_linearizable("1-9 web=a, 2-3 web=b!, 4-5 web:-, 10-11 web:a");
        // It stays reserved until a rename has ended, while lookups no longer find it.
        assert_linearizable("1-2 web=a, 3-9 a>db, 4-5 web:-, 6-7 web=b!");
        // The same goes for a removal.
        assert_linearizable("1-2 web=a, 3-9 rm a, 4-5 web:-, 6-7 web=b!");
        assert_violation("1-2 db=a, 3-9 rm a, 4-5 web:-, 6-7 web=b!");
        // An attempt that was repeated elsewhere may have left a container.
        assert_linearizable("1-2 web=a, 3-4 rm a, 5-6 web=b! by c");
        assert_violation("1-2 web=a, 3-4 rm a, 5-6 web=b! by a");
        assert_violation("1-2 db=a, 3-4 a>web! by c");
    }

    #[test]
    fn unknown_outcome_may_apply_later_or_never() {
        assert_linearizable("1-2 web=a?, 3-4 web=b");
        assert_linearizable("1-2 web=a?, 3-4 web=b!");
        assert_linearizable("1-2 web=a?, 3-4 web:-, 5-6 web:a");
        assert_linearizable("1-2 web=a, 3-4 rm a?, 5-6 web=b!, 7-8 web=b");
        assert_violation("1-2 web=a, 3-4 web=b, 5-6 rm a?");
        assert_linearizable("1-2 web=a, 3-4 a>db?, 5-6 db=b!, 7-8 web=c");
        assert_linearizable("1-2 web=a, 3-4 a>db?, 5-6 db=b, 7-8 web=c!");
    }

    #[test]
    fn lookup_returns_the_holder() {
        assert_linearizable("1-2 web=a, 3-4 web:a, 5-6 rm a, 7-8 web:-");
        assert_violation("1-2 web=a, 3-4 web:-");
        assert_violation("1-2 web=a, 3-4 rm a, 5-6 web:a");
        assert_violation("1-2 web=a, 3-4 a>db, 5-6 db:b");
        // The container of an abandoned attempt is visible until it is removed.
        assert_linearizable("1-4 web=a, 2-3 web:b");
        assert_linearizable("1-2 web=a?, 3-4 web:a, 5-6 a>db, 7-8 a>web, 9-10 web:a");
        assert_violation("1-2 db=a, 3-4 web=b?, 5-6 web:a, 7-8 a>web");
        assert_violation("1-2 web=a, 3-4 rm a, 5-6 web=b, 7-8 web:a");
        // A follower may show a removed container, but never shows one early or misses an existing one.
        assert_linearizable("1-2 web=a, 3-4 rm a, 5-6 web~a");
        assert_violation("1-2 web~a, 3-4 web=a");
        assert_violation("1-2 web=a, 3-4 web~-");
        assert_violation("1-2 web=a, 3-4 a>db, 5-6 db~b");
    }
}
