//! Checks the services and tasks that the API reports against the containers on the engines.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_compat::swarm::service_spec::{Mode, PortConfig, PublishMode, ServiceSpec};
use api_compat::swarm::task_spec::{RestartCondition, RestartPolicy};
use api_compat::swarm::task_state::TaskState;

use super::{Action, Contents, EngineContainer, Operation, Outcome, containers};

/// The label by which a client identifies each spec that it submits.
pub const MARK: &str = "mark";
/// A transition that takes longer is considered stuck.
const STUCK_AFTER: Duration = Duration::from_secs(40);
/// The maximum restart backoff of a task.
const MAX_RESTART_DELAY: Duration = Duration::from_secs(60);
/// The time within which the cluster observes that a container is running.
const OBSERVATION_DELAY: Duration = Duration::from_secs(10);
/// The time after which the cluster no longer waits for an engine to stop a container.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A client's request about a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceAction {
    /// Creates a service.
    Create {
        /// The spec's [`MARK`] label.
        mark: String,
    },
    /// Updates a service.
    Update {
        /// The service's ID.
        service: String,
        /// The spec's [`MARK`] label.
        mark: String,
    },
    /// Rolls back to the previous spec.
    Rollback {
        /// The service's ID.
        service: String,
    },
    /// Removes a service.
    Remove {
        /// The service's ID.
        service: String,
    },
    /// Leaves the swarm, which removes all services.
    Leave,
}

/// The services of a cluster as clients see them.
#[derive(Debug, Clone, Default)]
pub struct ServiceListing {
    /// All services.
    pub services: Vec<Service>,
    /// Their tasks, and those of removed services, the oldest first.
    pub tasks: Vec<Task>,
    /// The number of finished tasks retained per slot.
    pub history: usize,
}

/// A service.
#[derive(Debug, Clone)]
pub struct Service {
    /// Its ID.
    pub id: String,
    /// Its current spec.
    pub spec: ServiceSpec,
    /// The state of its latest update. Empty if there was none.
    pub update: String,
    /// It is a job of a failed deploy, and reports that it gets no further tasks.
    pub is_cancelled: bool,
}

/// A task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    /// Its ID.
    pub id: String,
    /// Its service's ID.
    pub service: String,
    /// Its slot number, or its node's ID in a global service.
    pub slot: String,
    /// The name of its node, once it has one.
    pub node: String,
    /// True if it was created from the current spec.
    pub is_current: bool,
    /// The CPUs that its own spec reserves.
    pub cpu_nanos: u64,
    /// The ports that its own spec publishes.
    pub ports: Vec<PortConfig>,
    /// The restart policy of its own spec, if that is known.
    pub restart: Option<RestartPolicy>,
    /// It may run on no node: its team's quota has too little left, or one of its ports has another owner.
    pub is_barred: bool,
    /// The desired state.
    pub desired: TaskState,
    /// The observed state.
    pub state: TaskState,
    /// The reason why it failed or is pending.
    pub error: String,
    /// The time since its last change.
    pub idle: Duration,
    /// The time since its creation.
    pub age: Duration,
}

/// The task that a container belongs to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Run {
    /// The service's ID.
    pub service: String,
    /// The task's ID.
    pub task: String,
    /// Its last run ended because its engine shut down or crashed, and no earlier run had succeeded.
    pub was_interrupted: bool,
    /// When the container was last started, in nanoseconds since 1970.
    pub started: i64,
    /// How often the container was started.
    pub starts: u32,
}

/// The free capacity of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FreeCapacity {
    /// The node's name.
    pub node: String,
    /// Its ID.
    pub id: String,
    /// The CPUs that are neither reserved nor used by unmanaged containers.
    pub cpu_nanos: u64,
    /// The ports that are reserved on it, or used by unmanaged containers.
    pub ports: BTreeSet<u16>,
}

/// A running task container on a reachable node, of a service whose tasks must not overlap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Running {
    /// The service and slot.
    pub slot: String,
    /// The container's name.
    pub name: String,
    /// When it was started, in nanoseconds since 1970.
    pub started: i64,
    /// When its shutdown was requested, in nanoseconds since 1970. `None` if it should keep running.
    pub stop_requested: Option<i64>,
}

