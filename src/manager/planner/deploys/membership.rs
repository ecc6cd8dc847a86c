//! Decides which containers join a deploy other than by their create, and which leave it before its outcome.
//!
//! Compose works on several services at once, so a new service or a removal may come just before the first replacement.

use std::sync::Arc;

use api_compat::extensions::labels;
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{Placement, RequestId};
use flotilla_state::{DeployStep, Participant};
use jiff::SignedDuration;

use super::{
    COMPLETED, awaited, is_among, is_deployed_whole, is_replica, observed, overlap,
    project_containers, restarts_with_dependency, service_of,
};
use crate::reconcile::Progress;
use crate::scheduler::successor::predecessor_in;
use crate::view::View;

/// An unstarted container that is older than the first successor by more than this is from another command.
const CREATE_TIME: SignedDuration = SignedDuration::from_secs(5);
/// The longest pause between the stop and the removal of a surplus container. Without a removal, Compose only meant to restart it.
const REMOVAL_TIMEOUT: SignedDuration = SignedDuration::from_secs(5);

/// Returns the step with which a container joins or leaves a deploy.
pub(super) fn change(
    view: &View<'_>,
    progress: &Progress<'_>,
    project: &[Arc<Container>],
    members: &[Participant<'_>],
) -> Option<(RequestId, DeployStep)> {
    let (_, any) = members
        .first()
        .filter(|_| view.cluster.deploys_whole_projects())?;
    let jobs = awaited(project, COMPLETED);
    let leaving = members.iter().find(|(placement, member)| {
        // A new job is known as one only once a container waits for it.
        let is_job = member.is_successor()
            && jobs.contains(&member.service.name)
            && !members
                .iter()
                .any(|(_, it)| it.is_predecessor() && it.service == member.service);
        let is_forgotten = member.is_surplus
            && !member.is_hidden()
            && view.now.duration_since(member.updated) > REMOVAL_TIMEOUT;
        (is_job || is_forgotten) && !(progress.is_busy)(placement.request)
    });
    if let Some((placement, _)) = leaving {
        return Some((placement.request, DeployStep::Leave));
    }
    if !view.cluster.is_deploy_growing(&any.service) {
        return None;
    }
    let successors = members.iter().filter(|(_, member)| member.is_successor());
    let began = successors.map(|(it, _)| it.at).min()?.as_nanosecond();
    project.iter().find_map(|container| {
        let placement = view.placement_of(container)?;
        let is_added = container.state == RunState::Created
            && placement.deploy.is_none()
            && !placement.is_rescheduled()
            && began - i128::from(container.created_nanos) < CREATE_TIME.as_nanos()
            && predecessor_in(&placement.name).is_none()
            && container.label(labels::COMPOSE_REPLACE).is_none()
            && is_replica(container)
            && !is_among(container, &jobs);
        let service = is_added.then(|| service_of(view, container))??;
        Some((placement.request, DeployStep::Add { service }))
    })
}

/// Returns the step that keeps a container which Compose is removing until the outcome of a deploy, if it is one that a failure
/// would bring back.
pub fn spare(view: &View<'_>, placement: &Placement) -> Option<DeployStep> {
    let container = observed(view, placement).filter(|it| it.state.is_up() && is_replica(it))?;
    let service = service_of(view, container).filter(|_| placement.deploy.is_none())?;
    let dependencies = container.label(labels::COMPOSE_DEPENDS_ON);
    if restarts_with_dependency(&dependencies.unwrap_or_default())
        || !is_deployed_whole(view, &service)
        || is_among(
            container,
            &awaited(&project_containers(view, &service), COMPLETED),
        )
    {
        return None;
    }
    // The service that takes the data may have started before this stop.
    let is_overdue = overlap::has_unshared_data(view, &service, container)
        && overlap::has_new_writer(view, &service, container);
    as_surplus(view, container).filter(|_| !is_overdue)
}

/// Returns the step that makes a container a predecessor without a successor.
pub fn as_surplus(view: &View<'_>, container: &Container) -> Option<DeployStep> {
    let service = service_of(view, container)?;
    let mut ports = overlap::host_ports(view.placement_of(container)?);
    Some(DeployStep::Spare {
        stops_first: ports.next().is_some()
            || overlap::has_unshared_data(view, &service, container),
        service,
    })
}
