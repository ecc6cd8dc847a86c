//! Builds the input of the service checks.
//!
//! **Invariant**: a container's task is identified by its labels, which any client can read.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::swarm::service_spec::{ServiceSpec, UpdateOrder};
use fake_engine::Container;
use fake_engine::checker::services::{self, FreeCapacity, Run, Running, ServiceListing};
use fake_engine::checker::{Contents, containers};
use flotilla_model::{Service, ServiceId, Task, TaskId};
use flotilla_state::Cluster;

use super::World;

/// The label that swarm mode puts on the container of a task.
const TASK: &str = "com.docker.swarm.task.id";

/// Returns the task that a container belongs to.
pub(super) fn run(container: &Container) -> Option<Run> {
    let label = |key: &str| {
        let mut labels = container.labels.iter();
        let found = labels.find(|(label, _)| label == key);
        found.map(|(_, value)| value.clone())
    };
    Some(Run {
        service: label(labels::SERVICE_ID)?,
        task: label(TASK)?,
        was_interrupted: container.was_interrupted && !container.has_succeeded,
        started: container.started.unwrap_or_default(),
        starts: container.starts,
    })
}

impl World {
    /// Returns the service violations of a settled cluster.
    pub(crate) fn service_violations(&self, listed: &ServiceListing) -> Vec<String> {
        services::check(
            &self.history(),
            listed,
            &self.capacities(),
            &self.contents(),
        )
    }

    /// Returns each node's free capacity. Running unmanaged containers use CPUs and ports without a reservation.
    fn capacities(&self) -> Vec<FreeCapacity> {
        let seen = self.seen();
        let capacities = seen.nodes().map(|node| {
            let name = node.name.to_string();
            let host = self.host(&name).into_iter();
            let unmanaged: Vec<_> = host
                .flat_map(|host| host.engine.containers())
                .filter(|container| {
                    container.phase.is_up() && self.request(container, &seen).is_none()
                })
                .collect();
            let used: u64 = unmanaged.iter().map(|container| container.cpu_nanos).sum();
            let used = used + seen.totals(node.id).claimed.cpu_nanos;
            let holders = seen.placements();
            let holders = holders.filter(|one| one.node == node.id && one.holds_resources);
            let claims = holders.flat_map(|one| &one.ports);
            let mut ports: BTreeSet<_> = claims.map(|claim| claim.port.number).collect();
            let bound = unmanaged.iter().flat_map(|container| &container.ports);
            ports.extend(bound.map(|port| port.number));
            FreeCapacity {
                node: name,
                id: node.id.to_string(),
                cpu_nanos: node.capacity().cpu_nanos.saturating_sub(used),
                ports,
            }
        });
        capacities.collect()
    }

    /// Returns the running stop-first tasks on ready nodes that share their slot with another running task.
    pub(crate) fn running(&self, now: &Cluster, engines: &[Contents]) -> Vec<Running> {
        if now.services().next().is_none() {
            return Vec::new();
        }
        let up = containers(engines).filter(|(_, one)| one.is_up);
        let tasks = up.filter_map(|(node, one)| {
            let run = one.run.as_ref()?;
            let task = now.task(run.service.parse().ok()?, run.task.parse().ok()?)?;
            Some((node, one, task))
        });
        let tasks: Vec<_> = tasks.collect();
        let is_alone = |task: &Task| {
            let slot = (task.service, task.slot);
            let same = tasks
                .iter()
                .filter(|(.., one)| (one.service, one.slot) == slot);
            same.count() == 1
        };
        // Few tasks share a slot, and the checks below are expensive.
        let others = tasks.iter().filter(|(.., task)| !is_alone(task));
        let running = others.filter_map(|(node, one, task)| {
            let service = now
                .service(task.service)
                .filter(|_| self.is_stop_first(task))?;
            let stop_requested = task.desired_since.max(task.state_since).as_nanosecond();
            let stop_requested = i64::try_from(stop_requested).unwrap_or(i64::MAX);
            self.is_ready(node).then(|| Running {
                slot: format!("{} {:?}", service.name, task.slot),
                name: one.name.clone(),
                started: one.run.as_ref().map_or(0, |run| run.started),
                stop_requested: (!task.is_live()).then_some(stop_requested),
            })
        });
        running.collect()
    }

    /// Returns true if the task's service has been exclusive ever since the task was created. Removing a node by force
    /// gives up its tasks, so those do not count.
    pub(crate) fn is_exclusive_run(&self, now: &Cluster, run: &Run) -> bool {
        let service = run.service.parse().ok().and_then(|id| now.service(id));
        let (Some(service), Ok(id)) = (service, run.task.parse::<TaskId>()) else {
            return false;
        };
        let node = now.task(service.id, id).and_then(|task| task.node);
        let mut numbers = self.last_not_exclusive(service.id) + 1..=service.tasks_created;
        node.is_none_or(|node| now.node(node).is_some())
            && numbers.any(|number| TaskId::nth(service.id, number) == id)
    }
}

/// Returns the changed services whose tasks may overlap, each with the number of tasks that it has created.
pub(crate) fn overlapping<'a>(
    before: &'a Cluster,
    now: &'a Cluster,
) -> impl Iterator<Item = (ServiceId, u64)> {
    let overlapping = changed(before, now).filter(|service| !is_stop_first_service(service));
    overlapping.map(|service| (service.id, service.tasks_created))
}

/// Returns true if both the current and the previous spec stop a task before starting its successor.
fn is_stop_first_service(service: &Arc<Service>) -> bool {
    let is_stop_first = |spec: ServiceSpec| {
        let orders = [spec.update.order, spec.rollback.order];
        !orders.contains(&UpdateOrder::StartFirst)
    };
    let specs = [Some(&service.spec), service.previous.as_ref()];
    let mut specs = specs.into_iter().flatten();
    specs.all(|spec| spec.read().is_ok_and(is_stop_first))
}

/// Returns the services that are not exclusive now, each with the number of tasks that it has created.
pub(crate) fn not_exclusive<'a>(
    before: &'a Cluster,
    now: &'a Cluster,
) -> impl Iterator<Item = (ServiceId, u64)> {
    let services = changed(before, now);
    let shared = services.filter(|service| !service.spec.read().is_ok_and(|it| it.is_exclusive()));
    shared.map(|service| (service.id, service.tasks_created))
}

/// Returns the services that differ from `before`. Parsing the specs of all others after each commit would be expensive.
fn changed<'a>(before: &'a Cluster, now: &'a Cluster) -> impl Iterator<Item = &'a Arc<Service>> {
    now.services().filter(move |service| {
        let known = before.service(service.id);
        known.is_none_or(|known| !Arc::ptr_eq(known, service))
    })
}
