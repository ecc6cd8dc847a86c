//! Decides when the cluster starts a container again that has ended, and that must not run twice: its engine never does.
//!
//! | the container | the state | follows |
//! | --- | --- | --- |
//! | has ended | nothing yet | commit: it is to start after a pause |
//! | has ended | the pause is over | its engine starts it |
//! | runs | it waits for its start | commit: it runs again |
//!
//! **Invariant**: it is started only where it is, and only if no other engine may run a former one, or a later one.

use flotilla_model::Placement;
use flotilla_model::inventory::Container;
use flotilla_state::{Command, RestartStep};

use super::{Action, Job};
use crate::view::View;

/// The next steps for a container that has ended and holds its resources. `None` if it does not start again. There are none
/// until its node is listed: what is known of it may be old.
pub(super) fn of_ended(
    view: &View<'_>,
    container: &Container,
    placement: &Placement,
) -> Option<Vec<Action>> {
    // Without an exit code, its engine has lost it with its host.
    if !placement.starts_again(container.exit_code().unwrap_or(1)) {
        return None;
    }
    let action = match placement.restarts.due_in(view.now) {
        _ if !view.is_in_sight(placement.node) => return Some(Vec::new()),
        None => step(placement, RestartStep::Ended),
        Some(left) if !left.is_zero() => Action::LookAgain(left),
        Some(_) if view.must_not_start(placement) => Action::LookAgain(super::FORMER_AGAIN),
        Some(_) => start(container, placement),
    };
    Some(vec![action])
}

/// The next step for a container that runs and waited for that.
pub(super) fn of_started(
    view: &View<'_>,
    container: &Container,
    placement: &Placement,
) -> Option<Action> {
    placement.restarts.due?;
    let is_seen = container.state.is_up() && view.is_in_sight(placement.node);
    is_seen.then(|| match placement.restarts.is_stopped {
        // A client has stopped it while its engine started it. The job sees to that.
        true => start(container, placement),
        false => step(placement, RestartStep::RunsAgain),
    })
}

fn start(container: &Container, placement: &Placement) -> Action {
    let (container, run) = (container.id, placement.run);
    Action::Run(placement.node, Job::Restart { container, run })
}

fn step(placement: &Placement, step: RestartStep) -> Action {
    Action::Commit(Command::Restart {
        request: placement.request,
        run: placement.run,
        step,
    })
}
