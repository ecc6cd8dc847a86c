//! Tracks each connection's lookups, which reveal a Compose project's networks and volumes before its first container
//! exists.
//!
//! Compose looks up the networks and volumes, lists the project's containers, and then creates one. The requests of one
//! command share a connection unless they overlap.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use api_compat::filters::Filters;
use api_compat::labels::project_in;
use api_compat::route::Operation;
use flotilla_planner::scheduler::Shared;
use flotilla_planner::view::called;

use crate::Proxy;
use crate::forward::exchange::Exchange;

/// Maximum number of objects tracked per client.
const MOST: usize = 64;

/// The objects looked up on one connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct LookedUp(Arc<Mutex<Seen>>);

#[derive(Debug, Default)]
struct Seen {
    group: Option<String>,
    shared: BTreeSet<Shared>,
}

impl Seen {
    /// Sets the client's project, discarding lookups made for a different one.
    fn be_about(&mut self, group: &str) {
        if self.group.as_deref().is_some_and(|before| before != group) {
            self.shared.clear();
        }
        self.group = Some(group.to_owned());
    }

    fn look_for(&mut self, shared: Shared) {
        if self.shared.len() < MOST {
            self.shared.insert(shared);
        }
    }
}

/// Records the objects that a request looks up.
pub(crate) fn note(proxy: &Proxy, exchange: &Exchange) {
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
    let mut seen = exchange
        .peer
        .looked_up
        .0
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if let Some(group) = group {
        seen.be_about(&group);
    }
    if let Some(shared) = shared {
        seen.look_for(shared);
    }
    if let Some(group) = &seen.group {
        for shared in &seen.shared {
            proxy.manager.looked_for(group, shared.clone());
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
    fn what_was_looked_for_belongs_to_one_project() {
        let mut seen = Seen::default();
        let volume = |name: &str| Shared::Volume(name.to_owned());
        seen.look_for(volume("before"));
        seen.be_about("app");
        seen.look_for(volume("after"));
        seen.be_about("app");
        assert_eq!(seen.shared, [volume("after"), volume("before")].into());
        seen.be_about("other");
        assert!(seen.shared.is_empty());
    }
}
