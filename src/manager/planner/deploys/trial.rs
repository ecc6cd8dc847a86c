//! Decides whether a new container is good.

use flotilla_model::inventory::{Container, RunState};
use jiff::SignedDuration;

/// How long a container without a health check has to run.
pub(crate) const TRIAL_TIME: SignedDuration = SignedDuration::from_secs(5);

/// What is known about a new container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trial {
    Waiting,
    Passed,
    /// It has a [`defect`].
    Failed,
}

/// Judges a container that has run for `age`. If it `may_complete`, it may be a job, and an exit with 0 is a success.
pub(crate) fn judge(
    container: &Container,
    age: Option<SignedDuration>,
    may_complete: bool,
) -> Trial {
    if may_complete && container.exit_code() == Some(0) {
        return Trial::Passed;
    }
    if defect(container).is_some() {
        return Trial::Failed;
    }
    let has_passed = age.is_some_and(|age| match container.health() {
        "healthy" => true,
        "none" => age >= TRIAL_TIME,
        _ => false,
    });
    // Before its first inspect, it is unknown whether it has restarted.
    match has_passed && container.state == RunState::Running && container.details.is_some() {
        true => Trial::Passed,
        false => Trial::Waiting,
    }
}

/// Returns what is wrong with a new container, as the end of a sentence about it.
pub fn defect(container: &Container) -> Option<String> {
    let has_exited = match container.state {
        RunState::Created => false,
        // Its restart policy may have started it again.
        RunState::Running => container.since.finished.is_some(),
        state => !state.is_paused(),
    };
    if !has_exited {
        return (container.health() == "unhealthy").then(|| "is unhealthy".to_owned());
    }
    if container
        .details
        .as_ref()
        .is_some_and(|details| details.oom_killed)
    {
        return Some("ran out of memory".to_owned());
    }
    Some(container.exit_code().map_or_else(
        || "exited".to_owned(),
        |code| format!("exited with code {code}"),
    ))
}
