//! Decides what a client's request means while its container takes part in a deploy.

use flotilla_model::deploy::{ComposeService, FailedDeploy};
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{Caller, ContainerId, RequestId};
use flotilla_state::{Cause, Cluster};
use jiff::{SignedDuration, Timestamp};

use super::observed;
use crate::view::View;

/// How long a client that has stalled may still resume, and remove a container that was restored meanwhile.
const PROTECTION_TIME: SignedDuration = SignedDuration::from_hours(1);
/// Lists do not wait for a rollback that has taken longer than this, for example because its node is down.
const ROLLBACK_TIME: SignedDuration = SignedDuration::from_secs(30);
/// How long the command that was running during a rollback may still name the successors.
const COMMAND_TIME: SignedDuration = SignedDuration::from_mins(10);
/// The length of a container's short ID.
const SHORT_ID_LENGTH: usize = 12;

/// Returns the failed deploy of the successor with this ID or short ID.
pub fn failure_of<'a>(cluster: &'a Cluster, caller: &Caller, id: &str) -> Option<&'a FailedDeploy> {
    let mut failures = cluster.failed_deploys().iter().peekable();
    failures.peek().filter(|_| id.len() >= SHORT_ID_LENGTH)?;
    let first: ContainerId = format!("{id:0<64}").parse().ok()?;
    let last: ContainerId = format!("{id:f<64}").parse().ok()?;
    failures.find(|failure| {
        caller.sees(failure.service.team.as_ref())
            && failure
                .successors
                .iter()
                .any(|successor| (first..=last).contains(successor))
    })
}

/// Returns true if a request for one of the successors may belong to the command that caused the rollback.
pub fn is_recent(failure: &FailedDeploy, now: Timestamp) -> bool {
    now.duration_since(failure.at) < COMMAND_TIME
}

/// Returns the error that the client of a failed deploy gets.
pub fn failure_message(failure: &FailedDeploy) -> String {
    format!(
        "the update of {} was rolled back: {}",
        failure.service.name, failure.reason
    )
}

/// Returns the failed deploys whose clients may not have noticed the rollback.
pub fn unnoticed_failures(
    cluster: &Cluster,
    now: Timestamp,
) -> impl Iterator<Item = &FailedDeploy> {
    let failures = cluster.failed_deploys().iter();
    failures.filter(move |failure| {
        (failure.is_unnoticed || !failure.protected.is_empty())
            && now.duration_since(failure.at) < PROTECTION_TIME
    })
}

/// Returns true if a list of the project would show a replica twice, or under a temporary name. Compose would then remove
/// the wrong container.
pub fn is_in_transition(cluster: &Cluster, caller: &Caller, project: &str, now: Timestamp) -> bool {
    cluster.deploys_in(project).any(|(placement, member)| {
        let is_recent = now.duration_since(member.updated) < ROLLBACK_TIME;
        caller.sees(placement.team.as_ref())
            && (member.awaits_swap(&placement.name) || (member.is_rolling_back() && is_recent))
    })
}

/// Returns true if the lists of its project leave a container out, because Compose has removed it or must not find it.
pub fn is_hidden(cluster: &Cluster, container: &Container) -> bool {
    let Some(request) = container.request else {
        return false;
    };
    let Some(placement) = cluster
        .placement(request)
        .or_else(|| cluster.replacement_of(container.id))
    else {
        // This manager may not have observed the removal yet. A create that was given up leaves a container too, which is
        // removed unless somebody starts it.
        return cluster.tombstone(request).is_some_and(|tombstone| {
            tombstone.container == Some(container.id)
                || (tombstone.cause == Cause::Released && container.state == RunState::Created)
        });
    };
    placement
        .deploy
        .as_ref()
        .is_some_and(|member| member.is_hidden())
}

/// Returns true if Compose must take a container for outdated. After an interrupted `up`, the next one would otherwise report
/// success for a deploy that may still fail.
pub fn is_unproven(cluster: &Cluster, container: &Container) -> bool {
    let found = container
        .request
        .filter(|_| cluster.has_deploys())
        .and_then(|request| cluster.in_deploy(request));
    found.is_some_and(|(_, member)| member.is_successor() && container.state != RunState::Created)
}

/// Returns true while the successors of a service have to wait for a predecessor to stop.
pub fn has_stopping_predecessor(view: &View<'_>, service: &ComposeService) -> bool {
    view.cluster.deploy_of(service).any(|(placement, member)| {
        let may_run = observed(view, placement).is_none_or(|container| container.state.is_up());
        member.stops_first && member.is_predecessor() && may_run
    })
}

/// Returns true if the client has yet to start one of the service's successors. Only its last start waits for the outcome, so
/// that the successors start up in parallel.
pub fn has_unstarted_successor(
    view: &View<'_>,
    service: &ComposeService,
    started: RequestId,
) -> bool {
    view.cluster.deploy_of(service).any(|(placement, member)| {
        placement.request != started
            && !member.is_on_trial()
            && member.is_successor()
            && observed(view, placement)
                .is_some_and(|container| container.state == RunState::Created)
    })
}

/// Returns true while containers on reachable nodes are being removed or restored after a deploy.
pub fn is_cleaning_up(view: &View<'_>, service: &ComposeService) -> bool {
    let mut members = view.cluster.deploy_of(service);
    members.any(|(placement, member)| !member.is_undecided() && view.is_up(placement.node))
}
