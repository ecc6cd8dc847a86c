//! A manager's Prometheus metrics. Counters are defined here, and cluster gauges in `gauges.rs`.
//!
//! **Invariant**: nothing is global, so simulated managers do not share metrics. A label value is a constant or the
//! name of an existing node or service.

mod gauges;

use std::fmt;
use std::time::Instant;

use flotilla_engine::{RequestMetrics, duration_histogram};
use flotilla_planner::scheduler::{REFUSAL_KINDS, Unplaceable};
use flotilla_runtime::clock;
use flotilla_state::{Command, MoveReason};
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};

pub use gauges::Gauges;

/// The type of [`Metrics::text`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PREFIX: &str = "flotilla";

/// Metrics with one label.
type Labelled<M> = Family<[(&'static str, &'static str); 1], M>;

/// The counters of one manager since its start.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    placements: Counter,
    refusals: Labelled<Counter>,
    moves: Labelled<Counter>,
    commits: Histogram,
    failed_commits: Counter,
    open_connections: Gauge,
    connections: Labelled<Counter>,
}

impl Metrics {
    /// Creates the counters, and registers them together with those of the engines.
    pub fn new(engines: &RequestMetrics) -> Self {
        let mut registry = Registry::with_prefix(PREFIX);
        let all = &mut registry;
        engines.register(all);
        Self {
            placements: add(
                all,
                "placements",
                "New containers and tasks that got a node",
                Counter::default(),
            ),
            refusals: add(
                all,
                "refusals",
                "Creates for which no node fitted",
                zeros(Counter::default, "reason", &REFUSAL_KINDS),
            ),
            moves: add(
                all,
                "moves",
                "Containers sent to another node",
                zeros(Counter::default, "reason", &["lost", "planned"]),
            ),
            commits: add(
                all,
                "commit_duration_seconds",
                "Time until a command is applied",
                duration_histogram(),
            ),
            failed_commits: add(
                all,
                "commit_failures",
                "Commands that were not committed",
                Counter::default(),
            ),
            open_connections: add(
                all,
                "entry_point_open_connections",
                "Open TCP connections to containers",
                Gauge::default(),
            ),
            connections: add(
                all,
                "entry_point_connections",
                "TCP connections to published ports",
                zeros(Counter::default, "outcome", &["connected", "failed"]),
            ),
            registry,
        }
    }

    /// Encodes all metrics in the OpenMetrics format.
    pub fn text(&self, gauges: Gauges) -> Result<String, fmt::Error> {
        let mut all = String::new();
        text::encode_registry(&mut all, &gauges.into_registry())?;
        text::encode(&mut all, &self.registry)?;
        Ok(all)
    }

    /// Counts a create for which no node fits.
    pub fn refused(&self, why: &Unplaceable) {
        self.refusals.get_or_create(&[("reason", why.kind())]).inc();
    }

    /// Begins to measure the commit of a command.
    pub fn proposed(&self, command: &Command) -> Commit {
        let counts = match command {
            Command::Reserve(_) => Some((self.placements.clone(), 1)),
            Command::Move { because, moves, .. } => {
                let arriving = moves.iter().filter(|one| one.reservation.is_some());
                Some((self.moves_for(*because), arriving.count() as u64))
            }
            _ => None,
        };
        Commit {
            began: clock::instant(),
            counts,
        }
    }

    /// Records that a command has changed the state.
    pub fn applied(&self, commit: Commit) {
        self.commits.observe(seconds_since(commit.began));
        if let Some((counter, number)) = commit.counts {
            counter.inc_by(number);
        }
    }

    /// Counts a failed commit.
    pub fn not_committed(&self) {
        self.failed_commits.inc();
    }

    /// Counts a connection that the ingress has routed to a container.
    pub fn connected(&self) -> OpenConnection {
        self.connections
            .get_or_create(&[("outcome", "connected")])
            .inc();
        self.open_connections.inc();
        OpenConnection(self.open_connections.clone())
    }

    /// Counts a connection that no container accepted.
    pub fn not_connected(&self) {
        self.connections
            .get_or_create(&[("outcome", "failed")])
            .inc();
    }

    fn moves_for(&self, because: MoveReason) -> Counter {
        let reason = match because {
            MoveReason::Lost => "lost",
            MoveReason::Planned => "planned",
        };
        self.moves.get_or_create_owned(&[("reason", reason)])
    }
}

/// A commit that is being timed.
#[derive(Debug)]
pub struct Commit {
    began: Instant,
    /// The counter that rises once it is applied, and by how much.
    counts: Option<(Counter, u64)>,
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub struct OpenConnection(Gauge);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

fn add<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}

/// Counters that exist from the start. Prometheus sees no increase in a counter that appears with 1.
fn zeros<M>(new: fn() -> M, label: &'static str, values: &[&'static str]) -> Labelled<M> {
    let counters = Labelled::new_with_constructor(new);
    for value in values {
        drop(counters.get_or_create(&[(label, *value)]));
    }
    counters
}

fn seconds_since(began: Instant) -> f64 {
    clock::instant().duration_since(began).as_secs_f64()
}
