//! Caches the service list, re-rendering only services that have changed.
//!
//! **Invariant**: each list reflects a single cluster state, regardless of earlier requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::swarm::filter;
use flotilla_control::Manager;
use flotilla_model::{NodeId, Service, ServiceId, TeamName};
use flotilla_planner::view::View;
use flotilla_state::{Cluster, changes};
use parking_lot::Mutex;

use super::render;

/// The cached lists, with and without task counts.
#[derive(Debug, Default)]
pub(crate) struct ListCache {
    plain: Mutex<CachedList>,
    with_status: Mutex<CachedList>,
}

#[derive(Debug, Default)]
struct CachedList {
    seen: Arc<Cluster>,
    /// The nodes that this manager did not reach. Their tasks are not counted.
    unreachable: BTreeSet<NodeId>,
    items: BTreeMap<ServiceId, Item>,
}

/// A rendered service and its filterable fields.
#[derive(Debug)]
struct Item {
    id: String,
    name: String,
    /// Its labels and mode. `None` if its spec cannot be read, so that no filter hides it.
    facts: Option<(BTreeMap<String, String>, &'static str)>,
    text: String,
}

impl ListCache {
    /// Renders the services that match the filters. A team's are not cached, because an update of the cache renders
    /// those of all owners.
    pub(super) fn services(
        &self,
        manager: &Manager,
        team: Option<&TeamName>,
        wanted: &filter::Services,
        with_status: bool,
    ) -> String {
        if let Some(team) = team {
            let items: Vec<_> = manager.view(|view| {
                let own = view.cluster.services_of(team);
                own.map(|service| Item::of(view, service, with_status))
                    .collect()
            });
            return matching(items.iter(), wanted);
        }
        let cached = match with_status {
            true => &self.with_status,
            false => &self.plain,
        };
        let mut cached = cached.lock();
        manager.view(|view| cached.update(view, with_status));
        matching(cached.items.values(), wanted)
    }
}

impl CachedList {
    fn update(&mut self, view: &View<'_>, with_status: bool) {
        let mut changed = changes::services(view.cluster, &self.seen);
        let commands = changed.iter().filter_map(|id| view.cluster.pre_deploy(*id));
        let jobs = Vec::from_iter(commands.filter_map(|command| command.job));
        changed.extend(jobs.into_iter().map(|(job, _)| job));
        if with_status {
            let unreachable = view.inventory.nodes().filter(|node| !node.is_up());
            let unreachable = unreachable.map(|node| node.info.id).collect();
            if self.unreachable != unreachable {
                self.unreachable = unreachable;
                changed.extend(self.items.keys());
            }
        }
        for id in changed {
            match view.cluster.service(id) {
                Some(service) => {
                    let item = Item::of(view, service, with_status);
                    self.items.insert(id, item);
                }
                None => drop(self.items.remove(&id)),
            }
        }
        self.seen = Arc::clone(view.cluster);
    }
}

fn matching<'a>(items: impl Iterator<Item = &'a Item>, wanted: &filter::Services) -> String {
    let is_wanted = |item: &&Item| {
        let facts = item.facts.as_ref();
        facts.is_none_or(|(labels, mode)| {
            wanted.matches(&filter::Service {
                id: &item.id,
                name: &item.name,
                labels,
                mode,
            })
        })
    };
    let texts: Vec<_> = items
        .filter(is_wanted)
        .map(|item| item.text.as_str())
        .collect();
    format!("[{}]", texts.join(","))
}

impl Item {
    fn of(view: &View<'_>, service: &Service, with_status: bool) -> Self {
        let mut spec = service.spec.read().ok();
        // Otherwise `docker stack deploy --prune` would remove it, and interrupt a migration.
        // A job without its service stays listed, because nothing else would let `docker stack rm` end it.
        let owner = view.cluster.pre_deploy_owner(service.id);
        if let Some(spec) = &mut spec
            && owner.is_some_and(|owner| view.cluster.service(owner).is_some())
        {
            spec.labels.remove(labels::STACK);
        }
        Self {
            id: service.id.to_string(),
            name: service.name.clone(),
            facts: spec.map(|spec| (spec.labels, spec.mode.name())),
            text: render::service(view, service, with_status),
        }
    }
}
