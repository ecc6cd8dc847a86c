//! Restarts exclusive containers, which their engines never restart.
//!
//! | container | committed state | action |
//! | --- | --- | --- |
//! | exited | no restart pending | commit a restart delay |
//! | exited | the delay has elapsed | start the container |
//! | running | restart pending | commit the restart |
//!
//! **Invariant**: a container restarts only in place, and only if no other engine may be running a predecessor or
//! successor.

use flotilla_model::Placement;
use flotilla_model::inventory::Container;
use flotilla_state::{Command, RestartStep};

use super::{Action, Job};
use crate::view::{View, moves};

/// Returns the actions for an exited container that still holds resources, or `None` if it will not restart. The list
/// is empty until the node is listed, because the observation may be stale.
pub(super) fn of_ended(
    view: &View<'_>,
    container: &Container,
    placement: &Placement,
) -> Option<Vec<Action>> {
    // There is no exit code if the container died with its host.
    if !placement.restarts_after(container.exit_code().unwrap_or(1)) {
        return None;
    }
    let action = match placement.restarts.due_in(view.now) {
        _ if !view.is_observable(placement.node) => return Some(Vec::new()),
        None => step(placement, RestartStep::Ended),
        Some(left) if !left.is_zero() => Action::Requeue(left),
        Some(_) if moves::must_not_start(view, placement) => {
            Action::Requeue(super::PREDECESSOR_REQUEUE_DELAY)
        }
        Some(_) => start(container, placement),
    };
    Some(vec![action])
}

/// Returns the action for a running container with a pending restart.
pub(super) fn of_started(
    view: &View<'_>,
    container: &Container,
    placement: &Placement,
) -> Option<Action> {
    placement.restarts.due?;
    let is_seen = container.state.is_up() && view.is_observable(placement.node);
    is_seen.then(|| match placement.restarts.is_stopped {
        // A client stopped it during the restart. The job stops it again.
        true => start(container, placement),
        false => step(placement, RestartStep::RunsAgain),
    })
}

fn start(container: &Container, placement: &Placement) -> Action {
    let container = container.id;
    let run = placement.run;
    Action::Run(placement.node, Job::Restart { container, run })
}

fn step(placement: &Placement, step: RestartStep) -> Action {
    Action::Commit(Command::Restart {
        request: placement.request,
        run: placement.run,
        step,
    })
}
