//! Decides which tasks get new connections, and how long the connections that they have may go on.
//!
//! A task that is to stop gets no new ones from the commit that says so. Its container stops once no manager has a connection to
//! it left, or its time is over.
//!
//! **Invariant**: all of it follows from the state, so each manager and each later leader decides the same.

use std::time::Duration;

use api_compat::swarm::service_spec::{PublishMode, ServiceSpec};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{ContainerId, Owner, Placement, ServiceId, Task};
use jiff::Timestamp;

use crate::Cluster;

/// The time for which a task may begin to answer after its last step. Its program may have to open its port first.
const SOON: Duration = Duration::from_secs(30);

impl Cluster {
    /// Returns true if clients may be led to the container of a task: the task should run, and has not ended.
    pub fn takes_connections(&self, container: ContainerId) -> bool {
        let is_plain = |placement: &Placement| placement.owner == Owner::Plain;
        let is_no_task = self
            .placement_of(container)
            .is_some_and(|known| is_plain(known));
        is_no_task || self.task_in(container).is_some_and(Task::is_live)
    }

    /// The task whose container this is.
    pub fn task_in(&self, container: ContainerId) -> Option<&Task> {
        match &self.placement_of(container)?.owner {
            Owner::Task { service, task, .. } => self.task(*service, *task).map(AsRef::as_ref),
            Owner::Plain => None,
        }
    }

    /// The time until which the connections of a task that is to stop may go on. `None` if it stops at once: it has ended, its
    /// service is gone, or it has no port at the managers.
    pub fn drains_until(&self, task: &Task) -> Option<Timestamp> {
        if task.is_wanted() || task.has_ended() {
            return None;
        }
        let own = ServiceSpec::parse(self.spec_of(task)?).ok()?;
        let mut ports = own.ports.iter();
        let has_clients = ports.any(|port| port.mode == PublishMode::Ingress);
        // What the service says now counts, also for its older tasks.
        let wanted = self.service(task.service)?.spec.read().ok()?;
        let until = task.desired_since.saturating_add(wanted.drain());
        has_clients.then(|| until.unwrap_or(Timestamp::MAX))
    }

    /// The time by which the last task of the service that has started should answer. `None` if there is no task that should run.
    pub fn first_answer_by(&self, service: ServiceId) -> Option<Timestamp> {
        let tasks = self.tasks_of(service).filter(|task| task.is_live());
        let until = tasks.map(|task| match task.state == TaskState::Assigned {
            true => Timestamp::MAX,
            false => (task.state_since.saturating_add(SOON)).unwrap_or(Timestamp::MAX),
        });
        until.max()
    }
}
