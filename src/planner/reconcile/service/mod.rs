//! Decides what a service needs now: which tasks it lacks, which have to go, and which take the places of others.
//!
//! | question | file |
//! | --- | --- |
//! | Which tasks have ended, and how? | `ends.rs` |
//! | In which networks does the service have an address of its own? | `addresses.rs` |
//! | Is it time for a job with a schedule? | `runs.rs` |
//! | Which slots does the service have? | `slots.rs` |
//! | Does a slot get another task, and when? | `restarts.rs` |
//! | Is the task of a lost node replaced, or kept? | `failover.rs` |
//! | Which tasks take the places of others that run? | `update.rs` |
//! | May a task start that waits for its turn? | `starts.rs`, `exclusive.rs` |
//! | Which displaced tasks return to their nodes? | `respread.rs` |
//! | Which records and containers does nobody need any more? | `history.rs` |
//!
//! They are asked in this order. The first one with an answer is committed, and then all are asked again.
//!
//! **Invariant**: a slot has two tasks that run only while one replaces the other with `start-first`. All follows from the state and from what is
//! seen now, so any leader can go on at any time.

mod addresses;
mod exclusive;
mod failover;
mod history;
mod respread;
mod restarts;
mod runs;
mod slots;
mod starts;
mod termination;
#[cfg(test)]
mod tests;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Availability, NodeId, Service, ServiceId, Slot, Task, TaskId, TaskMove};
use flotilla_state::{Command, SAFE_MOVES, TaskStep};
use jiff::Timestamp;

use super::{Action, Job, Progress};
use crate::view::{Sight, View};

/// Limit for the steps in one command, which must fit into an entry of the log. The others follow from the next look.
const STEPS_AT_ONCE: usize = 5000;

/// A task, with what is seen of its container.
#[derive(Debug, Clone, Copy)]
struct Seen<'a> {
    task: &'a Task,
    sight: Sight,
    /// No node had room for it when it was last tried.
    lacks_room: bool,
    /// Its container has a reservation: it has not been seen to end.
    holds_resources: bool,
}

impl Seen<'_> {
    /// Returns true if it runs or is to run.
    fn is_live(&self) -> bool {
        self.task.is_live()
    }

    /// Returns true if the task has ended, and its container is out of sight and was not seen to stop. An unhealthy task
    /// ends before it is stopped.
    fn may_linger(&self) -> bool {
        let is_out_of_sight = matches!(self.sight, Sight::Unseen | Sight::Lost);
        self.task.has_ended() && self.holds_resources && is_out_of_sight
    }
}

/// A service with its tasks.
struct Scene<'a> {
    view: &'a View<'a>,
    service: &'a Service,
    spec: ServiceSpec,
    /// The tasks of each slot, oldest first.
    slots: BTreeMap<Slot, Vec<Seen<'a>>>,
    /// The nodes that do not meet its constraints.
    unfit: BTreeSet<NodeId>,
    /// The nodes that its tasks leave if they can.
    unwanted: BTreeSet<NodeId>,
}

/// What follows.
#[derive(Debug, Default)]
struct Next {
    steps: Vec<TaskStep>,
    /// The time until something else may follow by itself.
    again: Option<Duration>,
}

impl Next {
    fn step(&mut self, step: TaskStep) {
        self.steps.push(step);
    }

    fn want(&mut self, task: TaskId, desired: TaskState) {
        self.step(TaskStep::Want { task, desired });
    }

    fn look_again_in(&mut self, rest: Duration) {
        self.again = Some(self.again.map_or(rest, |again| again.min(rest)));
    }

    /// Returns true once `at` has come. Until then the service is looked at again at that time.
    fn is_due(&mut self, view: &View<'_>, at: Timestamp) -> bool {
        let rest = Duration::try_from(at.duration_since(view.now)).unwrap_or_default();
        if !rest.is_zero() {
            self.look_again_in(rest);
        }
        rest.is_zero()
    }
}

/// The time that is this long after another.
fn after(at: Timestamp, pause: Duration) -> Timestamp {
    at.saturating_add(pause).unwrap_or(Timestamp::MAX)
}

