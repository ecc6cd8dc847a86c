//! Decides when the cluster starts a container that Compose does not: a successor in a rollback, or a restored container.
//!
//! **Invariant**: as with Compose, a container starts after the services that it depends on.

use std::sync::Arc;

use api_compat::extensions::labels;
use flotilla_model::deploy::{ComposeService, DeployMember, Role};
use flotilla_model::inventory::{Container, RunState};
use flotilla_state::{DeployStep, Participant};
use jiff::SignedDuration;

use super::jobs::{commit, run};
use super::outcome::evaluate;
use super::{
    DeployJob, HEALTHY, depends_on, must_stop_for, observed, project_containers, requests,
};
use crate::reconcile::{Action, Progress};
use crate::trial::Trial;
use crate::view::View;

/// How long a container waits for a restored one that does not start.
const RESTORE_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// Returns the next actions for the unstarted successors of a rollback.
pub(crate) fn of_rollback(
    view: &View<'_>,
    progress: &Progress<'_>,
    service: &ComposeService,
) -> Vec<Action> {
    let members = Vec::from_iter(view.cluster.undecided_with(service));
    let mut actions = Vec::new();
    if members
        .iter()
        .any(|it| evaluate(view, it) == Some(Trial::Failed))
    {
        return actions;
    }
    let project = project_containers(view, service);
    for (placement, member) in members.into_iter().filter(|(_, it)| it.is_restored) {
        let Some(container) = observed(view, placement).filter(|it| {
            member.is_successor()
                && it.state == RunState::Created
                && it.name() == placement.name
                && !(progress.is_busy)(placement.request)
                && !awaits_dependency(view, &project, it, member)
        }) else {
            continue;
        };
        let blockers = must_stop_for(view, container);
        let may_run =
            |(it, _): &Participant<'_>| observed(view, it).is_none_or(|it| it.state.is_up());
        let holds_port = |(_, other): Participant<'_>| other.is_retired() && other.is_final;
        if let Some((serving, _)) = blockers.iter().find(|(_, it)| it.stops_late) {
            return vec![commit(DeployStep::Yield, serving)];
        } else if requests::must_give_up_name(view, container) {
            actions.push(commit(DeployStep::Withhold, placement));
        } else if !blockers.iter().any(may_run) && !view.cluster.deploy_of(service).any(holds_port)
        {
            actions.push(run(DeployJob::Start, container));
        }
    }
    actions
}

/// Returns true while a service that a container depends on has yet to start. A successor also waits for its health, if that is the
/// condition. Services that were deployed separately may depend on each other, and then do not wait.
pub(super) fn awaits_dependency(
    view: &View<'_>,
    project: &[Arc<Container>],
    container: &Container,
    member: &DeployMember,
) -> bool {
    project.iter().any(|other| {
        let Some(name) = other.label(labels::COMPOSE_SERVICE).filter(|name| {
            depends_on(container, name, "") && !depends_on(other, &member.service.name, "")
        }) else {
            return false;
        };
        let is_unready = || {
            member.is_successor()
                && other.health() == "starting"
                && depends_on(container, &name, HEALTHY)
        };
        let part = view.placement_of(other).and_then(|it| it.deploy.as_ref());
        match part.map(|it| (it.role, it.updated)) {
            Some((Role::Successor { .. }, _)) => other.state == RunState::Created || is_unready(),
            Some((Role::Restored { must_start: true }, since)) if !other.state.is_up() => {
                view.now.duration_since(since) < RESTORE_TIMEOUT
            }
            Some((Role::Restored { .. }, _)) | None => is_unready(),
            Some(_) => false,
        }
    })
}
