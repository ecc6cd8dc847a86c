//! Tracks each connection's lookups, which reveal a Compose project's networks and volumes before its first container
//! exists.
//!
//! Compose looks up the networks and volumes, lists the project's containers, and then creates one. The requests of one
//! command share a connection unless they overlap.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use api_compat::extensions::labels::project_in;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::route::Operation;
use flotilla_planner::scheduler::Shared;
use flotilla_planner::view::called;

use crate::Proxy;
use crate::forward::exchange::Exchange;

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

/// Records the objects that a request looks up.
pub(crate) fn record(proxy: &Proxy, exchange: &Exchange) {
    let network = |name: &str| {
        let cluster = proxy.manager.cluster();
        Some(Shared::Network(called(&cluster, name)?.id))
    };
    let (group, shared) = match exchange.route.operation {
        Operation::ContainerList => (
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
    let mut history = exchange
        .peer
        .lookups
        .0
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if let Some(group) = group {
        history.set_project(&group);
    }
    if let Some(shared) = shared {
        history.add(shared);
    }
    if let Some(group) = &history.group {
        for shared in &history.shared {
            proxy.manager.core.record_lookup(group, shared.clone());
        }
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