/// Returns the service violations of a settled cluster in which all nodes are ready and active.
pub fn check(
    history: &[Operation],
    listed: &ServiceListing,
    capacities: &[FreeCapacity],
    engines: &[Contents],
) -> Vec<String> {
    let mut violations = acknowledged(history, listed);
    violations.extend(outdated(history, listed));
    violations.extend(left_over(listed, engines));
    violations.extend(falsely_complete(listed, engines));
    for service in &listed.services {
        let context = ServiceCheck {
            service,
            slots: slots(service, &listed.tasks),
            capacities,
            engines,
        };
        violations.extend(context.slot_count());
        violations.extend(context.slots.keys().filter_map(|slot| context.slot(slot)));
        violations.extend(context.too_many_kept(listed.history));
        violations.extend(context.stuck_update());
    }
    violations
}

/// Reports tasks that started while another task of their slot was running. Valid at any time.
pub fn overlaps(running: &[Running]) -> Vec<String> {
    let mut slots: BTreeMap<_, Vec<&Running>> = BTreeMap::new();
    for one in running {
        slots.entry(&one.slot).or_default().push(one);
    }
    let mut violations = Vec::new();
    for runs in slots.values_mut() {
        runs.sort_by_key(|one| one.started);
        for (older, newer) in runs.iter().zip(runs.iter().skip(1)) {
            let name = &newer.name;
            let other = &older.name;
            let was_seen = newer.started - older.started > nanos(OBSERVATION_DELAY);
            match (newer.stop_requested, older.stop_requested) {
                (None, None) => violations.push(format!(
                    "{name} and {other} both have the desired state running"
                )),
                (None, Some(since)) if was_seen && newer.started < since + nanos(STOP_TIMEOUT) => {
                    violations.push(format!("{name} was started while {other} ran"));
                }
                _ => {}
            }
        }
    }
    violations
}

/// Lists the slots that run two exclusive tasks at once, on any engine, reachable or not. Must hold at every moment.
///
/// A second start of a container is not the start of a task: it takes a duplicate request that arrives after the task's
/// end.
pub fn exclusive_overlaps(
    engines: &[Contents],
    is_exclusive: impl Fn(&Run) -> bool,
) -> Vec<String> {
    let mut slots: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (node, one) in containers(engines).filter(|(_, one)| one.is_up) {
        let run = one.run.as_ref().filter(|run| run.starts == 1);
        // The name is `SERVICE.SLOT.TASK`.
        if let (Some(run), Some((slot, _))) = (run, one.name.rsplit_once('.')) {
            slots
                .entry((&run.service, slot))
                .or_default()
                .push((node, run));
        }
    }
    let shared = slots.into_iter().filter(|(_, runs)| runs.len() > 1);
    let violations = shared.filter_map(|((_, slot), runs)| {
        let runs = runs.into_iter().filter(|(_, run)| is_exclusive(run));
        let nodes: Vec<_> = runs.map(|(node, _)| node.to_string()).collect();
        (nodes.len() > 1)
            .then(|| format!("{slot} is exclusive and runs on {}", nodes.join(" and ")))
    });
    violations.collect()
}

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

/// Checks that acknowledged creates and removals have taken effect.
fn acknowledged(history: &[Operation], listed: &ServiceListing) -> Vec<String> {
    let creates =
        service_actions(history).filter_map(|(create, action)| match (action, &create.outcome) {
            (ServiceAction::Create { .. }, Outcome::Done { made: Some(id) }) => Some((create, id)),
            _ => None,
        });
    let violations = creates.filter_map(|(create, id)| {
        let removals = || service_actions(history).filter(|removal| removes(removal, create, id));
        let is_listed = listed.services.iter().any(|service| service.id == *id);
        let is_removed = removals().any(|(removal, _)| {
            // A concurrent removal may have preceded the create.
            removal.is_done() && removal.begun > create.ended
        });
        match (is_listed, is_removed) {
            (true, true) => Some(format!("service {id} was removed but still exists")),
            (false, false) if removals().next().is_none() => {
                Some(format!("service {id} was created but is missing"))
            }
            _ => None,
        }
    });
    violations.collect()
}

fn service_actions(history: &[Operation]) -> impl Iterator<Item = (&Operation, &ServiceAction)> {
    history
        .iter()
        .filter_map(|operation| match &operation.action {
            Action::Service(action) => Some((operation, action)),
            _ => None,
        })
}

/// Returns true if the request may have removed the service of this create.
fn removes((removal, action): &(&Operation, &ServiceAction), create: &Operation, id: &str) -> bool {
    let is_target = match action {
        ServiceAction::Remove { service } => service == id,
        ServiceAction::Leave => removal.may_take_effect_until() > create.begun,
        ServiceAction::Create { .. }
        | ServiceAction::Update { .. }
        | ServiceAction::Rollback { .. } => false,
    };
    is_target && removal.may_take_effect()
}

