//! Prometheus metrics of requests to engines.

use std::time::Instant;

use flotilla_runtime::clock;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// The upper limits of the buckets for durations.
const SECONDS: [f64; 13] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0,
];

/// Request durations by kind. Clones share their values.
#[derive(Debug, Clone)]
pub struct RequestMetrics(Family<[(&'static str, &'static str); 1], Histogram>);

impl Default for RequestMetrics {
    fn default() -> Self {
        let metrics = Self(Family::new_with_constructor(duration_histogram));
        // Prometheus sees no increase in a series that first appears with a value.
        for kind in ["probe", "read", "change"] {
            drop(metrics.0.get_or_create(&[("kind", kind)]));
        }
        metrics
    }
}

impl RequestMetrics {
    /// Adds the metrics to a registry.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "engine_request_duration_seconds",
            "Time until an engine has answered",
            self.0.clone(),
        );
    }

    /// Records the duration of a request that has just completed.
    pub(crate) fn observe(&self, kind: &'static str, started: Instant) {
        let seconds = clock::instant().duration_since(started).as_secs_f64();
        self.0.get_or_create(&[("kind", kind)]).observe(seconds);
    }
}

/// Creates a histogram with the buckets that all duration metrics share.
pub fn duration_histogram() -> Histogram {
    Histogram::new(SECONDS)
}
