//! The known managers, their health, and the one in use. Pure.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::Endpoint;
use flotilla_model::admin_api::{Manager, ManagerRole};

/// The addresses of a cluster's managers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Endpoints {
    /// Given by the user.
    pub(super) named: Vec<Endpoint>,
    /// The others that the cluster lists.
    pub(super) discovered: Vec<Endpoint>,
}

impl Endpoints {
    /// Returns all of them, in order of preference.
    pub(super) fn all(&self) -> impl Iterator<Item = &Endpoint> {
        self.named.iter().chain(&self.discovered)
    }
}

#[derive(PartialEq, Eq)]
enum Health {
    Ready,
    /// Serves reads, but no changes.
    Leaderless,
    Failed(String),
}

/// The results of the probes so far.
#[derive(Default)]
pub(super) struct Roster {
    pub(super) endpoints: Endpoints,
    /// Changes only if another manager is healthier, because a build's connections belong together.
    pub(super) current: Option<Endpoint>,
    health: BTreeMap<Endpoint, Health>,
    /// The IDs of the cluster's managers.
    members: BTreeSet<String>,
}

impl Roster {
    pub(super) fn new(endpoints: Endpoints) -> Self {
        Self {
            endpoints,
            ..Self::default()
        }
    }

    /// Records the member list that a manager returned.
    pub(super) fn responded(&mut self, from: &Endpoint, members: &[Manager]) {
        let ids: BTreeSet<_> = members.iter().map(|it| it.id.clone()).collect();
        // With a single address, new IDs mean that the cluster was restored or reinstalled.
        if self.endpoints.named.len() > 1
            && !self.members.is_empty()
            && self.members.is_disjoint(&ids)
        {
            return self.failed(from, "it belongs to another cluster".to_owned());
        }
        let has_leader = members
            .iter()
            .any(|it| it.role == ManagerRole::Leader && it.reachable);
        let health = if has_leader {
            Health::Ready
        } else {
            Health::Leaderless
        };
        self.health.insert(from.clone(), health);
        // Without a leader, the list may be outdated.
        if has_leader || self.members.is_empty() {
            self.members = ids;
            self.discover(from, members);
        }
        self.choose();
    }

    /// Records a failed probe or connection.
    pub(super) fn failed(&mut self, endpoint: &Endpoint, reason: String) {
        self.health.insert(endpoint.clone(), Health::Failed(reason));
        self.choose();
    }

    /// Returns true if this manager has failed and another one is in use.
    pub(super) fn is_replaced(&self, endpoint: &Endpoint) -> bool {
        self.current.is_some() && matches!(self.health.get(endpoint), Some(Health::Failed(_)))
    }

    /// Describes each failed manager.
    pub(super) fn failures(&self) -> Vec<String> {
        let describe = |endpoint: &Endpoint| match self.health.get(endpoint)? {
            Health::Failed(reason) => Some(format!("{}: {reason}", endpoint.shown())),
            Health::Ready | Health::Leaderless => None,
        };
        self.endpoints.all().filter_map(describe).collect()
    }

    /// Managers advertise their TLS listeners, so only a client with a certificate can use the list.
    fn discover(&mut self, from: &Endpoint, members: &[Manager]) {
        let Endpoint::Tcp { tls: Some(tls), .. } = from else {
            return;
        };
        let addresses = members.iter().filter_map(|it| it.address.as_ref());
        self.endpoints.discovered = addresses
            .filter_map(|address| {
                format!("tcp://{address}?tls={}", tls.display())
                    .parse()
                    .ok()
            })
            .filter(|endpoint| !self.endpoints.named.contains(endpoint))
            .collect();
    }

    fn choose(&mut self) {
        self.health
            .retain(|endpoint, _| self.endpoints.all().any(|it| it == endpoint));
        let first = |health| {
            let mut candidates = self.current.iter().chain(self.endpoints.all());
            candidates.find(|it| self.health.get(it) == Some(&health))
        };
        self.current = first(Health::Ready)
            .or_else(|| first(Health::Leaderless))
            .cloned();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(host: &str) -> Endpoint {
        format!("tcp://{host}:1?tls=/alice").parse().unwrap()
    }

    fn roster(named: &[Endpoint]) -> Roster {
        Roster::new(Endpoints {
            named: named.to_vec(),
            discovered: Vec::new(),
        })
    }

    /// One letter for each member; the leader's is a capital.
    fn members(letters: &str) -> Vec<Manager> {
        let member = |letter: char| Manager {
            id: letter.to_lowercase().to_string(),
            address: Some(format!("{}:1", letter.to_lowercase())),
            role: if letter.is_uppercase() {
                ManagerRole::Leader
            } else {
                ManagerRole::Voter
            },
            reachable: true,
            behind: None,
            older: false,
            build: None,
        };
        letters.chars().map(member).collect()
    }

    #[test]
    fn the_healthiest_manager_of_the_cluster_is_used() {
        let mut roster = roster(&["a", "x"].map(endpoint));
        for (step, from, list, expected) in [
            ("start", "a", "Abc", Some("a")),
            ("another cluster", "x", "X", Some("a")),
            ("failure", "a", "", None),
            ("discovered", "b", "abc", Some("b")),
            ("has a leader", "c", "abC", Some("c")),
            ("no failback", "a", "abC", Some("c")),
            ("removed", "a", "Ab", Some("a")),
        ] {
            match list {
                "" => roster.failed(&endpoint(from), "refused".to_owned()),
                _ => roster.responded(&endpoint(from), &members(list)),
            }
            assert_eq!(roster.current, expected.map(endpoint), "{step}");
        }
    }

    #[test]
    fn discovery_needs_a_certificate() {
        for address in ["tcp://a:1", "ssh://a", "unix:///a"] {
            let named = [address.parse().unwrap()];
            let mut roster = roster(&named);
            roster.responded(&named[0], &members("Abc"));
            assert_eq!(roster.endpoints.discovered, []);
        }
    }
}