/// Reports services whose spec is not the last acknowledged one.
fn outdated(history: &[Operation], listed: &ServiceListing) -> Vec<String> {
    let was_rolled_back = |service: &Service| {
        let rollbacks = service_actions(history).filter(|(_, action)| match action {
            ServiceAction::Rollback { service: of } => *of == service.id,
            _ => false,
        });
        service.update.starts_with("rollback") || rollbacks.count() > 0
    };
    let services = listed
        .services
        .iter()
        .filter(|service| !was_rolled_back(service));
    let outdated = services.filter_map(|service| {
        let mark = service.spec.labels.get(MARK)?;
        let (given, _) = service_actions(history).find(|(_, action)| match action {
            ServiceAction::Create { mark: its } | ServiceAction::Update { mark: its, .. } => {
                its == mark
            }
            _ => false,
        })?;
        let later = service_actions(history).find_map(|(update, action)| match action {
            ServiceAction::Update { service: of, mark } => {
                let is_later = update.is_done() && update.begun > given.ended;
                (is_later && *of == service.id).then_some(mark)
            }
            _ => None,
        })?;
        let name = &service.spec.name;
        Some(format!(
            "{name} has the spec {mark}, and was given {later} after that"
        ))
    });
    outdated.collect()
}

/// Reports containers and tasks of removed services, and containers of pruned tasks.
fn left_over(listed: &ServiceListing, engines: &[Contents]) -> Vec<String> {
    let services: BTreeSet<_> = listed.services.iter().map(|service| &service.id).collect();
    let tasks: BTreeSet<_> = listed.tasks.iter().map(|task| &task.id).collect();
    let runs = containers(engines).filter_map(|(node, one)| Some((node, one, one.run.as_ref()?)));
    let left = runs.filter_map(|(node, one, run)| {
        let of = match (services.contains(&run.service), tasks.contains(&run.task)) {
            (false, _) => "a removed service",
            (true, false) => "a pruned task",
            (true, true) => return None,
        };
        Some(format!("{} on {node} is left over from {of}", one.name))
    });
    let orphans = listed.tasks.iter();
    let orphans = orphans.filter(|task| !services.contains(&task.service));
    let orphans =
        orphans.map(|task| format!("task {} is left over from a removed service", task.id));
    left.chain(orphans).collect()
}

/// Reports tasks that are marked complete although their engines stopped them.
fn falsely_complete(listed: &ServiceListing, engines: &[Contents]) -> Vec<String> {
    let is_complete = |id: &str| {
        let mut tasks = listed.tasks.iter();
        tasks.any(|task| task.id == id && task.state == TaskState::Complete)
    };
    let violations = containers(engines).filter(|(_, one)| {
        let run = one.run.as_ref();
        run.is_some_and(|run| run.was_interrupted && is_complete(&run.task))
    });
    violations
        .map(|(node, one)| {
            format!(
                "{} is complete, though the engine of {node} stopped it",
                one.name
            )
        })
        .collect()
}

type Slots<'a> = BTreeMap<&'a str, Vec<&'a Task>>;

/// Groups a service's tasks by slot.
fn slots<'a>(service: &Service, tasks: &'a [Task]) -> Slots<'a> {
    let mut slots = Slots::new();
    for task in tasks.iter().filter(|task| task.service == service.id) {
        slots.entry(&task.slot).or_default().push(task);
    }
    slots
}

/// A service with the context needed to check its tasks.
struct ServiceCheck<'a> {
    service: &'a Service,
    slots: Slots<'a>,
    capacities: &'a [FreeCapacity],
    engines: &'a [Contents],
}

impl Task {
    fn has_ended(&self) -> bool {
        self.state.is_terminal()
    }

    fn is_live(&self) -> bool {
        !self.has_ended() && self.desired <= TaskState::Complete
    }
}