/// The next steps for a service, or for what is left of one that was removed.
pub(super) fn service(view: &View<'_>, progress: &Progress<'_>, id: ServiceId) -> Vec<Action> {
    let tasks: Vec<_> = view.cluster.tasks_of(id).collect();
    let seen = tasks.iter().map(|task| Seen {
        task,
        sight: view.sight(task),
        lacks_room: (progress.lacks_room)(id, task.id),
        holds_resources: view
            .placement_of_task(task)
            .is_some_and(|placement| placement.holds_resources),
    });
    let seen: Vec<_> = seen.collect();
    let service = view.cluster.service(id);
    let scene = service.and_then(|service| Scene::of(view, service, &seen));
    let mut next = Next::default();
    termination::noticed(view, progress, scene.as_ref(), &seen, &mut next);
    if let Some(scene) = &scene
        && next.steps.is_empty()
    {
        if let Some(command) = update::verdict(scene) {
            return vec![Action::Commit(command)];
        }
        let stages = [
            addresses::given,
            runs::slots_in_time,
            respread::cancel_failed,
            failover::advance,
            update::replaced,
            starts::due,
            respread::begin,
            history::over,
        ];
        for stage in stages {
            if next.steps.is_empty() {
                stage(scene, &mut next);
            }
        }
    }
    let unconfirmed = scene.as_ref().map(Scene::unconfirmed).unwrap_or_default();
    let mut removals = Vec::new();
    if next.steps.is_empty() {
        removals = history::forgotten(view, &seen, &unconfirmed, &mut next);
        removals.extend(termination::abandoned(view, &seen, &mut next));
    }
    if !next.steps.is_empty() {
        let made = service.map_or(0, |service| service.tasks_made);
        let steps = next.steps.into_iter().take(STEPS_AT_ONCE).collect();
        return vec![Action::Commit(Command::StepTasks {
            service: id,
            made,
            steps,
        })];
    }
    let removals = removals.into_iter();
    let removals = removals.map(|request| Action::Commit(Command::Remove { request }));
    let mut actions: Vec<_> = removals.chain(jobs(view, &seen, &unconfirmed)).collect();
    if let Some(scene) = &scene {
        let placed = starts::to_place(scene, &mut next);
        if !placed.is_empty() {
            actions.push(Action::PlaceTasks(id, placed));
        }
    }
    actions.extend(next.again.map(Action::LookAgain));
    actions
}

/// The command for a task whose container an engine has refused to make or start.
pub fn failed_task(view: &View<'_>, task: &Task, state: TaskState, why: String) -> Command {
    let service = view.cluster.service(task.service);
    let scene = service.and_then(|service| Scene::of(view, service, &[]));
    let fails_update = scene.is_some_and(|scene| update::is_failed_by(&scene, task));
    Command::StepTasks {
        service: task.service,
        made: 0,
        steps: vec![TaskStep::Ended {
            task: task.id,
            state,
            error: Some(why),
            exit_code: None,
            fails_update,
            still_runs: false,
            is_observed: false,
        }],
    }
}

/// Stops what is to run no longer, and removes the containers of tasks whose records go.
fn jobs(view: &View<'_>, seen: &[Seen<'_>], unconfirmed: &BTreeSet<TaskId>) -> Vec<Action> {
    let jobs = seen.iter().filter_map(|seen| {
        // Only its removal ensures that a delayed request does not start the container of an exclusive task.
        let must_go = seen.task.desired == TaskState::Remove || unconfirmed.contains(&seen.task.id);
        let is_over = seen.task.has_ended() && must_go;
        let has_stopped = matches!(seen.sight, Sight::Made | Sight::Ended(_));
        let job = if seen.sight.is_up() && !seen.is_live() {
            Job::StopTask
        } else if has_stopped && is_over {
            Job::RemoveTask
        } else {
            return None;
        };
        let placement = view.placement_of_task(seen.task)?;
        Some(Action::Run(placement.node, job(placement.container?)))
    });
    jobs.collect()
}

fn by_slot<'a>(seen: &[Seen<'a>]) -> BTreeMap<Slot, Vec<Seen<'a>>> {
    let mut sorted = seen.to_vec();
    sorted.retain(|seen| seen.task.moved != Some(TaskMove::Cancelled));
    sorted.sort_by_cached_key(|seen| (seen.task.slot, seen.task.number));
    let slots = sorted.chunk_by(|one, other| one.task.slot == other.task.slot);
    slots
        .map(|tasks| (tasks[0].task.slot, tasks.to_vec()))
        .collect()
}

impl<'a> Scene<'a> {
    /// `None` if nobody here can read the spec: then the tasks stay as they are.
    fn of(view: &'a View<'a>, service: &'a Service, seen: &[Seen<'a>]) -> Option<Self> {
        let spec = service.spec.read().ok()?;
        let unfit = view.unfit_for(&spec.task.placement);
        let unwanted = view.cluster.nodes().filter(|node| {
            node.availability == Availability::Drain
                || (node.is_ready() && unfit.contains(&node.id))
        });
        Some(Self {
            view,
            service,
            slots: by_slot(seen),
            unwanted: unwanted.map(|node| node.id).collect(),
            unfit,
            spec,
        })
    }

    /// Returns true if the task was made from the spec of now.
    fn is_current(&self, task: &Task) -> bool {
        self.service.is_current(task)
    }

    /// Returns true if all managers can follow cancelled moves and displaced tasks.
    fn has_safe_moves(&self) -> bool {
        self.view.cluster.feature_level() >= SAFE_MOVES
    }

    /// The tasks of an exclusive service that are not known to have stopped for good.
    fn unconfirmed(&self) -> BTreeSet<TaskId> {
        if !self.spec.is_exclusive() {
            return BTreeSet::new();
        }
        let slots = self.slots.values();
        let tasks = slots.flat_map(|tasks| exclusive::unconfirmed(self.view, tasks));
        tasks.map(|seen| seen.task.id).collect()
    }

    /// What a task should be in the end.
    fn goal(&self) -> TaskState {
        match self.spec.mode.is_job() {
            true => TaskState::Complete,
            false => TaskState::Running,
        }
    }
}
