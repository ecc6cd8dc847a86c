//! Decides what a client's request means while its container takes part in a deploy.

use flotilla_model::deploy::{ComposeService, FailedDeploy, Role};
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::revision::ProjectKey;
use flotilla_model::{Caller, ContainerId, Placement, RequestId, Resources};
use flotilla_state::projects::Rollout;
use flotilla_state::{Cause, Cluster, Participant};
use jiff::{SignedDuration, Timestamp};

use super::{
    COMPLETED, HEALTHY, abandonment, awaited, is_among, observed, outcome, project_containers,
    service_of,
};
use crate::scheduler::successor::predecessor_in;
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
        failure.service.project, failure.reason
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

/// Returns true if a list of the project would show a replica twice, or under a temporary name, or in a deploy that is about to
/// end. Compose would then remove the wrong container.
pub fn is_in_transition(view: &View<'_>, caller: &Caller, project: &str) -> bool {
    let mut all = Vec::from_iter(view.cluster.deploys_in(project));
    all.retain(|(placement, _)| caller.sees(placement.team.as_ref()));
    let is_changing = all.iter().any(|(placement, member)| {
        let is_recent = view.now.duration_since(member.updated) < ROLLBACK_TIME;
        member.awaits_swap(&placement.name) || (member.is_rolling_back() && is_recent)
    });
    all.retain(|(_, member)| member.is_undecided());
    let is_restoring = view.cluster.rollouts().any(|(key, _)| {
        key.name == project
            && !key.is_stack
            && caller.sees(key.team.as_ref())
            && view
                .cluster
                .is_rollback_growing(&ComposeService::any_of(key))
    });
    is_changing
        || is_restoring
        || unseen_successor(view, caller, project).is_some()
        || all.first().is_some_and(|(_, member)| {
            let project = project_containers(view, &member.service);
            has_passed(view.cluster, &member.service)
                || abandonment::failure(view, &project, &all).is_some()
        })
}

/// Returns the name of a successor that this manager has not observed. Compose would not start what a list leaves out.
pub fn unseen_successor(view: &View<'_>, caller: &Caller, project: &str) -> Option<String> {
    let mut members = view.cluster.deploys_in(project);
    let (placement, _) = members.find(|(placement, member)| {
        member.is_successor()
            && caller.sees(placement.team.as_ref())
            && placement
                .container
                .is_some_and(|id| view.inventory.get(&id).is_none())
    })?;
    Some(placement.name.clone())
}

/// Returns the rollout that a client's list of a project completes.
pub fn completed_by_list<'a>(
    cluster: &'a Cluster,
    caller: &Caller,
    name: &str,
) -> Option<(&'a ProjectKey, &'a Rollout)> {
    cluster.rollouts().find(|(project, _)| {
        let service = ComposeService::any_of(project);
        !project.is_stack
            && project.name == name
            && caller.sees(project.team.as_ref())
            && cluster.is_deploy_growing(&service)
            && !(cluster.undecided_with(&service)).any(|(it, member)| member.awaits_swap(&it.name))
    })
}

/// Returns true if all clients have switched, and the deploy only waits for more containers. A list of its project ends it.
pub fn has_passed(cluster: &Cluster, service: &ComposeService) -> bool {
    let mut members = cluster.undecided_with(service).peekable();
    members.peek().is_some() && members.all(|(_, member)| member.is_switched)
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
    found.is_some_and(|(_, member)| {
        member.is_successor()
            && container.state != RunState::Created
            && !cluster.is_kept(&member.service)
    })
}

/// Returns true if a successor has to give up its name before it starts. An engine resolves the names of its own containers, ready or
/// not. It leaves other names to the switch of an overlay, which knows the predecessor by that one.
pub fn must_give_up_name(view: &View<'_>, container: &Container) -> bool {
    let own = container.request.and_then(|it| view.cluster.in_deploy(it));
    own.is_some_and(|(placement, member)| {
        let is_serving = |(_, other): Participant<'_>| {
            other.is_predecessor() && other.replica == member.replica && other.serves()
        };
        container.state == RunState::Created
            && !container.overlay_memberships.is_empty()
            && view.cluster.deploys_whole_projects()
            && member.is_successor()
            && !member.serves()
            && placement.name == member.replica
            && view.cluster.undecided_with(&member.service).any(is_serving)
    })
}

