//! Decides whether a deploy has succeeded or failed.
//!
//! **Invariant**: a deploy succeeds only if all its successors have been observed to be healthy at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::extensions::update_order::Order;
use flotilla_model::deploy::{ComposeService, DeployMember, Role};
use flotilla_model::inventory::Container;
use flotilla_model::{Placement, RequestId};
use flotilla_state::{Command, DeployStep, Participant};
use jiff::SignedDuration;

use super::{
    DeployJob, HEALTHY, Version, abandonment, awaited, is_replica, membership, observed, order_of,
    own_data, project_containers, version,
};
use crate::reconcile::{Action, Job, Progress};
use crate::routing::conflicts;
use crate::trial::{self, Trial};
use crate::view::View;

/// Returns the next action for the deploy that a service is in, while its outcome is open.
pub(crate) fn decide(
    view: &View<'_>,
    progress: &Progress<'_>,
    service: &ComposeService,
) -> Option<Action> {
    let members = Vec::from_iter(view.cluster.undecided_with(service));
    let first = members.first()?.0.request;
    let rollback = view
        .cluster
        .rollout_around(service)
        .filter(|it| it.restores.is_some());
    let commit = |request, step| Action::Commit(Command::StepDeploy { request, step });
    let project = project_containers(view, service);
    if let Some((request, step)) = membership::change(view, progress, &project, &members) {
        return Some(commit(request, step));
    }
    // A request that is on its way to an engine could undo a rollback.
    let is_busy = members.iter().any(|(it, _)| (progress.is_busy)(it.request));
    let stopping = members.iter().find(|(placement, member)| {
        member.must_stop() && observed(view, placement).is_some_and(|it| it.state.is_up())
    });
    // No client waits for a rollback, so it has a timeout of its own.
    let timed_out = |problem: String| {
        let seconds = rollback?.timeout_seconds;
        let timeout = SignedDuration::from_secs(seconds.into());
        let reason = format!("{problem} after {seconds} seconds");
        (!is_busy && abandonment::has_expired(view, progress, &members, timeout))
            .then_some(DeployStep::Fail { reason })
    };
    if is_busy || stopping.is_some() {
        let step = match rollback {
            Some(_) => timed_out(format!("{} has not stopped", stopping?.1.replica)),
            None => abandonment::extension(view, &members),
        };
        return Some(commit(first, step?));
    }
    let is_growing = view.cluster.is_deploy_growing(service);
    let finish = || match missed_replica(view, &project, &members) {
        Some(name) => DeployStep::Fail {
            reason: format!("{name} was not replaced"),
        },
        None => DeployStep::Succeed {
            successors: successors(&members),
        },
    };
    // The client has been told of the success, so only a further service can still fail.
    if members.iter().all(|(_, member)| member.is_switched) {
        let has_ended = !is_growing || abandonment::has_ended(view, progress, &project, &members);
        return has_ended.then(|| commit(first, finish()));
    }

    let services = by_service(&members);
    let (ready, waiting): (Vec<_>, Vec<_>) = services.values().partition(|it| is_ready(view, it));
    if let Some((request, step)) = own_data::keep(view, &project, &members) {
        return Some(commit(request, step));
    }
    // The old version of a service must not get the new one's data only because another service was quicker to fail.
    if own_data::is_about_to_be_kept(view, &members) {
        return None;
    }
    let broken = members
        .iter()
        .find(|it| evaluate(view, it) == Some(Trial::Failed));
    if let Some(broken) = broken.and_then(|(placement, _)| observed(view, placement)) {
        let job = Job::Deploy(DeployJob::Fail, broken.id);
        return Some(Action::Run(broken.host.id, job));
    }
    if let Some(reason) = lost_successor(view, &members) {
        return Some(commit(first, DeployStep::Fail { reason }));
    }
    let step = if !waiting.is_empty() {
        early_switch(view, &ready, &waiting).or_else(|| match rollback {
            Some(_) => timed_out(format!(
                "service {} is not healthy",
                waiting[0][0].1.service.name
            )),
            None => abandonment::decide(view, progress, &project, &members),
        })?
    } else if let Some(reason) = taken_route(view, &members) {
        DeployStep::Fail { reason }
    } else if is_growing {
        let successors = successors(&members);
        DeployStep::Switch { successors }
    } else {
        finish()
    };
    Some(commit(first, step))
}

/// Returns true if a service has passed, and its clients switch only with those of the whole project.
pub(super) fn is_ready_to_wait(view: &View<'_>, service: &ComposeService) -> bool {
    let members = view.cluster.undecided_with(service);
    let own = Vec::from_iter(members.filter(|(_, member)| member.service == *service));
    changes_routes(&own) && is_ready(view, &own)
}

