//! Replaces tasks that run: because the service has another spec, or because they have to leave their node.
//!
//! An update has no memory of its own. What it has done is seen from the tasks, and what they lack is done next.
//!
//! **Invariant**: an update ends, or says why it is paused. Slots whose nodes do not answer are replaced later.

use std::sync::Arc;
use std::time::Duration;

use api_compat::swarm::service_spec::{FailureAction, UpdateConfig, UpdateOrder};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Placement, Slot, Task, Update, UpdateState};
use flotilla_state::{Command, ServiceChange, TaskStep};

use super::{Next, Scene, Seen, after, failover, restarts, termination};
use crate::view::Sight;

/// The time after which a task stops whose successor has no room beside it. A new leader finds no room until it has heard from the
/// nodes.
const MAKES_ROOM: Duration = Duration::from_secs(2);

/// Returns true if the end of this task now counts as a failure of the update.
pub(super) fn is_failed_by(scene: &Scene<'_>, task: &Task) -> bool {
    let update = scene.service.update.as_ref();
    update.is_some_and(|update| {
        update.state.is_under_way()
            && is_of(scene, update, task)
            && task.is_wanted()
            && task.attempts.all == 0
            && termination::is_early(task, scene.view.now, scene.update_config().monitor)
    })
}

/// Returns true if the update has made the task.
fn is_of(scene: &Scene<'_>, update: &Update, task: &Task) -> bool {
    scene.is_current(task) && task.created_at >= update.started_at
}

/// What follows if too many of the new tasks have failed.
pub(super) fn verdict(scene: &Scene<'_>) -> Option<Command> {
    let (service, config) = (scene.service, scene.update_config());
    let update = service.update.as_ref()?;
    let share = ratio(update.failures, update.slots);
    if !update.state.is_under_way() || update.failures == 0 || share <= config.max_failure_ratio {
        return None;
    }
    let tasks = scene.slots.values().flatten().map(|seen| seen.task);
    let failed = tasks.filter(|task| is_of(scene, update, task) && task.has_ended());
    let failed = failed.max_by_key(|task| task.number);
    let of = failed.map_or_else(String::new, |task| format!(" of task {}", task.id));
    let why = |what: &str| format!("{what} due to failure or early termination{of}");
    let is_rollback = update.state.is_rollback();
    let change = match config.failure_action {
        FailureAction::Continue => return None,
        FailureAction::Rollback if !is_rollback && can_go_back(scene) => {
            let change = ServiceChange::Rollback {
                why: why("update rolled back"),
                is_automatic: true,
            };
            return Some(Command::UpdateService {
                service: service.id,
                version: service.version,
                change,
            });
        }
        FailureAction::Pause | FailureAction::Rollback if is_rollback => TaskStep::Update {
            state: UpdateState::RollbackPaused,
            message: why("rollback paused"),
        },
        FailureAction::Pause | FailureAction::Rollback => TaskStep::Update {
            state: UpdateState::Paused,
            message: why("update paused"),
        },
    };
    Some(Command::StepTasks {
        service: service.id,
        made: service.tasks_made,
        steps: vec![change],
    })
}

/// Returns true if there is a previous spec, and no other service has its ports by now.
fn can_go_back(scene: &Scene<'_>) -> bool {
    let (cluster, service) = (scene.view.cluster, scene.service);
    let previous = service.previous.as_ref();
    previous.is_some_and(|previous| {
        cluster
            .check_published_free(service.id, &previous.ports)
            .is_ok()
    })
}

fn ratio(failures: u64, slots: u64) -> f64 {
    let few = |count: u64| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
    few(failures) / few(slots.max(1))
}

/// What a slot needs whose tasks run.
enum Need {
    /// Nothing.
    Nothing,
    /// Its new task does not run yet, or not for long enough.
    Patience,
    /// A task that takes the place of this one, which has to leave its node.
    OtherNode,
    /// A task from the spec of now.
    Update,
}

