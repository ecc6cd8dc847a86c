//! What is seen of the tasks of services: the steps that the state does not keep.
//!
//! **Invariant**: what a client is told about a task is what the cluster decides by.

use std::sync::Arc;
use std::time::Duration;

use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{NodeId, Placement, PortOrigin, PublishedPort, Service, Slot, Task, TaskMove};
use flotilla_state::Cause;

use super::{Image, View};

/// Part of the status message of a task that was added to spread its service again.
const RESPREAD: &str = "moved back to spread the service after a node loss";

/// What is seen of a task's container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sight {
    /// The task has no node.
    Unplaced,
    /// Its node has been chosen, and has no container yet.
    Unmade,
    /// The container was never started.
    Made,
    /// It runs, and its health check has not passed yet.
    Starting,
    /// It runs.
    Running,
    /// It runs, and its health check fails.
    Unhealthy,
    /// It has ended, with this exit code if its engine knows it.
    Ended(Option<i32>),
    /// Somebody has removed it, or its node has left the cluster.
    Gone,
    /// Its node does not answer. The container may run.
    Unseen,
    /// Its node is lost, and the container does not need that one.
    Lost,
}

impl Sight {
    /// Returns true if the container runs, as far as anybody can see.
    pub const fn is_up(self) -> bool {
        matches!(self, Self::Starting | Self::Running | Self::Unhealthy)
    }

    /// Returns true if the container may run.
    pub const fn may_run(self) -> bool {
        self.is_up() || matches!(self, Self::Unseen)
    }
}

/// A task as clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShownTask {
    /// Its state.
    pub state: TaskState,
    /// The state in words.
    pub message: String,
    /// What went wrong, or what it waits for.
    pub error: Option<String>,
}

/// The numbers of a service's tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ServiceStatus {
    /// Those that run, as far as anybody can see.
    pub running: u64,
    /// Those that should.
    pub desired: u64,
    /// Those of the latest run of a job that have completed.
    pub completed: u64,
}

