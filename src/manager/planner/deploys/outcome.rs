//! Decides whether a deploy has succeeded or failed.
//!
//! **Invariant**: a deploy succeeds only if all its successors are observed to be healthy at the same time.

use api_compat::json::view::View as Json;
use flotilla_model::Placement;
use flotilla_model::deploy::{ComposeService, DeployMember, Role};
use flotilla_model::history::LogLine;
use flotilla_model::inventory::{Container, RunState};
use flotilla_state::{Command, DeployStep, Participant};
use jiff::SignedDuration;

use super::{DeployJob, Version, abandonment, observed, running_replicas, version};
use crate::history::failed_tasks::last_lines;
use crate::reconcile::{Action, Job, Progress};
use crate::view::View;

/// How long a successor without a health check has to run.
pub(crate) const TRIAL_TIME: SignedDuration = SignedDuration::from_secs(5);
/// The size limit for the log, and for the output of a health check, in the reason for a failure.
const MAX_OUTPUT_BYTES: usize = 2048;

/// Returns the next action for the deploy of a service, while its outcome is open.
pub(super) fn decide(
    view: &View<'_>,
    progress: &Progress<'_>,
    service: &ComposeService,
) -> Option<Action> {
    let members: Vec<_> = view
        .cluster
        .deploy_of(service)
        .filter(|(_, member)| member.is_undecided())
        .collect();
    let request = members.first()?.0.request;
    let commit = |step| Action::Commit(Command::StepDeploy { request, step });
    // A request that is on its way to an engine could undo a rollback.
    let is_changing = members.iter().any(|(placement, member)| {
        let is_running = observed(view, placement).is_some_and(|container| container.state.is_up());
        (progress.is_busy)(placement.request) || (member.must_stop() && is_running)
    });
    if is_changing {
        return abandonment::extension(view, &members).map(commit);
    }
    let mut observed = successors(&members).filter_map(|(placement, _)| observed(view, placement));
    if let Some(broken) = observed.find(|container| defect(container).is_some()) {
        return Some(Action::Run(
            broken.host.id,
            Job::Deploy(DeployJob::Fail, broken.id),
        ));
    }
    if let Some(reason) = lost_successor(view, &members) {
        return Some(commit(DeployStep::Fail { reason }));
    }
    let is_swapped = !members
        .iter()
        .any(|(placement, member)| member.awaits_swap(&placement.name));
    if !is_swapped
        || !successors(&members).all(|(placement, member)| is_ready(view, placement, member))
    {
        return abandonment::decide(view, progress, service, &members).map(commit);
    }
    Some(commit(match missed_replica(view, service, &members) {
        Some(name) => DeployStep::Fail {
            reason: format!("{name} was not replaced"),
        },
        None => DeployStep::Succeed {
            successors: successors(&members)
                .map(|(placement, _)| placement.request)
                .collect(),
        },
    }))
}

/// Returns what is wrong with a successor, as the end of a sentence about it.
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

/// Adds the output of a failed health check and the last log lines to the reason for a failure. Takes the engine's responses,
/// if it has sent them.
pub fn with_output(mut reason: String, inspect: Option<&[u8]>, log: Option<&[u8]>) -> String {
    let checks =
        inspect.and_then(|inspect| Json::parse(inspect).ok()?.at(&["State", "Health", "Log"]));
    let failed = checks
        .and_then(|checks| checks.elements().last())
        .filter(|check| check.int_of("ExitCode") != 0);
    let check = failed.map(|check| check.text_of("Output").into_owned());
    let log = match log {
        Some(log) => last_lines(log).iter().map(LogLine::text).collect(),
        None => "(the engine did not return them)".to_owned(),
    };
    for (title, text) in [
        ("Health check", check.unwrap_or_default()),
        ("Last log lines", log),
    ] {
        let start = text.ceil_char_boundary(text.len().saturating_sub(MAX_OUTPUT_BYTES));
        let lines = text[start..].trim().lines();
        let lines: Vec<_> = lines
            .map(|line| line.replace(char::is_control, " "))
            .collect();
        if !lines.is_empty() {
            reason = format!("{reason}\n{title}:\n  {}", lines.join("\n  "));
        }
    }
    reason
}

fn successors<'a>(members: &[Participant<'a>]) -> impl Iterator<Item = Participant<'a>> {
    members
        .iter()
        .copied()
        .filter(|(_, member)| member.is_successor())
}

fn is_ready(view: &View<'_>, placement: &Placement, member: &DeployMember) -> bool {
    let (
        Role::Successor {
            running_since: Some(since),
        },
        Some(container),
    ) = (member.role, observed(view, placement))
    else {
        return false;
    };
    let has_passed = match container.health() {
        "healthy" => true,
        "none" => view.now.duration_since(since) >= TRIAL_TIME,
        _ => false,
    };
    // Before its first inspect, it is unknown whether it has restarted.
    has_passed && container.state == RunState::Running && container.details.is_some()
}

/// Returns the reason for a failure if a successor was removed, or its node is down.
fn lost_successor(view: &View<'_>, members: &[Participant<'_>]) -> Option<String> {
    members.iter().find_map(|(placement, member)| {
        let replica = &member.replica;
        if member.is_successor() && view.cluster.is_down(placement.node) {
            let node = view.node_name(placement.node);
            return Some(format!(
                "the new {replica} is on node {node}, which is down"
            ));
        }
        let is_replaced = || {
            members
                .iter()
                .any(|(_, other)| other.replica == *replica && !other.is_predecessor())
        };
        (member.is_hidden() && !is_replaced()).then(|| format!("the new {replica} was removed"))
    })
}

/// Returns a replica that would keep the old version. That happens if a client continues after a rollback.
fn missed_replica(
    view: &View<'_>,
    service: &ComposeService,
    members: &[Participant<'_>],
) -> Option<String> {
    let version_of = |container: &Container| version(|label| container.label(label));
    let versions = |has_role: fn(&DeployMember) -> bool| -> Vec<Version> {
        let selected = members.iter().filter(|(_, member)| has_role(member));
        let containers =
            selected.filter_map(|(placement, _)| view.inventory.get(&placement.container?));
        containers.map(|container| version_of(container)).collect()
    };
    let old = versions(DeployMember::is_predecessor);
    let new = versions(DeployMember::is_successor);
    let missed = running_replicas(view, service)
        .into_iter()
        .find(|container| {
            let member = view
                .placement_of(container)
                .and_then(|placement| placement.deploy.as_ref());
            let stays = member.is_none_or(|member| matches!(member.role, Role::Restored { .. }));
            stays && old.contains(&version_of(container)) && !new.contains(&version_of(container))
        });
    missed.map(|container| container.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_has_the_end_of_a_failed_check_as_plain_text() {
        let reason = |code: u8, output: &str| {
            let inspect = serde_json::json!({"State": {"Health": {"Log": [{"ExitCode": code, "Output": output}]}}});
            with_output(
                "it failed".to_owned(),
                Some(inspect.to_string().as_bytes()),
                Some(b""),
            )
        };
        assert_eq!(reason(0, "fine"), "it failed");
        assert_eq!(
            reason(1, "no\u{1b}[2J\r\ndatabase\n"),
            "it failed\nHealth check:\n  no [2J\n  database"
        );
        let long = reason(1, &format!("{}end", "é".repeat(5000)));
        assert!(long.ends_with("end") && long.len() < 2 * MAX_OUTPUT_BYTES);
    }
}