/// Returns true while an engine has yet to give one of a project's containers the name that a deploy has chosen.
pub fn is_renaming(view: &View<'_>, service: &ComposeService) -> bool {
    project_containers(view, service).iter().any(|container| {
        let placement = view.placement_of(container);
        view.is_up(container.host.id) && placement.is_some_and(|it| it.name != container.name())
    })
}

/// Returns true while the response to a successor's start has to wait. Only the client's last start waits for the outcome, so that
/// all successors are on trial at once.
///
/// The last start of a service whose health Compose awaits does wait for that service. If Compose found it broken by itself, it
/// would end without the reason, and before the rollback.
pub fn is_start_pending(view: &View<'_>, service: &ComposeService, started: RequestId) -> bool {
    let members = Vec::from_iter(view.cluster.undecided_with(service));
    let unstarted = members.iter().filter_map(|(placement, member)| {
        let is_next = placement.request != started
            && member.is_successor()
            && !member.is_on_trial()
            && !member.is_restored;
        let container = observed(view, placement).filter(|it| it.state == RunState::Created);
        Some((member, container.filter(|_| is_next)?))
    });
    let unstarted = Vec::from_iter(unstarted);
    let mut open = members.iter().filter(|(_, member)| !member.is_switched);
    if unstarted.is_empty() {
        // A new job has left the deploy, and its client may have yet to create what waits for it.
        let is_job = || {
            view.cluster.in_deploy(started).is_none()
                && awaited(&project_containers(view, service), COMPLETED).contains(&service.name)
        };
        return open.next().is_some() && !is_job();
    }
    unstarted
        .iter()
        .all(|(member, _)| member.service != *service)
        && open.any(|(placement, _)| placement.request == started)
        && awaited(unstarted.iter().map(|(_, it)| *it), HEALTHY).contains(&service.name)
        && !outcome::is_ready_to_wait(view, service)
}

/// Returns the failure of the deploy that a successor was created in.
pub fn failure_since<'a>(
    cluster: &'a Cluster,
    service: &ComposeService,
    successor: &Placement,
) -> Option<&'a FailedDeploy> {
    let mut failures = cluster.failed_deploys().iter();
    failures.find(|failure| failure.at > successor.at && failure.service.is_beside(service))
}

/// Returns true if the container of this name would replace a job for which an earlier deploy is waiting, such as a migration.
pub fn would_kill_job(view: &View<'_>, name: &str) -> bool {
    let replaced = predecessor_in(name).and_then(|id| view.cluster.placements_by_prefix(id).next());
    let container = replaced.and_then(|placement| observed(view, placement));
    let Some(job) = container.filter(|it| it.state == RunState::Running) else {
        return false;
    };
    service_of(view, job).is_some_and(|service| {
        view.cluster.undecided_with(&service).next().is_some()
            && is_among(
                job,
                &awaited(&project_containers(view, &service), COMPLETED),
            )
    })
}

/// Returns true while retired containers of the project hold capacity, without which new ones may not fit beside the old.
pub fn is_releasing(view: &View<'_>, service: &ComposeService) -> bool {
    view.cluster.deploy_of(service).any(|(placement, member)| {
        member.is_retired()
            && placement.holds_resources
            && placement.claim != Resources::ZERO
            && view.is_up(placement.node)
    })
}

/// Returns true while Compose is between the create and the rename of one of a project's containers.
pub fn is_replacing(view: &View<'_>, service: &ComposeService) -> bool {
    let project = project_containers(view, service);
    let mut placements = project.iter().filter_map(|it| view.placement_of(it));
    placements.any(|it| {
        predecessor_in(&it.name).is_some()
            && view.now.duration_since(it.at) < abandonment::SWAP_TIMEOUT
    })
}

/// Returns true while containers on reachable nodes are being removed or restored after a deploy.
pub fn is_cleaning_up(view: &View<'_>, service: &ComposeService) -> bool {
    let mut members = view.cluster.deploy_of(service);
    members.any(|(placement, member)| !member.is_undecided() && view.is_up(placement.node))
}

/// Returns a container of a project that the cluster has yet to start again.
pub fn unstarted(view: &View<'_>, service: &ComposeService) -> Option<String> {
    let mut members = view.cluster.deploy_of(service);
    let (_, member) = members.find(|(placement, member)| {
        member.role == Role::Restored { must_start: true }
            && observed(view, placement).is_none_or(|it| !it.state.is_up())
    })?;
    Some(member.replica.clone())
}