impl View<'_> {
    /// The placement of a task's container. `None` before it has a node, and once the container is removed.
    pub fn placement_of_task(&self, task: &Task) -> Option<&Arc<Placement>> {
        // A container that a node has brought back is adopted under the same request, but not as the task's.
        let placement = self.cluster.placement(task.request?);
        placement.filter(|placement| placement.is_of_task())
    }

    /// The container of a task, if its node has listed it.
    pub fn container_of_task(&self, task: &Task) -> Option<&Arc<Container>> {
        let placement = self.placement_of_task(task)?;
        self.inventory.get(&placement.container?)
    }

    /// The image of tasks that were made from this reference with a digest. Only an engine that has pulled an image knows its
    /// digest: one that got it from another node does not.
    pub fn image_of_tasks(&self, reference: &str) -> Option<Image> {
        let (_, digest) = reference.split_once('@')?;
        let names_it = |spec: &str| {
            spec.contains(digest)
                && ServiceSpec::parse(spec).is_ok_and(|spec| spec.task.container.image == reference)
        };
        let services = self.cluster.services();
        services
            .filter(|service| service.spec.text.contains(digest))
            .flat_map(|service| self.cluster.tasks_of(service.id))
            .filter_map(|task| Some((self.container_of_task(task)?, self.cluster.spec_of(task)?)))
            .filter(|(_, spec)| names_it(spec))
            .find_map(|(container, _)| self.image(&container.image()?.1))
    }

    /// What is seen of a task's container.
    pub fn sight(&self, task: &Task) -> Sight {
        if task.request.is_none() {
            return Sight::Unplaced;
        }
        let Some(placement) = self.placement_of_task(task) else {
            return Sight::Gone;
        };
        if self.lost_in(placement.node) == Some(Duration::ZERO)
            && !self.needs_its_node(placement)
            && !self.still_serves(placement)
            && !self.awaits_confirmed_loss(task)
        {
            return Sight::Lost;
        }
        let node = self.inventory.node(placement.node);
        if !node.is_some_and(|node| node.is_up() && node.is_listed) {
            return Sight::Unseen;
        }
        let Some(id) = placement.container else {
            return Sight::Unmade;
        };
        match self.inventory.get(&id) {
            Some(container) => seen(container),
            // The engine is asked whether it is gone.
            None => Sight::Unseen,
        }
    }

    /// Returns true if the container can run on no other node: one of its volumes is there, or the service has one task for
    /// each node. Then it waits for its node.
    pub fn needs_its_node(&self, placement: &Placement) -> bool {
        let is_there = |name: &String| {
            let volume = self.cluster.volume(placement.realm, name);
            volume.is_some_and(|volume| volume.residence.bound().is_some())
        };
        placement.is_of_global_service() || placement.volumes.iter().any(is_there)
    }

    /// Returns true if the task belongs to an exclusive service and may run on a node that is down. It is replaced only once the
    /// node returns or an operator confirms that its machine is off.
    pub fn awaits_confirmed_loss(&self, task: &Task) -> bool {
        let is_in_doubt = self.placement_of_task(task).is_some_and(|placement| {
            let node = self.cluster.node(placement.node);
            placement.container.is_some()
                && node.is_some_and(|node| node.is_down() && !node.confirmed_lost)
        });
        let may_have_started =
            task.desired > TaskState::Ready && task.moved != Some(TaskMove::Cancelled);
        is_in_doubt && may_have_started && self.is_exclusive_task(task)
    }

    /// The node that has yet to remove the task's container and may run it until then, unless it is confirmed lost.
    pub fn node_with_leftover(&self, task: &Task) -> Option<NodeId> {
        let stone = self.cluster.tombstone(task.request?)?;
        let may_run = stone.cause == Cause::RemovalDeferred
            && task.exit_code.is_none()
            && task.desired > TaskState::Ready
            && !self.cluster.node(stone.node)?.confirmed_lost;
        may_run.then_some(stone.node)
    }

    /// Returns true if the task's service is exclusive by its current spec.
    pub(super) fn is_exclusive_task(&self, task: &Task) -> bool {
        let service = self.cluster.service(task.service);
        service.is_some_and(|service| service.spec.read().is_ok_and(|spec| spec.is_exclusive()))
    }

    /// The reason why a container that is no task cannot start with a port that it publishes: a service has it on all managers.
    pub(super) fn port_of_a_service(&self, container: &Container) -> Option<String> {
        let placement = self.cluster.placement(container.request?)?;
        let mut ports = placement.ports.iter();
        ports.find_map(|claim| {
            let PublishedPort {
                protocol, number, ..
            } = claim.port;
            let is_meant = claim.port.address.is_none() && claim.origin != PortOrigin::Exposed;
            let service = self.cluster.service_at(protocol, number)?;
            (is_meant && !placement.is_of_task()).then(|| {
                format!(
                    "port {number}/{protocol} is already in use by service {}, on all managers: publish another port",
                    service.name
                )
            })
        })
    }

    /// A task as clients see it. Why it waits for a node is not known here.
    pub fn shown_task(&self, task: &Task) -> ShownTask {
        let state = self.shown_state(task);
        let message = match task.respread_target() {
            Some(_) => format!("{} ({RESPREAD})", state.message()),
            None => state.message().to_owned(),
        };
        let error = task.error.clone();
        let error = error.or_else(|| self.waits_for_confirmed_loss(task));
        ShownTask {
            state,
            message,
            error: error.or_else(|| self.waits_for_node(task)),
        }
    }

    fn shown_state(&self, task: &Task) -> TaskState {
        if task.has_ended() {
            return task.state;
        }
        match self.sight(task) {
            Sight::Unplaced => TaskState::Pending,
            Sight::Unmade => TaskState::Preparing,
            Sight::Made if task.desired < TaskState::Running => TaskState::Ready,
            Sight::Made | Sight::Starting => TaskState::Starting.max(task.state),
            Sight::Running => TaskState::Running,
            Sight::Unhealthy | Sight::Ended(_) | Sight::Gone | Sight::Unseen | Sight::Lost => {
                task.state
            }
        }
    }

    /// What a task should be, as clients see it: what has ended should run no more, nor should what the
    /// service does without.
    pub fn shown_desired(&self, task: &Task) -> TaskState {
        let has_completed =
            task.desired == TaskState::Complete && task.state == TaskState::Complete;
        match (task.has_ended() && !has_completed) || self.is_spared(task) {
            true => TaskState::Shutdown.max(task.desired),
            false => task.desired,
        }
    }

    /// Returns true if the service does without the task for now: it is global, and the node is down. Nobody waits for that.
    pub fn is_spared(&self, task: &Task) -> bool {
        matches!(task.slot, Slot::OnNode(_)) && self.is_away(task)
    }

    /// Returns true if the task has not ended, and its node is down.
    fn is_away(&self, task: &Task) -> bool {
        let node = task.node.and_then(|node| self.cluster.node(node));
        !task.has_ended() && node.is_some_and(|node| node.is_down())
    }

    /// The reason why a task of an exclusive service is not replaced, or does not start.
    pub fn waits_for_confirmed_loss(&self, task: &Task) -> Option<String> {
        let node = if task.has_ended() {
            None
        } else if self.awaits_confirmed_loss(task) {
            // Confirming the loss would not move a task that needs its node.
            let placement = self.placement_of_task(task)?;
            task.node.filter(|_| !self.needs_its_node(placement))
        } else if task.is_live() && task.state < TaskState::Running {
            let slot = self.cluster.tasks_in(task.service, task.slot);
            let mut former = slot.filter(|former| former.number < task.number);
            let in_doubt = former.find(|former| self.blocks_exclusive_slot(former));
            in_doubt?.node
        } else {
            None
        };
        let name = self.node_name(node?);
        Some(format!(
            "node {name} is down and may still run this exclusive task: it waits until the node is back, or for \
             `flotilla node confirm-lost {name}`"
        ))
    }

    /// Returns true if the successors of an exclusive task wait for its node, which is down.
    fn blocks_exclusive_slot(&self, task: &Task) -> bool {
        let Some(placement) = self.placement_of_task(task) else {
            let node = self.node_with_leftover(task);
            return node.is_some_and(|node| self.cluster.is_down(node))
                && self.is_exclusive_task(task);
        };
        let has_run = task.ran_at.is_some() || task.exit_code.is_some();
        (placement.holds_resources || !has_run) && self.awaits_confirmed_loss(task)
    }

    /// The reason why nothing is heard of a task that should run.
    fn waits_for_node(&self, task: &Task) -> Option<String> {
        let node = task.node.filter(|_| task.is_live())?;
        let known = self.cluster.node(node).filter(|node| node.is_down())?;
        Some(format!("node {} is {}", known.name, known.status))
    }

    /// The numbers of a service's tasks, by the state alone. `desired` is what its spec asks for; global services ask for what
    /// there is.
    pub fn service_status(&self, service: &Service, desired: Option<u64>) -> ServiceStatus {
        let tasks = || self.cluster.tasks_of(service.id);
        let count = |is_counted: &dyn Fn(&Task) -> bool| {
            tasks().filter(|task| is_counted(task)).count() as u64
        };
        let is_of_this_run = |task: &Task| task.job_iteration == service.job_iteration;
        ServiceStatus {
            running: count(&|task| task.state == TaskState::Running && !self.is_away(task)),
            desired: desired
                .unwrap_or_else(|| count(&|task| task.is_live() && !self.is_spared(task))),
            completed: count(&|task| is_of_this_run(task) && task.state == TaskState::Complete),
        }
    }
}

fn seen(container: &Container) -> Sight {
    match container.state {
        RunState::Created => Sight::Made,
        RunState::Exited | RunState::Dead | RunState::Removing => {
            Sight::Ended(container.exit_code())
        }
        RunState::Running | RunState::Paused | RunState::Restarting => match container.health() {
            "starting" => Sight::Starting,
            "unhealthy" => Sight::Unhealthy,
            _ => Sight::Running,
        },
    }
}
