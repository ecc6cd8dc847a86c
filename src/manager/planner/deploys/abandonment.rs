//! Decides whether the client of a deploy has gone. Compose keeps no connection that would show this, so it is inferred from
//! a pause in which Compose had nothing to wait for.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::labels;
use flotilla_model::deploy::ComposeService;
use flotilla_model::inventory::{Container, RunState};
use flotilla_state::{DeployStep, Participant};
use jiff::{SignedDuration, Timestamp};

use super::requests::is_hidden;
use super::{COMPLETED, depends_on, is_hook, project_containers};
use crate::reconcile::Progress;
use crate::view::View;

/// The condition with which a service waits for the health check of another.
const HEALTHY: &str = "service_healthy";
/// The longest pause between the create, stop, removal and rename of one replica. Compose sends them in a row.
const SWAP_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);
/// The longest pause after that.
const START_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// The longest pause after a failure at which Compose ends, unless the dependency is optional. The ingress holds clients for longer.
const FAILURE_TIMEOUT: SignedDuration = SignedDuration::from_secs(10);
/// The interval at which a deploy records that its client has a reason to wait.
const EXTENSION_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
/// The longest wait for a migration or a health check.
const MAX_WAIT: SignedDuration = SignedDuration::from_hours(6);

/// Returns the step for a deploy that is waiting for its client or its successors.
pub(super) fn decide(
    view: &View<'_>,
    progress: &Progress<'_>,
    service: &ComposeService,
    members: &[Participant<'_>],
) -> Option<DeployStep> {
    let extension = extension(view, members)?;
    let is_swapping = members
        .iter()
        .any(|(placement, member)| member.awaits_swap(&placement.name));
    let created = members.iter().map(|(placement, _)| placement.at).max()?;
    let is_overdue = view.now.duration_since(created) > MAX_WAIT;
    if is_creating(view, progress, members)
        || (!is_swapping && !is_overdue && is_waiting(view, progress, service))
    {
        return Some(extension);
    }
    let (timeout, pause) = if is_swapping {
        (SWAP_TIMEOUT, pause(view, members.iter().copied()))
    } else {
        // The client may be busy with the project's other services.
        (
            if has_failure(view, service, created) {
                FAILURE_TIMEOUT
            } else {
                START_TIMEOUT
            },
            pause(view, view.cluster.deploys_in(&service.project)),
        )
    };
    // The client could not continue while there was no leader.
    let has_expired = pause > timeout && (progress.term_age)() > timeout.unsigned_abs();
    has_expired.then(|| DeployStep::Fail {
        reason: format!("it made no progress for {} seconds", timeout.as_secs()),
    })
}

/// Returns the step that restarts the client's time, unless that has just happened.
pub(super) fn extension(view: &View<'_>, members: &[Participant<'_>]) -> Option<DeployStep> {
    (pause(view, members.iter().copied()) >= EXTENSION_INTERVAL).then_some(DeployStep::Extend)
}

fn pause<'a>(view: &View<'_>, members: impl Iterator<Item = Participant<'a>>) -> SignedDuration {
    let last = members.map(|(_, member)| member.updated).max();
    view.now.duration_since(last.unwrap_or(view.now))
}

/// Returns true if a client is creating a container in one of the project's networks, which may need a large image.
fn is_creating(view: &View<'_>, progress: &Progress<'_>, members: &[Participant<'_>]) -> bool {
    let Some((_, member)) = members.first() else {
        return false;
    };
    let networks = view.cluster.networks_of_group(&member.service.project);
    let networks: BTreeSet<_> = networks.map(|network| network.id).collect();
    let creates = view
        .cluster
        .unbound_requests()
        .filter(|request| (progress.is_busy)(*request));
    let mut creates = creates.filter_map(|request| view.cluster.placement(request));
    creates.any(|new| {
        !new.is_created_by_cluster() && new.networks.iter().any(|id| networks.contains(id))
    })
}

/// Returns true if Compose may be waiting for a container of the project: for a request, a hook, a migration or a health check.
fn is_waiting(view: &View<'_>, progress: &Progress<'_>, service: &ComposeService) -> bool {
    let containers = project_containers(view, service);
    let is_successor = |container: &Container| {
        let found = container
            .request
            .and_then(|request| view.cluster.in_deploy(request));
        found.is_some_and(|(_, member)| member.is_successor())
    };
    let is_working = |container: &Container| {
        is_hook(container)
            || is_awaited(&containers, container, COMPLETED)
            || (container.health() == "starting"
                && (is_successor(container) || is_awaited(&containers, container, HEALTHY)))
    };
    containers.iter().any(|container| {
        container.request.is_some_and(progress.is_busy)
            || (container.state == RunState::Running
                && view.is_up(container.host.id)
                && is_working(container))
    })
}

/// Returns true if a dependency in the project has failed, or another of its services was rolled back after `since`.
fn has_failure(view: &View<'_>, service: &ComposeService, since: Timestamp) -> bool {
    let containers = project_containers(view, service);
    let has_failed = |container: &Arc<Container>| {
        let has_error = container.exit_code().is_some_and(|code| code != 0);
        (has_error && is_awaited(&containers, container, COMPLETED))
            || ((has_error || container.health() == "unhealthy")
                && is_awaited(&containers, container, HEALTHY))
    };
    // The old containers of a deploy may have been stopped.
    let mut listed = containers
        .iter()
        .filter(|container| !is_hidden(view.cluster, container));
    listed.any(has_failed)
        || view.cluster.failed_deploys().iter().any(|failure| {
            failure.at > since
                && (&failure.service.project, &failure.service.team)
                    == (&service.project, &service.team)
        })
}

/// Returns true if a container of the project that has not started depends on this one.
fn is_awaited(project: &[Arc<Container>], container: &Container, condition: &str) -> bool {
    let name = container.label(labels::COMPOSE_SERVICE).unwrap_or_default();
    let mut unstarted = project
        .iter()
        .filter(|other| other.state == RunState::Created);
    unstarted.any(|other| depends_on(other, &name, condition))
}