pub(super) fn replaced(scene: &Scene<'_>, next: &mut Next) {
    if scene.spec.mode.is_job() {
        return complete(scene, next);
    }
    let mut waiting = 0;
    let mut outdated = Vec::new();
    let mut serving = ServingSlots::of(scene);
    for (slot, tasks) in &scene.slots {
        if failover::is_pending(tasks) {
            let update = scene.service.update.as_ref();
            let has_standby = tasks.iter().filter(|seen| seen.is_live()).count() > 1;
            waiting += usize::from(has_standby && update.is_some_and(|it| it.state.is_under_way()));
            continue;
        }
        retire_former(scene, tasks, &mut serving, next);
        match need(scene, tasks, next) {
            Need::Nothing => {}
            Need::Patience => waiting += 1,
            Need::OtherNode => replace(scene, *slot, tasks, next),
            Need::Update => outdated.push((*slot, tasks.as_slice())),
        }
    }
    let config = scene.update_config();
    let is_paused = scene
        .service
        .update
        .as_ref()
        .is_some_and(|one| one.state.is_paused());
    let at_once = match config.parallelism {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    };
    if is_paused {
        return;
    }
    if outdated.is_empty() && waiting == 0 && next.steps.is_empty() {
        return complete(scene, next);
    }
    // What does not run is replaced first: nobody misses it.
    outdated.sort_by_key(|(slot, tasks)| (tasks.iter().any(|seen| seen.sight.is_up()), *slot));
    let some = outdated.into_iter().take(at_once.saturating_sub(waiting));
    some.for_each(|(slot, tasks)| replace(scene, slot, tasks, next));
}

/// Keeps moves from stopping all replicas together. Unlike updates they are not paced, so that a drain ends soon.
struct ServingSlots {
    /// The number of slots with a running task.
    serving: usize,
    /// True if a slot without one is about to get one.
    is_recovering: bool,
}

impl ServingSlots {
    fn of(scene: &Scene<'_>) -> Self {
        let is_starting = |seen: &Seen<'_>| {
            let is_first = seen.task.attempts.all == 0;
            seen.is_live() && is_first && matches!(seen.sight, Sight::Made | Sight::Starting)
        };
        let slots = || scene.slots.values();
        let mut idle = slots().filter(|tasks| !tasks.iter().any(serves));
        Self {
            serving: slots().filter(|tasks| tasks.iter().any(serves)).count(),
            is_recovering: idle.any(|tasks| tasks.iter().any(is_starting)),
        }
    }

    /// Returns true if one more slot may go out of service, and counts it. The last one waits until another one is back.
    const fn interrupt_one(&mut self) -> bool {
        if self.serving <= 1 && self.is_recovering {
            return false;
        }
        self.serving = self.serving.saturating_sub(1);
        self.is_recovering = true;
        true
    }
}

fn serves(seen: &Seen<'_>) -> bool {
    seen.is_live() && seen.sight == Sight::Running
}

/// Has those tasks of a slot stop whose successor runs, or waits for nothing but their end.
fn retire_former(
    scene: &Scene<'_>,
    tasks: &[Seen<'_>],
    serving: &mut ServingSlots,
    next: &mut Next,
) {
    let newest = (0..tasks.len()).rev().find(|at| {
        let seen = &tasks[*at];
        seen.is_live()
            && (seen.sight == Sight::Running || is_next(scene, seen, &tasks[..*at], next))
    });
    let (former, successors) = tasks.split_at(newest.unwrap_or_default());
    let is_interrupted = former.iter().any(serves) && !successors.iter().any(serves);
    if is_interrupted && is_moved(scene, former) && !serving.interrupt_one() {
        return;
    }
    let former = former.iter().filter(|seen| seen.is_live());
    former.for_each(|seen| next.want(seen.task.id, TaskState::Shutdown));
}

/// Returns true if a task will start at once when those before it have stopped: its container is made, or has room only then.
fn is_next(scene: &Scene<'_>, seen: &Seen<'_>, former: &[Seen<'_>], next: &mut Next) -> bool {
    if !stops_first(scene, former) {
        return false;
    }
    let task = seen.task;
    let due = match seen.sight == Sight::Made {
        true => task.not_before,
        false if seen.lacks_room && !is_moved(scene, former) => task
            .not_before
            .max(Some(after(task.created_at, MAKES_ROOM))),
        false => return false,
    };
    due.is_none_or(|at| next.is_due(scene.view, at))
}

/// Returns true if the tasks that run in a slot have to stop before the next one starts.
pub(super) fn stops_first(scene: &Scene<'_>, former: &[Seen<'_>]) -> bool {
    let config = match is_moved(scene, former) {
        true => &scene.spec.update,
        false => scene.update_config(),
    };
    config.order == UpdateOrder::StopFirst
}

/// Returns true if the tasks that run in a slot are replaced only to move them to other nodes.
fn is_moved(scene: &Scene<'_>, former: &[Seen<'_>]) -> bool {
    let mut live = former.iter().filter(|seen| seen.is_live());
    live.all(|seen| scene.is_current(seen.task) || has_to_leave(scene, seen))
}

