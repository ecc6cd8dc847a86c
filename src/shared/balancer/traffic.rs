//! Per-service traffic counters.
//!
//! **Invariant**: a request is counted on arrival, even if no task is running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::protocol::{Responses, Traffic};
use crate::{Balancer, lock};

#[derive(Debug, Default)]
pub(super) struct Counters {
    requests: AtomicU64,
    open: AtomicU64,
    responses: AtomicU64,
    errors: AtomicU64,
    micros: AtomicU64,
}

/// Counts a request as open until it is dropped.
#[derive(Debug)]
pub(super) struct ActiveRequest(Arc<Counters>);

impl Counters {
    pub(super) fn count(self: Arc<Self>) -> ActiveRequest {
        self.requests.fetch_add(1, Relaxed);
        self.open.fetch_add(1, Relaxed);
        ActiveRequest(self)
    }

    pub(super) fn count_response(&self, is_error: bool, took: Duration) {
        self.responses.fetch_add(1, Relaxed);
        self.errors.fetch_add(is_error.into(), Relaxed);
        self.micros.fetch_add(took.as_micros() as u64, Relaxed);
    }

    fn read(&self) -> Traffic {
        Traffic {
            requests: self.requests.load(Relaxed),
            open: self.open.load(Relaxed),
            responses: Responses {
                count: self.responses.load(Relaxed),
                errors: self.errors.load(Relaxed),
                micros: self.micros.load(Relaxed),
            },
        }
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

impl Balancer {
    /// Returns the traffic of each service with published ports. May include recently removed services.
    pub fn traffic(&self) -> BTreeMap<String, Traffic> {
        let all = lock(&self.counters);
        all.iter()
            .map(|(id, one)| (id.clone(), one.read()))
            .collect()
    }

    pub(super) fn counters_of(&self, service: &str) -> Arc<Counters> {
        if service.is_empty() {
            return Arc::default();
        }
        Arc::clone(lock(&self.counters).entry(service.to_owned()).or_default())
    }
}
