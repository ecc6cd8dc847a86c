//! Decides which services stay new when their deploy fails.
//!
//! **Invariant**: once the new version of a service with its own data has passed, the old one never opens that data again.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::RequestId;
use flotilla_model::deploy::ComposeService;
use flotilla_model::inventory::{Container, RunState};
use flotilla_state::{DeployStep, Participant};

use super::outcome::{by_service, evaluate, is_ready, missed_replica, successors};
use super::{observed, overlap, project_containers, uses};
use crate::routing::conflicts;
use crate::trial::Trial;
use crate::view::View;

/// Returns true while a service is about to be kept. Its deploy must not fail before that.
pub fn is_keeping(view: &View<'_>, service: &ComposeService) -> bool {
    let members = Vec::from_iter(view.cluster.undecided_with(service));
    keep(view, &project_containers(view, service), &members).is_some()
        || is_about_to_be_kept(view, &members)
}

/// Returns the step that keeps a service which is ready and has its own data.
pub(super) fn keep(
    view: &View<'_>,
    project: &[Arc<Container>],
    members: &[Participant<'_>],
) -> Option<(RequestId, DeployStep)> {
    let rollout = view.cluster.rollout_around(&members.first()?.1.service)?;
    by_service(members).values().find_map(|own| {
        is_ready(view, own).then_some(())?;
        let services = kept_with(view, own, members);
        let is_due =
            !services.is_subset(&rollout.kept) && missed_replica(view, project, own).is_none();
        let successors = successors(own);
        is_due.then(|| {
            (
                own[0].0.request,
                DeployStep::Keep {
                    successors,
                    services,
                },
            )
        })
    })
}

/// Returns true if a service with its own data ends its trial within seconds, because it has no health check.
pub(super) fn is_about_to_be_kept(view: &View<'_>, members: &[Participant<'_>]) -> bool {
    by_service(members).values().any(|own| {
        let successors = || own.iter().filter(|(_, member)| member.is_successor());
        let is_unchecked = |participant @ (placement, _): &Participant<'_>| {
            evaluate(view, participant) != Some(Trial::Failed)
                && observed(view, placement)
                    .is_some_and(|it| it.health() == "none" && it.state == RunState::Running)
        };
        successors().all(is_unchecked)
            && successors().any(|it| evaluate(view, it).is_some_and(|it| !it.has_passed(view.now)))
            && !kept_with(view, own, members).is_empty()
    })
}

/// Returns nothing unless a service has its own data. Otherwise returns its name, and those of the services that cannot return
/// without its old version: they have written to that data, use its namespaces, or are removed and have given it their routes.
fn kept_with(
    view: &View<'_>,
    own: &[Participant<'_>],
    members: &[Participant<'_>],
) -> BTreeSet<String> {
    let former_writers = overlap::former_writers(view, own, members);
    let (new, old): (Vec<&Participant<'_>>, Vec<_>) =
        own.iter().partition(|(_, it)| it.is_successor());
    if former_writers.is_empty() && !new.iter().any(|(_, member)| member.has_own_data) {
        return BTreeSet::new();
    }
    let rivals = new.iter().flat_map(|(placement, _)| {
        let all = placement.ingress.iter();
        all.flat_map(|it| conflicts::rivals(view.cluster, placement.team.as_ref(), it))
    });
    let rivals = BTreeSet::from_iter(rivals.map(|(other, _)| other.request));
    let bound = members.iter().filter(|(placement, member)| {
        let is_user =
            observed(view, placement).is_some_and(|it| old.iter().any(|(used, _)| uses(it, used)));
        is_user || (member.is_surplus && rivals.contains(&placement.request))
    });
    let all = own.iter().chain(&former_writers).chain(bound);
    all.map(|(_, member)| member.service.name.clone()).collect()
}
