//! Remembers the owner of every ID that was committed, and finds other owners' IDs and names in responses.
//!
//! **Invariant**: it is enabled only in seeds. They assign no owners, and their [names](super::names) show the owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use flotilla_model::TeamName;
use flotilla_state::Cluster;

use super::names;

/// The length of an ID as the CLI shows it.
const SHORT_ID_LENGTH: usize = 12;

/// The team of each short ID.
type Owners = BTreeMap<String, Option<TeamName>>;

/// The owners of all containers, networks, services and tasks so far. It does nothing until it is enabled.
#[derive(Debug, Default)]
pub(crate) struct Ledger(Mutex<Option<Owners>>);

impl Ledger {
    /// Starts recording.
    pub(crate) fn enable(&self) {
        *self.lock() = Some(Owners::new());
    }

    /// Records the objects of a state, and reports those whose owner has changed.
    pub(crate) fn note(&self, before: &Cluster, now: &Cluster) -> Vec<String> {
        let mut guard = self.lock();
        let Some(owners) = guard.as_mut() else {
            return Vec::new();
        };
        let mut violations = Vec::new();
        for (mut id, team) in owners_by_id(now) {
            id.truncate(SHORT_ID_LENGTH);
            let known = owners.insert(id.clone(), team.cloned());
            if let Some(former) = known.filter(|former| former.as_ref() != team) {
                violations.push(format!("the team of {id} was {former:?} and is {team:?}"));
            }
        }
        for volume in now.volumes() {
            let name = &volume.spec.name;
            let team = &volume.team;
            if let Some(known) = before.volume(name)
                && known.created == volume.created
                && known.team != *team
            {
                let former = &known.team;
                violations.push(format!(
                    "the team of volume {name} was {former:?} and is {team:?}"
                ));
            }
        }
        violations
    }

    /// Returns the names and IDs of other owners' objects that a response has, and that its request did not have.
    pub(crate) fn revealed<'a>(
        &self,
        team: &str,
        request: &str,
        response: &'a str,
    ) -> BTreeSet<&'a str> {
        let guard = self.lock();
        let Some(owners) = guard.as_ref() else {
            return BTreeSet::new();
        };
        let is_foreign_id = |word: &str| {
            let owner = word.get(..SHORT_ID_LENGTH).and_then(|id| owners.get(id));
            owner.is_some_and(|owner| owner.as_ref().is_none_or(|name| name.as_str() != team))
        };
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter);
        response
            .split(is_separator)
            .filter(|word| names::is_foreign(team, word) || is_foreign_id(word))
            .filter(|word| !request.contains(*word))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Owners>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Includes the former IDs of rescheduled containers, so that a replacement must have the owner of its original.
fn owners_by_id(cluster: &Cluster) -> Vec<(String, Option<&TeamName>)> {
    let mut all = Vec::new();
    for placement in cluster.placements() {
        let ids = placement.past.iter().chain(&placement.container);
        all.extend(ids.map(|id| (id.to_string(), placement.team.as_ref())));
    }
    for network in cluster.networks() {
        all.push((network.id.to_string(), network.team.as_ref()));
    }
    for service in cluster.services() {
        let team = service.team.as_ref();
        all.push((service.id.to_string(), team));
        let tasks = cluster.tasks_of(service.id);
        all.extend(tasks.map(|task| (task.id.to_string(), team)));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_names_and_ids_of_others_are_revealed() {
        let ledger = Ledger(Mutex::new(Some(Owners::from([
            ("aaaaaaaaaaaa".to_owned(), None),
            ("bbbbbbbbbbbb".to_owned(), "shop".parse().ok()),
        ]))));
        let revealed = |request: &str, response: &'static str| {
            Vec::from_iter(ledger.revealed("shop", request, response))
        };
        assert_eq!(revealed("", r#"["/shop-a","/blog-a"]"#), ["blog-a"]);
        assert_eq!(
            revealed("aaaaaaaaaaaa", "aaaaaaaaaaaa00"),
            ["aaaaaaaaaaaa00"]
        );
        assert!(revealed("/containers/blog-a/json", "No such container: blog-a").is_empty());
        assert!(revealed("", "bbbbbbbbbbbb00 cccccccccccc00").is_empty());
    }
}
