//! Tracks rescheduled containers: which IDs belong to the same container, and which originals are retained.
//!
//! **Invariant**: a retained container that no user has taken over is checked by [`fake_engine::checker::retention`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use fake_engine::Container;
use fake_engine::checker::retention::RetainedContainer;
use flotilla_model::inventory::superseded;
use flotilla_runtime::clock;
use flotilla_state::{Cluster, Replaced};
use jiff::SignedDuration;

use crate::world::World;

/// An expired container is removed within this time.
const REMOVAL_TIMEOUT: SignedDuration = SignedDuration::from_secs(10);

/// The rescheduling history, collected from the committed states.
#[derive(Debug, Default)]
pub(super) struct Lineage(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The original ID of each container.
    first_ids: BTreeMap<String, String>,
    /// The containers that were ever stopped and kept.
    retained: BTreeSet<String>,
    /// The containers that a user may have started or renamed while they were kept.
    taken_over: BTreeSet<String>,
}

impl Lineage {
    /// Records the replacements and retained containers in a state.
    pub(super) fn note(&self, now: &Cluster) {
        let mut known = self.lock();
        for placement in now.placements().filter(|one| !one.past.is_empty()) {
            let ids = placement.past.iter().chain(&placement.container);
            let ids: Vec<_> = ids.map(ToString::to_string).collect();
            let first = ids.iter().find_map(|id| known.first_ids.get(id));
            let first = first.or(ids.first()).cloned().unwrap_or_default();
            for id in ids {
                known.first_ids.insert(id, first.clone());
            }
        }
        let retained = records(now).filter(|record| record.since.is_some());
        known
            .retained
            .extend(retained.map(|record| record.container.to_string()));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl World {
    /// Returns a container's original ID. To users, a rescheduled container is still the same one.
    pub(super) fn first_id(&self, id: &str) -> String {
        let known = self.lineage.lock();
        known
            .first_ids
            .get(id)
            .map_or(id, String::as_str)
            .to_owned()
    }

    /// Returns the ID that the checker uses. A retained container gets a distinct one, because its replacement has
    /// taken over its identity.
    pub(super) fn checked_id(&self, id: &str) -> String {
        let is_retained = self.lineage.lock().retained.contains(id);
        match is_retained {
            true => format!("kept-{id}"),
            false => self.first_id(id),
        }
    }

    /// Returns true if a request names a retained container. `takes_over` is true for a start or a rename.
    pub(super) fn targets_retained(&self, request: &str, takes_over: bool) -> bool {
        let seen = self.seen();
        let renamed = self.hosts.iter().flat_map(|host| host.engine.containers());
        let renamed = renamed.filter(|container| self.is_retained(container, &seen));
        let named = renamed.filter(|container| request.contains(&format!("/{}/", container.name)));
        let ids: Vec<_> = named.map(|container| container.id).collect();
        let is_any = !ids.is_empty();
        if takes_over {
            self.lineage.lock().taken_over.extend(ids);
        }
        is_any
    }

    /// Returns true if a container has the name of a kept one, and the cluster has decided to keep it.
    pub(super) fn is_retained(&self, container: &Container, seen: &Cluster) -> bool {
        superseded::name_without_suffix(&container.name).is_some()
            && (self.lineage.lock().retained.contains(&container.id)
                || record_of(seen, &container.id).is_some())
    }

    /// Returns the retained containers of the cluster's nodes that no user has taken over.
    pub(super) fn retained(&self, seen: &Cluster) -> Vec<RetainedContainer> {
        let known = self.lineage.lock();
        let retention = SignedDuration::try_from(seen.policy().keep_replaced);
        let limit = retention
            .unwrap_or(SignedDuration::MAX)
            .saturating_add(REMOVAL_TIMEOUT);
        let mut all = Vec::new();
        for host in &self.hosts {
            let node = seen.nodes().find(|node| node.name.as_str() == host.name);
            for container in host.engine.containers() {
                let since = record_of(seen, &container.id).and_then(|record| record.since);
                let is_users = since.is_none() && known.taken_over.contains(&container.id);
                if node.is_some() && known.retained.contains(&container.id) && !is_users {
                    all.push(RetainedContainer {
                        node: host.name.clone(),
                        is_renamed: superseded::name_without_suffix(&container.name).is_some(),
                        is_up: container.phase.is_up(),
                        restarts: container.restart != "no",
                        expires: since.is_some(),
                        is_overdue: since
                            .is_some_and(|since| clock::now().duration_since(since) > limit),
                        name: container.name,
                    });
                }
            }
        }
        all
    }
}

fn records(cluster: &Cluster) -> impl Iterator<Item = &Replaced> {
    cluster
        .nodes()
        .flat_map(|node| cluster.replaced_on(node.id))
}

fn record_of<'a>(cluster: &'a Cluster, id: &str) -> Option<&'a Replaced> {
    records(cluster).find(|record| record.container.to_string() == id)
}
