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

/// Evaluates a container that has run for `age`. If it `may_complete`, it may be a job, and an exit with 0 is a success.
pub(crate) fn evaluate(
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

#[cfg(test)]
mod tests {
    use flotilla_model::inventory::Details;
    use serde_json::json;

    use super::Trial::{Failed, Passed, Waiting};
    use super::*;
    use crate::view::testing::World;

    #[test]
    fn a_container_passes_by_its_health_or_by_its_age() {
        let mut world = World::new(1);
        for (state, status, seconds, may_complete, expected) in [
            ("created", "Created", None, false, Waiting),
            ("running", "Up 1 second", Some(4), false, Waiting),
            ("running", "Up 5 seconds", Some(5), false, Passed),
            ("running", "Up 1 second (healthy)", Some(0), false, Passed),
            (
                "running",
                "Up 1 hour (health: starting)",
                Some(3600),
                false,
                Waiting,
            ),
            ("running", "Up 1 second (unhealthy)", Some(1), false, Failed),
            ("exited", "Exited (0) 1 second ago", Some(9), false, Failed),
            ("exited", "Exited (0) 1 second ago", None, true, Passed),
            ("exited", "Exited (3) 1 second ago", None, true, Failed),
        ] {
            let item =
                json!({"Id": "a".repeat(64), "Names": ["/web"], "State": state, "Status": status});
            let mut container = Container::clone(&world.lists_container(1, &item));
            container.details = Some(Details::default());
            let age = seconds.map(SignedDuration::from_secs);
            assert_eq!(
                evaluate(&container, age, may_complete),
                expected,
                "{status}"
            );
        }
    }
}
