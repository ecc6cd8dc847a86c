//! Counts the clients of each service at this manager.
//!
//! **Invariant**: a client counts from its arrival, also if no task is there to answer it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use flotilla_model::{ServiceId, Traffic};

use crate::{EntryPoint, lock};

#[derive(Debug, Default)]
pub(super) struct Counters {
    requests: AtomicU64,
    open: AtomicU64,
}

/// Counts a request as open until it is dropped.
#[derive(Debug)]
pub(super) struct Counted(Arc<Counters>);

impl Counters {
    pub(super) fn count(self: Arc<Self>) -> Counted {
        self.requests.fetch_add(1, Relaxed);
        self.open.fetch_add(1, Relaxed);
        Counted(self)
    }

    fn read(&self) -> Traffic {
        Traffic {
            requests: self.requests.load(Relaxed),
            open: self.open.load(Relaxed),
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

impl EntryPoint {
    /// The traffic at this manager of each service that has published a port. One that was just removed may be among them.
    pub fn traffic(&self) -> BTreeMap<ServiceId, Traffic> {
        let all = lock(&self.counters);
        all.iter().map(|(id, one)| (*id, one.read())).collect()
    }

    pub(super) fn counters_of(&self, service: ServiceId) -> Arc<Counters> {
        Arc::clone(lock(&self.counters).entry(service).or_default())
    }
}
