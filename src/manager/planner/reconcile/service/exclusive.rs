//! Decides when a task of an exclusive service is known to have stopped permanently.
//!
//! **Invariant**: no timeout counts as proof. Only the task's engine or an operator can confirm that it does not run.

use super::ObservedTask;
use crate::view::{TaskObservation, View, services};

/// Returns the tasks of a slot that should stop, and whose containers may run or may still be started by a delayed
/// request.
pub(super) fn unconfirmed<'a>(
    view: &'a View<'a>,
    tasks: &'a [ObservedTask<'a>],
) -> impl Iterator<Item = &'a ObservedTask<'a>> {
    // The tasks before the last one that ran were confirmed before it started.
    let last_run = tasks.iter().rposition(|seen| seen.task.ran_at.is_some());
    let numbered = tasks.iter().enumerate();
    let unconfirmed = numbered.filter(move |(at, seen)| {
        let may_start = seen.task.exit_code.is_none() && last_run.is_none_or(|last| *at > last);
        !seen.is_live()
            && match seen.observation {
                TaskObservation::Created
                | TaskObservation::Starting
                | TaskObservation::Running
                | TaskObservation::Unhealthy => true,
                TaskObservation::Unreachable => seen.holds_resources || may_start,
                TaskObservation::Gone => {
                    last_run.is_none_or(|last| *at >= last)
                        && services::node_with_leftover(view, seen.task).is_some()
                }
                TaskObservation::Unplaced
                | TaskObservation::NotCreated
                | TaskObservation::Ended(_)
                | TaskObservation::Lost => false,
            }
    });
    unconfirmed.map(|(_, seen)| seen)
}
