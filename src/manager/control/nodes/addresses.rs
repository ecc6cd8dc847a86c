//! Resolves the addresses of nodes that are known by host name, and derives that of the local engine from the routes.
//!
//! Clients parse a node's address as an IP address, and overlay networks need one. The state keeps the name; each manager
//! resolves it for itself, when it starts to watch the node and periodically after that.
//!
//! **Invariant**: a failed lookup never takes away an address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_engine::Host;
use flotilla_model::{Endpoint, NodeId};
use flotilla_runtime::clock;
use futures_util::{StreamExt as _, stream};

use super::Nodes;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_LOOKUPS: usize = 8;
/// The interval between lookups for a node that does not respond, which may be because its address has changed.
const UNREACHABLE_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for a node that responds although its name does not resolve here, such as one behind an ssh jump host.
const UNRESOLVED_INTERVAL: Duration = Duration::from_secs(10);
/// The interval for all other nodes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

impl Nodes {
    /// Returns the IP address for a node's configured address, or `None` if it has never been resolved. `current` is the
    /// result of the previous lookup.
    pub(super) async fn resolve_address(
        &self,
        endpoint: &Endpoint,
        configured: Option<&str>,
        current: Option<IpAddr>,
    ) -> Option<IpAddr> {
        let configured = configured?;
        if let Ok(address) = configured.parse() {
            return Some(address);
        }
        let lookup = self.core.fleet.resolve(endpoint, configured);
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
        choose(&found.unwrap_or_default(), current)
    }

    /// Keeps the addresses of nodes up to date with their names, until the manager stops.
    pub(crate) async fn follow_addresses(self: Arc<Self>) {
        let mut last_lookups = BTreeMap::new();
        loop {
            tokio::time::sleep(UNREACHABLE_INTERVAL).await;
            let due = self.due_for_lookup(&mut last_lookups);
            let refresh = |host| self.refresh_address(host);
            stream::iter(due)
                .for_each_concurrent(CONCURRENT_LOOKUPS, refresh)
                .await;
            self.derive_addresses().await;
        }
    }

    /// Gives an engine at a unix socket the address at which the other nodes see this machine, unless it has one.
    pub(super) async fn derive_addresses(&self) {
        let hosts = self.core.fleet.hosts();
        let lacks_address =
            |host: &&Arc<Host>| host.info.needs_derived_address() && host.info.ip().is_none();
        for host in hosts.values().filter(lacks_address) {
            let others: Vec<_> = hosts.values().filter_map(|it| it.info.ip()).collect();
            if let Some(address) = self.core.fleet.derive_address(&host.facts(), &others) {
                self.change_address(host, Some(address)).await;
            }
        }
    }

    /// Returns the nodes whose name is to be resolved now, and records that in `last_lookups`.
    fn due_for_lookup(&self, last_lookups: &mut BTreeMap<NodeId, Instant>) -> Vec<Arc<Host>> {
        let hosts = self.core.fleet.hosts();
        let now = clock::instant();
        last_lookups.retain(|node, _| hosts.contains_key(node));
        let mut due = Vec::new();
        for host in hosts.values().filter(|host| host.info.is_known_by_name()) {
            let last = last_lookups.entry(host.info.id).or_insert(now);
            if now.duration_since(*last) >= interval(host.is_up(), host.info.ip().is_some()) {
                *last = now;
                due.push(Arc::clone(host));
            }
        }
        due
    }

    async fn refresh_address(&self, host: Arc<Host>) {
        let info = &host.info;
        let configured = info.configured_address.as_deref();
        let address = self
            .resolve_address(&info.endpoint, configured, info.ip())
            .await;
        if address != info.ip() {
            self.change_address(&host, address).await;
        }
    }

    async fn change_address(&self, host: &Arc<Host>, address: Option<IpAddr>) {
        let info = &host.info;
        let _joining = self.membership_lock.lock().await;
        // The node may have been changed or removed during the lookup.
        let current = self.core.fleet.host(&info.id);
        if current.is_some_and(|current| Arc::ptr_eq(&current, host)) {
            tracing::info!(node = %info.name, ?address, "node has a new address");
            Box::pin(self.watch_at(host, info.configured_address.clone(), address)).await;
        }
    }
}

const fn interval(is_up: bool, is_resolved: bool) -> Duration {
    match (is_up, is_resolved) {
        (false, _) => UNREACHABLE_INTERVAL,
        (true, false) => UNRESOLVED_INTERVAL,
        (true, true) => REFRESH_INTERVAL,
    }
}

/// Chooses among the addresses of a name: one that other machines can use, IPv4 before IPv6, and the current one before its
/// equals, since name servers rotate their records.
fn choose(found: &[IpAddr], current: Option<IpAddr>) -> Option<IpAddr> {
    let usable = found.iter().copied().filter(|ip| !ip.is_unspecified());
    let best = usable.min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6(), Some(*ip) != current));
    best.or(current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chosen_address_is_usable_and_stable() {
        for (found, current, expected) in [
            ("2001:db8::7 192.0.2.7", "", "192.0.2.7"),
            ("127.0.0.1 2001:db8::7", "", "2001:db8::7"),
            ("::1 127.0.0.1", "", "127.0.0.1"),
            ("192.0.2.8 192.0.2.7", "192.0.2.7", "192.0.2.7"),
            ("192.0.2.8", "192.0.2.7", "192.0.2.8"),
            ("", "192.0.2.7", "192.0.2.7"),
            ("0.0.0.0", "", ""),
        ] {
            let all: Vec<IpAddr> = found.split(' ').filter_map(|ip| ip.parse().ok()).collect();
            let chosen = choose(&all, current.parse().ok());
            assert_eq!(chosen, expected.parse().ok(), "{found} after {current}");
        }
    }
}