fn need(scene: &Scene<'_>, tasks: &[Seen<'_>], next: &mut Next) -> Need {
    let Some(newest) = tasks.iter().rfind(|seen| seen.is_live()) else {
        return Need::Nothing;
    };
    // Even if its first successor has failed, or the update is paused.
    if has_to_leave(scene, newest) {
        return Need::OtherNode;
    }
    // The service went back before this one ran.
    let goes_on = |seen: &Seen<'_>| {
        seen.is_live() && seen.sight == Sight::Running && scene.is_current(seen.task)
    };
    if !scene.is_current(newest.task) && tasks.iter().any(goes_on) {
        next.want(newest.task.id, TaskState::Shutdown);
        return Need::Nothing;
    }
    let is_silent = newest.sight == Sight::Unseen;
    if !scene.is_current(newest.task) {
        let has_chance = restarts::next_in(scene, newest.task.slot, tasks).is_some();
        return match has_chance && !is_silent {
            true => Need::Update,
            false => Need::Nothing,
        };
    }
    let update = scene.service.update.as_ref();
    let update = update.filter(|update| update.state.is_under_way());
    let is_first = newest.task.attempts.all == 0;
    if !update.is_some_and(|update| is_of(scene, update, newest.task)) || !is_first || is_silent {
        return Need::Nothing;
    }
    let delay = scene.update_config().delay;
    let is_settled = match newest.task.ran_at {
        Some(ran_at) => next.is_due(scene.view, after(ran_at, delay)),
        None => !is_node_there(scene, newest.task.slot),
    };
    match is_settled {
        true => Need::Nothing,
        false => Need::Patience,
    }
}

/// Returns false if the slot belongs to a node that is away: no update waits for that.
fn is_node_there(scene: &Scene<'_>, slot: Slot) -> bool {
    match slot {
        Slot::Replica(_) => true,
        Slot::OnNode(node) => {
            let node = scene.view.cluster.node(node);
            node.is_some_and(|node| node.is_ready())
        }
    }
}

/// Returns true if the task runs on a node that is drained or no longer meets its constraints, and can run elsewhere.
fn has_to_leave(scene: &Scene<'_>, seen: &Seen<'_>) -> bool {
    let view = scene.view;
    let can_move = |placement: &Arc<Placement>| {
        scene.unwanted.contains(&placement.node) && !view.needs_its_node(placement)
    };
    !scene.unwanted.is_empty() && view.placement_of_task(seen.task).is_some_and(can_move)
}

/// Gives a slot another task. The old one runs on until that is made, or until it runs.
fn replace(scene: &Scene<'_>, slot: Slot, tasks: &[Seen<'_>], next: &mut Next) {
    // The last attempt may have failed. Then the next one waits for its time, like any restart.
    let Some(mut step) = restarts::next_in(scene, slot, tasks) else {
        return;
    };
    let live: Vec<_> = tasks.iter().filter(|seen| seen.is_live()).collect();
    // Only one that runs is worth keeping until then.
    let kept = live.iter().rfind(|seen| {
        seen.sight == Sight::Running
            || (seen.sight == Sight::Unseen && seen.task.state == TaskState::Running)
    });
    let kept = kept.map(|seen| seen.task.id);
    if let TaskStep::Add {
        desired,
        not_before: None,
        ..
    } = &mut step
        && kept.is_some()
        && !stops_first(scene, tasks)
    {
        *desired = TaskState::Running;
    }
    let given_up = live
        .iter()
        .map(|seen| seen.task.id)
        .filter(|task| Some(*task) != kept);
    given_up.for_each(|task| next.want(task, TaskState::Shutdown));
    next.step(step);
}

/// Ends the update once its last tasks have run for long enough.
fn complete(scene: &Scene<'_>, next: &mut Next) {
    let update = scene.service.update.as_ref();
    let Some(update) = update.filter(|update| update.state.is_under_way()) else {
        return;
    };
    let monitor = scene.update_config().monitor;
    let tasks = scene.slots.values().flatten().filter(|seen| seen.is_live());
    let made = tasks.filter(|seen| is_of(scene, update, seen.task) && seen.task.attempts.all == 0);
    let last = made.filter_map(|seen| seen.task.ran_at).max();
    if last.is_none_or(|last| next.is_due(scene.view, after(last, monitor))) {
        let (state, message) = match update.state.is_rollback() {
            true => (UpdateState::RollbackCompleted, "rollback completed"),
            false => (UpdateState::Completed, "update completed"),
        };
        let message = message.to_owned();
        next.step(TaskStep::Update { state, message });
    }
}

impl Scene<'_> {
    pub(super) fn update_config(&self) -> &UpdateConfig {
        let update = self.service.update.as_ref();
        match update.is_some_and(|update| update.state.is_rollback()) {
            true => &self.spec.rollback,
            false => &self.spec.update,
        }
    }
}
