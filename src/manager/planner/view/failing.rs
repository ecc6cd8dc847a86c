//! Decides whether a service is failing: its tasks keep ending, or have failed and are not restarted.

use std::collections::BTreeSet;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Service, Task};
use jiff::SignedDuration;

use super::View;

/// The number of early exits in a row that make a crash loop.
const LOOP_LENGTH: u32 = 3;
/// A task that exits with 0 sooner than this has not done its work.
const SHORT_RUN: SignedDuration = SignedDuration::from_secs(5);
/// A loop is over once a task has run for twice as long as the last one, within these limits.
const MIN_RECOVERY: SignedDuration = SignedDuration::from_mins(1);
const MAX_RECOVERY: SignedDuration = SignedDuration::from_mins(5);
/// A failed task without a successor after this time gets none.
const SUCCESSOR_DELAY: SignedDuration = SignedDuration::from_secs(10);

impl View<'_> {
    /// Returns why a service is failing, or `None` if it is not.
    pub fn why_failing(&self, service: &Service) -> Option<String> {
        let tasks = self.cluster.tasks_of(service.id);
        let suspects = tasks.filter(|task| has_failed(task) || task.attempts.consecutive > 0);
        let slots: BTreeSet<_> = suspects.map(|task| task.slot).collect();
        slots.into_iter().find_map(|slot| {
            let tasks = || self.cluster.tasks_in(service.id, slot).map(AsRef::as_ref);
            let last = tasks().max_by_key(|task| task.number)?;
            let ended = tasks().filter(|task| task.has_ended());
            let ended = ended.max_by_key(|task| task.number);
            (service.is_current(last) && last.desired != TaskState::Remove)
                .then(|| self.why_slot_fails(service, last, ended))?
        })
    }

    /// `ended` is the slot's newest task that has ended, unless the history is off.
    fn why_slot_fails(
        &self,
        service: &Service,
        last: &Task,
        ended: Option<&Task>,
    ) -> Option<String> {
        let error = ended.and_then(|task| self.error_of(task));
        let cause = match ended {
            Some(task) if has_failed(task) => error.as_deref().unwrap_or("failed"),
            Some(task) if task.state == TaskState::Complete && run_time(task) < SHORT_RUN => {
                let is_job = service.spec.read().is_ok_and(|spec| spec.mode.is_job());
                (!is_job).then_some("its command exits at once")?
            }
            Some(_) => return None,
            None => "they are no longer kept",
        };
        if has_failed(last) && self.now.duration_since(last.state_since) > SUCCESSOR_DELAY {
            return Some(format!("a task has failed and is not restarted: {cause}"));
        }
        let recovery = ended.map_or(MIN_RECOVERY, |task| run_time(task) * 2);
        let recovery = recovery.clamp(MIN_RECOVERY, MAX_RECOVERY);
        let has_recovered = last.state == TaskState::Running
            && last
                .ran_at
                .is_some_and(|at| self.now.duration_since(at) >= recovery);
        (last.attempts.consecutive >= LOOP_LENGTH && !has_recovered)
            .then(|| format!("its tasks keep ending: {cause}"))
    }
}

fn has_failed(task: &Task) -> bool {
    matches!(task.state, TaskState::Failed | TaskState::Rejected)
}

fn run_time(task: &Task) -> SignedDuration {
    let ran = task.ran_at.map(|at| task.state_since.duration_since(at));
    ran.unwrap_or_default()
}
