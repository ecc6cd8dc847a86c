//! Decides which tasks receive new connections, and how long existing ones may drain.
//!
//! A task receives no new connections once its shutdown is committed. Its container stops when no manager has a
//! connection to it, or the drain times out.
//!
//! **Invariant**: the result depends only on the state, so all managers and later leaders agree.

use std::time::Duration;

use api_compat::swarm::service_spec::{PublishMode, ServiceSpec};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, NodeId, Owner, Placement, ServiceId, Task};
use jiff::Timestamp;

use crate::Cluster;

/// How long a task may take to open its port after its last state change.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

impl Cluster {
    /// Returns true if a node is about to be shut down. Connections then prefer the replicas on other nodes.
    pub fn expects_shutdown(&self, node: NodeId) -> bool {
        self.node(node).is_none_or(|node| node.expects_shutdown())
    }

    /// Returns true if connections may be routed to the container: its task is live, or it is standalone and no deploy
    /// withholds it.
    pub fn accepts_connections(&self, container: ContainerId) -> bool {
        let is_plain = |placement: &Placement| placement.owner == Owner::Plain;
        let is_standalone = self
            .placement_of(container)
            .is_some_and(|known| is_plain(known) && !known.is_withheld());
        is_standalone || task_in(self, container).is_some_and(Task::is_live)
    }
}

/// Returns the task whose container this is.
pub fn task_in(cluster: &Cluster, container: ContainerId) -> Option<&Task> {
    match &cluster.placement_of(container)?.owner {
        Owner::Task { service, task, .. } => cluster.task(*service, *task).map(AsRef::as_ref),
        Owner::Plain => None,
    }
}

/// Returns true if the container has no health check, or has passed it. An engine that restarts with `live-restore` resets
/// the health to `starting`, so a task that was healthy stays so until a check fails.
pub fn is_healthy(cluster: &Cluster, container: &Container) -> bool {
    let was_healthy =
        || task_in(cluster, container.id).is_some_and(|it| it.state == TaskState::Running);
    container.is_healthy() || (container.health() == "starting" && was_healthy())
}

/// Returns the drain deadline of a stopping task. `None` if it stops immediately: it has terminated, its service
/// was removed, or it has no ingress port.
pub fn drains_until(cluster: &Cluster, task: &Task) -> Option<Timestamp> {
    if task.is_wanted() || task.has_ended() {
        return None;
    }
    let own = ServiceSpec::parse(cluster.spec_of(task)?).ok()?;
    let mut ports = own.ports.iter();
    let has_clients = ports.any(|port| port.mode == PublishMode::Ingress);
    // The current spec's drain timeout also applies to older tasks.
    let current = cluster.service(task.service)?.spec.read().ok()?;
    let until = task.desired_since.saturating_add(current.drain());
    has_clients.then(|| until.unwrap_or(Timestamp::MAX))
}

/// Returns the time by which the service's most recently started task should respond, or `None` if no task is live.
pub fn startup_deadline(cluster: &Cluster, service: ServiceId) -> Option<Timestamp> {
    let tasks = cluster.tasks_of(service).filter(|task| task.is_live());
    let until = tasks.map(|task| match task.state == TaskState::Assigned {
        true => Timestamp::MAX,
        false => (task.state_since.saturating_add(STARTUP_TIMEOUT)).unwrap_or(Timestamp::MAX),
    });
    until.max()
}