pub(super) fn successors(members: &[Participant<'_>]) -> BTreeSet<RequestId> {
    let successors = members.iter().filter(|(_, member)| member.is_successor());
    successors.map(|(placement, _)| placement.request).collect()
}

/// Evaluates a member, if it is a successor.
pub(super) fn evaluate(view: &View<'_>, (placement, member): &Participant<'_>) -> Option<Trial> {
    let Role::Successor { running_since } = member.role else {
        return None;
    };
    let Some(container) = observed(view, placement) else {
        return Some(Trial::Waiting);
    };
    let may_complete = !container.state.is_up()
        && !placement.if_lost.restarts
        && (order_of(view, container) == Order::StopFirst
            || container.label(labels::COMPOSE_REPLACE).is_none());
    Some(trial::of_container(container, running_since, may_complete))
}

/// Returns true if the client has replaced the containers of a service, and all new ones are good.
pub(super) fn is_ready(view: &View<'_>, service: &[Participant<'_>]) -> bool {
    service.iter().all(|participant @ (placement, member)| {
        !member.awaits_swap(&placement.name)
            && evaluate(view, participant).is_none_or(|trial| trial.has_passed(view.now))
    })
}

pub(super) fn by_service<'a>(
    members: &[Participant<'a>],
) -> BTreeMap<&'a str, Vec<Participant<'a>>> {
    let mut services = BTreeMap::<_, Vec<_>>::new();
    for participant in members {
        let own = services.entry(&*participant.1.service.name).or_default();
        own.push(*participant);
    }
    services
}

/// Returns true if a service has other routes or ports than before, or a new one has any.
fn changes_routes(service: &[Participant<'_>]) -> bool {
    let is_new = service.iter().all(|(_, member)| !member.is_predecessor());
    let before = service
        .first()
        .filter(|_| !is_new)
        .and_then(|(it, _)| it.ingress.as_ref());
    service
        .iter()
        .any(|(other, _)| other.ingress.as_ref() != before)
}

/// Gives their clients to the services whose health others wait for, because those may need the new version to become healthy.
/// A service whose routes change waits for the others, which may be taking them over.
fn early_switch(
    view: &View<'_>,
    ready: &[&Vec<Participant<'_>>],
    waiting: &[&Vec<Participant<'_>>],
) -> Option<DeployStep> {
    let dependents = waiting.iter().copied().flatten();
    let dependents = dependents.filter(|(_, member)| member.is_successor());
    let needed = awaited(dependents.filter_map(|(it, _)| observed(view, it)), HEALTHY);
    let service = ready.iter().find(|own| {
        needed.contains(&own[0].1.service.name)
            && own
                .iter()
                .any(|(_, it)| it.is_successor() && !it.is_switched)
            && !changes_routes(own)
    })?;
    let successors = successors(service);
    (view.cluster.deploys_whole_projects()).then_some(DeployStep::Switch { successors })
}

/// Returns the reason for a failure if a successor has a route or port that another service of the release keeps.
fn taken_route(view: &View<'_>, members: &[Participant<'_>]) -> Option<String> {
    let stays = |other: &Placement| {
        let member = other.deploy.as_ref();
        member.is_none_or(|it| it.is_successor() || matches!(it.role, Role::Restored { .. }))
    };
    let mut successors = members.iter().filter(|(_, member)| member.is_successor());
    successors.find_map(|(placement, _)| {
        let mut rivals = conflicts::rivals(
            view.cluster,
            placement.team.as_ref(),
            placement.ingress.as_ref()?,
        );
        rivals.find(|(other, _)| stays(other)).map(|(_, why)| why)
    })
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
        (member.is_hidden() && !member.is_surplus && !is_replaced())
            .then(|| format!("the new {replica} was removed"))
    })
}

/// Returns a replica that would keep the old version. That happens if a client continues after a rollback, or ends between two
/// replicas.
pub(super) fn missed_replica(
    view: &View<'_>,
    project: &[Arc<Container>],
    members: &[Participant<'_>],
) -> Option<String> {
    let version_of = |container: &Container| {
        let service = container.label(labels::COMPOSE_SERVICE);
        (service, version(|label| container.label(label)))
    };
    let versions = |has_role: fn(&DeployMember) -> bool| -> BTreeSet<(_, Version)> {
        let selected = members.iter().filter(|(_, member)| has_role(member));
        let containers =
            selected.filter_map(|(placement, _)| view.inventory.get(&placement.container?));
        containers.map(|container| version_of(container)).collect()
    };
    let old = versions(|member| member.is_predecessor() && !member.is_surplus);
    let outdated = &old - &versions(DeployMember::is_successor);
    let missed = project.iter().find(|container| {
        let member = view
            .placement_of(container)
            .and_then(|placement| placement.deploy.as_ref());
        member.is_none_or(|member| matches!(member.role, Role::Restored { .. }))
            && container.state.is_up()
            && is_replica(container)
            && outdated.contains(&version_of(container))
    });
    missed.map(|container| container.name())
}
