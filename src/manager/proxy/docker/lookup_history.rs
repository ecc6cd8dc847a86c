//! Tracks each connection's lookups, which reveal a Compose project's networks and volumes before its first container
//! exists.
//!
//! Compose looks up the networks and volumes, lists the project's containers, and then creates one. The requests of one
//! command share a connection unless they overlap.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::labels::project_in;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::route::Operation;
use flotilla_model::Team;
use flotilla_planner::access::ownership::{may_join, owns_volume};
use flotilla_planner::access::projects::check_project;
use flotilla_planner::scheduler::Shared;
use flotilla_planner::view::{View, called};
use parking_lot::Mutex;

use crate::files::volume_labels::is_of_compose;
use crate::forward::exchange::Exchange;
use crate::{Proxy, access};

/// Maximum number of objects tracked per client.
const MAX_OBJECTS: usize = 64;

/// The objects looked up on one connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct LookupHistory(Arc<Mutex<Lookups>>);

#[derive(Debug, Default)]
struct Lookups {
    group: Option<String>,
    shared: BTreeSet<Shared>,
}

impl Lookups {
    /// Sets the client's project, discarding lookups made for a different one.
    fn set_project(&mut self, group: &str) {
        if self.group.as_deref().is_some_and(|before| before != group) {
            self.shared.clear();
        }
        self.group = Some(group.to_owned());
    }

    fn add(&mut self, shared: Shared) {
        if self.shared.len() < MAX_OBJECTS {
            self.shared.insert(shared);
        }
    }
}

/// Records the objects that a request looks up. A team's lookups of other owners' objects and projects do not count.
pub(crate) fn record(proxy: &Proxy, exchange: &Exchange) {
    let network = |name: &str| {
        let cluster = proxy.manager.cluster();
        Some(Shared::Network(called(&cluster, name)?.id))
    };
    let (mut group, mut shared) = match exchange.route.operation {
        Operation::VolumeList if !is_of_compose(exchange) => return,
        Operation::ContainerList | Operation::VolumeList => (
            filters(exchange).and_then(|all| project_in(&all).map(str::to_owned)),
            None,
        ),
        Operation::NetworkList => {
            let name = filters(exchange).and_then(|all| only(&all, "name"));
            (None, name.and_then(|name| network(&name)))
        }
        Operation::NetworkInspect => (None, network(exchange.name())),
        Operation::VolumeInspect => (None, Some(Shared::Volume(exchange.name().to_owned()))),
        _ => return,
    };
    let Ok(team) = access::team_of(proxy, &exchange.peer.caller) else {
        return;
    };
    if let Some(team) = team {
        proxy.manager.view(|view| {
            group.take_if(|project| check_project(view, &team, project).is_err());
            shared.take_if(|shared| !may_use(view, &team, shared));
        });
    }
    let mut history = exchange.peer.lookups.0.lock();
    if let Some(group) = group {
        if exchange.route.operation == Operation::VolumeList {
            return proxy.manager.core.record_lookup(&group, None);
        }
        history.set_project(&group);
    }
    if let Some(shared) = shared {
        history.add(shared);
    }
    if let Some(group) = &history.group {
        for shared in &history.shared {
            proxy
                .manager
                .core
                .record_lookup(group, Some(shared.clone()));
        }
    }
}

fn may_use(view: &View<'_>, team: &Team, shared: &Shared) -> bool {
    match shared {
        Shared::Network(id) => view
            .cluster
            .network(*id)
            .is_some_and(|network| may_join(team, network)),
        Shared::Volume(name) => owns_volume(view, &team.name, name),
    }
}

/// Errors are ignored here: the handler rejects malformed filters.
fn filters(exchange: &Exchange) -> Option<Filters> {
    Filters::parse(exchange.query().ok()?.text("filters")).ok()
}

fn only(filters: &Filters, key: &str) -> Option<String> {
    let mut all = filters.get(key);
    let first = all.next()?.to_owned();
    all.next().is_none().then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_are_scoped_to_one_project() {
        let mut history = Lookups::default();
        let volume = |name: &str| Shared::Volume(name.to_owned());
        history.add(volume("before"));
        history.set_project("app");
        history.add(volume("after"));
        history.set_project("app");
        assert_eq!(history.shared, [volume("after"), volume("before")].into());
        history.set_project("other");
        assert!(history.shared.is_empty());
    }
}
