//! Counts the requests to fake engines by route.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use api_compat::protocol::route::{Lookup, Operation, lookup};
use http::Method;

/// A counter for each operation, in the order of [`Operation::ALL`].
#[derive(Debug)]
pub(super) struct Counters(Vec<AtomicU64>);

impl Counters {
    pub(super) fn new() -> Self {
        Self(Operation::ALL.iter().map(|_| AtomicU64::new(0)).collect())
    }

    pub(super) fn count(&self, method: &Method, path: &str) {
        if let Lookup::Found(found) = lookup(method, path, None) {
            self.0[found.operation as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn read(&self) -> Requests {
        let counts = self.0.iter().map(|count| count.load(Ordering::Relaxed));
        Requests(Operation::ALL.iter().copied().zip(counts).collect())
    }
}

/// Numbers of requests, by route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requests(BTreeMap<Operation, u64>);

impl Requests {
    /// Returns the number for one route.
    #[must_use]
    pub fn of(&self, operation: Operation) -> u64 {
        self.0.get(&operation).copied().unwrap_or_default()
    }

    /// Returns the number of all requests but pings and event streams.
    #[must_use]
    pub fn work(&self) -> u64 {
        let watching = [Operation::Ping, Operation::PingHead, Operation::Events];
        let work = self.0.iter().filter(|(one, _)| !watching.contains(one));
        work.map(|(_, count)| count).sum()
    }

    /// Returns the requests received since the snapshot `before`.
    #[must_use]
    pub fn since(mut self, before: &Self) -> Self {
        for (operation, count) in &mut self.0 {
            *count -= before.of(*operation);
        }
        self
    }

    /// Returns the non-zero counts by route name, such as `container.inspect`.
    #[must_use]
    pub fn by_name(&self) -> BTreeMap<&'static str, u64> {
        let requests = self.0.iter().filter(|(_, count)| **count > 0);
        requests.map(|(one, count)| (one.name(), *count)).collect()
    }
}
