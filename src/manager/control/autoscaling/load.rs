//! Measures a service's load: the CPU usage of its serving replicas, and its ingress traffic on all managers and nodes.
//!
//! **Invariant**: a missing measurement is treated as a gap, never as zero.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_model::{ManagerId, Measure, ScaleSpec, ServiceId, Task, Traffic};
use flotilla_planner::autoscaling::scaled_service::Load;
use flotilla_planner::view::{TaskObservation, View, services};
use flotilla_runtime::clock;
use flotilla_transport::full;
use futures_util::future::{BoxFuture, join_all};
use http::Request;
use http_body_util::{BodyExt as _, Limited};

use super::Autoscaler;

/// The route that returns a manager's ingress traffic counters to the leader.
pub const TRAFFIC_PATH: &str = "/flotilla/v1/managers/traffic";
/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum response size in bytes.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// The age at which a replica's measurement is treated as missing.
const STALE: Duration = Duration::from_secs(30);

type Counts = BTreeMap<ServiceId, Traffic>;

/// The traffic on all managers between the last two samples.
#[derive(Debug, Default)]
pub(super) struct Meter {
    last: BTreeMap<ManagerId, (Instant, Counts)>,
    loads: BTreeMap<ServiceId, Load>,
    has_gaps: bool,
}

impl Meter {
    fn add(&mut self, manager: ManagerId, at: Instant, counts: Counts) {
        let before = self.last.remove(&manager).filter(|(then, _)| *then < at);
        self.has_gaps |= before.is_none();
        for (service, now) in &counts {
            let load = self.loads.entry(*service).or_default();
            load.connections += now.open as f64;
            if let Some((then, before)) = &before {
                let before = before.get(service).map_or(0, |before| before.requests);
                // A manager that has restarted counts from 0.
                let new = now.requests.checked_sub(before).unwrap_or(now.requests);
                load.requests_per_second += new as f64 / (at - *then).as_secs_f64();
            }
        }
        self.last.insert(manager, (at, counts));
    }
}

impl Autoscaler {
    /// Returns the traffic of each service: this manager's own, and that of the nodes while it has led. May include
    /// services that were removed recently.
    pub fn traffic(&self) -> Counts {
        let mut counts = self.ingress.traffic();
        self.node_traffic.lock().add_to(&mut counts);
        counts
    }

    /// Samples the traffic on all managers and nodes. An unreachable manager is assumed to have none.
    pub(super) async fn count_clients(&self, before: Meter) -> Meter {
        let mut managers = self.core.other_managers();
        managers.retain(|manager| self.core.is_peer_active(*manager));
        managers.push(self.core.me);
        let mut meter = Meter {
            last: before.last,
            ..Meter::default()
        };
        meter.last.retain(|manager, _| managers.contains(manager));
        // This manager's counters include those of the nodes.
        meter.has_gaps = tokio::time::timeout(TIMEOUT, self.core.term().agents.refresh())
            .await
            .is_err();
        let at = clock::instant();
        let requests: Vec<_> = managers
            .iter()
            .map(|one| tokio::time::timeout(TIMEOUT, self.counts_at(*one)))
            .collect();
        let responses = join_all(requests).await;
        for (manager, response) in managers.into_iter().zip(responses) {
            match response {
                Ok(Some(counts)) => meter.add(manager, at, counts),
                _ => meter.has_gaps = true,
            }
        }
        meter
    }

    /// Returns the counters of each manager that responds. The leader's include those of the nodes.
    pub fn traffic_by_manager(&self) -> BoxFuture<'_, BTreeMap<ManagerId, Counts>> {
        let managers = self.core.other_managers().into_iter().chain([self.core.me]);
        let requests = managers.map(|manager| async move {
            let counts = tokio::time::timeout(TIMEOUT, self.counts_at(manager)).await;
            Some((manager, counts.ok()??))
        });
        let responses = join_all(requests);
        Box::pin(async move { responses.await.into_iter().flatten().collect() })
    }

    async fn counts_at(&self, manager: ManagerId) -> Option<Counts> {
        if manager == self.core.me {
            return Some(self.traffic());
        }
        let request = Request::new(full(Bytes::new()));
        let reply = self
            .core
            .send_to_manager(manager, TRAFFIC_PATH, request)
            .await
            .ok()?;
        let body = Limited::new(reply.into_body(), MAX_RESPONSE_BYTES).collect();
        serde_json::from_slice(&body.await.ok()?.to_bytes()).ok()
    }

    /// Returns a service's load. Engines are queried only if it has a CPU target.
    pub(super) fn load_of(&self, service: ServiceId, spec: &ScaleSpec, meter: &Meter) -> Load {
        let mut load = meter.loads.get(&service).copied().unwrap_or_default();
        load.has_gaps = meter.has_gaps && spec.uses_traffic_metrics();
        if spec
            .targets
            .iter()
            .any(|(measure, _)| *measure == Measure::Cpu)
        {
            self.core.view(|view| {
                for task in view.cluster.tasks_of(service).filter(|task| task.is_live()) {
                    let cores = self.cores_of(view, task);
                    load.cores += cores.unwrap_or_default();
                    load.has_gaps |= cores.is_none();
                }
            });
        }
        load
    }

    /// Returns a task's CPU usage in cores. Usage during startup is ignored.
    fn cores_of(&self, view: &View<'_>, task: &Task) -> Option<f64> {
        match services::observe(view, task) {
            TaskObservation::Running => {
                let used = self.core.fleet.used_by(view.container_of_task(task)?)?;
                let nanos = used
                    .cpu_nanos
                    .filter(|_| clock::instant() < used.at + STALE)?;
                Some(nanos as f64 / 1e9)
            }
            TaskObservation::Unreachable => None,
            _ => Some(0.0),
        }
    }
}