impl ServiceCheck<'_> {
    fn name(&self) -> &str {
        &self.service.spec.name
    }

    fn slot_count(&self) -> Option<String> {
        let is_kept = |tasks: &&Vec<&Task>| {
            let mut tasks = tasks.iter();
            tasks.any(|task| task.desired != TaskState::Remove)
        };
        let kept = self.slots.values().filter(is_kept).count() as u64;
        let wanted = match self.service.spec.mode {
            Mode::Replicated { replicas } => replicas,
            Mode::ReplicatedJob { .. } if self.is_busy_job() => return None,
            _ if self.service.is_cancelled => return None,
            Mode::ReplicatedJob { total, .. } => total,
            // A node may have left, or refuse tasks.
            Mode::Global | Mode::GlobalJob => self.capacities.len() as u64,
        };
        let name = self.name();
        (kept != wanted).then(|| format!("{name} has {kept} slots instead of {wanted}"))
    }

    /// Returns true if a job is at its concurrency limit, so that its other slots must wait.
    fn is_busy_job(&self) -> bool {
        let live = self
            .slots
            .values()
            .flatten()
            .filter(|task| task.is_live())
            .count() as u64;
        matches!(self.service.spec.mode, Mode::ReplicatedJob { max_concurrent, .. } if live >= max_concurrent)
    }

    /// Returns the violation in one slot, if any.
    fn slot(&self, slot: &str) -> Option<String> {
        let tasks = &self.slots[slot];
        let violations = self.tasks_in(tasks).or_else(|| self.containers_in(tasks))?;
        let messages: Vec<_> = tasks.iter().map(|task| describe(task)).collect();
        let name = self.name();
        Some(format!(
            "{name}.{slot}: {violations} ({})",
            messages.join(", ")
        ))
    }

    fn tasks_in(&self, tasks: &[&Task]) -> Option<String> {
        let kept = tasks.iter().any(|task| task.desired != TaskState::Remove);
        let completed = tasks.iter().filter(|task| task.is_current);
        let completed = completed.filter(|task| task.state == TaskState::Complete);
        if self.service.spec.mode.is_job() && completed.count() > 1 {
            return Some("the job completed twice".to_owned());
        }
        let stopping = tasks
            .iter()
            .filter(|task| task.desired > TaskState::Complete);
        let is_stuck = |task: &&&Task| {
            let is_over = task.has_ended() && task.desired != TaskState::Remove;
            !is_over && task.idle > STUCK_AFTER + STOP_TIMEOUT
        };
        if let Some(stuck) = stopping.clone().find(is_stuck) {
            return Some(format!("{} is stuck in shutdown", stuck.id));
        }
        match tasks.iter().rfind(|task| task.is_live()) {
            Some(task) if self.service.is_cancelled && task.state != TaskState::Running => {
                (task.idle > STUCK_AFTER).then(|| "the cancelled job has a waiting task".to_owned())
            }
            None if self.service.is_cancelled => None,
            Some(task) => self.needless_wait(task, tasks),
            None if !kept || self.restarts_exhausted(tasks) || self.is_busy_job() => None,
            None => {
                let idle = tasks.iter().map(|task| task.idle).min()?;
                (idle > STUCK_AFTER).then(|| "it has no task".to_owned())
            }
        }
    }

    /// Returns a violation if a live task is needlessly waiting or outdated.
    fn needless_wait(&self, task: &Task, tasks: &[&Task]) -> Option<String> {
        // An update that is paused or waits for another slot has not reached this one yet.
        let is_over = ["", "completed", "rollback_completed"].contains(&&*self.service.update);
        let has_failed = |task: &&Task| task.is_current && task.has_ended();
        let may_be_old = !is_over || tasks.iter().any(has_failed);
        match task.state {
            TaskState::Running if !task.is_current && !may_be_old && task.idle > STUCK_AFTER => {
                Some("it runs from an old spec".to_owned())
            }
            TaskState::Running => None,
            // The task may still be in its restart backoff.
            _ if task.age <= STUCK_AFTER + MAX_RESTART_DELAY => None,
            TaskState::Pending if task.error.is_empty() => {
                Some("it is pending without a reason".to_owned())
            }
            TaskState::Pending if task.is_barred => None,
            TaskState::Pending => {
                let capacity = self
                    .capacities
                    .iter()
                    .find(|capacity| self.fits(task, capacity))?;
                let node = &capacity.node;
                let reason = &task.error;
                Some(format!("it waits though {node} has capacity: {reason}"))
            }
            state => Some(format!("it stays {state}")),
        }
    }

    /// Returns true if the task fits on the node.
    fn fits(&self, task: &Task, capacity: &FreeCapacity) -> bool {
        let spec = &self.service.spec;
        let is_eligible = !spec.mode.is_global() || task.slot == capacity.id;
        // A paused update replaces no further task, so an old one needs capacity for its own spec.
        let (cpu_nanos, ports) = match self.service.update.ends_with("paused") && !task.is_current {
            true => (task.cpu_nanos, &task.ports),
            false => (spec.task.resources.reserved_cpu_nanos, &spec.ports),
        };
        let ports = ports.iter().filter(|port| port.mode == PublishMode::Host);
        is_eligible
            && cpu_nanos <= capacity.cpu_nanos
            && ports
                .map(|port| port.published)
                .all(|port| !capacity.ports.contains(&port))
    }

    /// Returns true if the restart policy allows no further task in the slot.
    fn restarts_exhausted(&self, tasks: &[&Task]) -> bool {
        // A slot that a paused update has not reached follows the policy of its own spec.
        let is_unreached =
            self.service.update == "paused" && tasks.iter().all(|task| !task.is_current);
        let own = tasks
            .last()
            .and_then(|last| last.restart.as_ref())
            .filter(|_| is_unreached);
        let RestartPolicy {
            condition,
            max_attempts,
            ..
        } = *own.unwrap_or(&self.service.spec.task.restart);
        let ended: Vec<_> = tasks
            .iter()
            .filter(|task| task.is_current || own.is_some())
            .collect();
        let has_completed = ended
            .last()
            .is_some_and(|last| last.state == TaskState::Complete);
        let is_done = match condition {
            RestartCondition::None => !ended.is_empty(),
            RestartCondition::OnFailure => has_completed,
            RestartCondition::Any => self.service.spec.mode.is_job() && has_completed,
        };
        is_done || (max_attempts > 0 && ended.len() as u64 > max_attempts)
    }

    /// Returns a violation if a slot's running containers do not match its tasks.
    fn containers_in(&self, tasks: &[&Task]) -> Option<String> {
        let up = |task: &Task| {
            let is_its =
                |one: &EngineContainer| one.run.as_ref().is_some_and(|run| run.task == task.id);
            containers(self.engines)
                .filter(|(_, one)| one.is_up && is_its(one))
                .count()
        };
        let settled = tasks.iter().filter(|task| task.idle > STUCK_AFTER);
        let mut settled = settled.map(|task| (task, up(task)));
        let violations = settled.find(|(task, up)| match task.state {
            TaskState::Running if task.is_live() => *up != 1,
            _ => *up > 0,
        });
        violations.map(|(task, up)| format!("{} runs {up} times", task.id))
    }

    /// Reports slots that exceed the task history limit.
    fn too_many_kept(&self, history: usize) -> Vec<String> {
        let limit = |tasks: &[&Task]| {
            // A slot that a paused update has not reached needs the attempts that its own policy counts.
            let unreached = tasks
                .last()
                .filter(|last| self.service.update == "paused" && !last.is_current);
            let own = unreached.and_then(|last| last.restart.as_ref());
            let own = own.map_or(0, |policy| policy.max_attempts);
            let attempts = own.max(self.service.spec.task.restart.max_attempts);
            // The last task is always retained, because it determines whether the slot restarts.
            history.max(
                usize::try_from(attempts)
                    .unwrap_or(usize::MAX)
                    .saturating_add(1),
            )
        };
        let is_kept = |task: &&&Task| task.has_ended() && task.desired != TaskState::Remove;
        let count = |tasks: &[&Task]| {
            let kept = tasks.iter().filter(is_kept);
            kept.filter(|task| task.idle > STUCK_AFTER).count()
        };
        let over = self
            .slots
            .iter()
            .filter(|(_, tasks)| count(tasks) > limit(tasks));
        over.map(|(slot, tasks)| {
            let name = self.name();
            let count = count(tasks);
            let limit = limit(tasks);
            format!("{name}.{slot} keeps {count} ended tasks instead of {limit}")
        })
        .collect()
    }

    /// Reports an update that is still in progress although no task is waiting.
    fn stuck_update(&self) -> Option<String> {
        let Service { spec, update, .. } = self.service;
        let is_in_progress = ["updating", "rollback_started"].contains(&update.as_str());
        let mut tasks = self.slots.values().flatten();
        let pause = spec.update.monitor + spec.update.delay + spec.rollback.monitor;
        let is_quiet = |task: &&Task| {
            task.idle > STUCK_AFTER + pause && (!task.is_live() || task.state == TaskState::Running)
        };
        let is_stuck = is_in_progress && tasks.all(is_quiet);
        is_stuck.then(|| format!("the update of {} is stuck: {update}", spec.name))
    }
}

fn describe(task: &Task) -> String {
    let old = if task.is_current { "" } else { "old " };
    let id = &task.id;
    let state = task.state;
    let desired = task.desired;
    format!("{old}{id} {state}, to be {desired}")
}
