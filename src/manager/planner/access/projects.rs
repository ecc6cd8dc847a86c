//! The owners of Compose projects and stacks. Their clients take every object with the label for a part of one whole.
//!
//! **Invariant**: nobody adds an object to a project or a stack that has another owner's objects, not even an admin.

use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_model::inventory::Container;
use flotilla_model::{Team, TeamName};
use flotilla_state::superseded::is_superseded_volume;

use super::assignment::stack_in;
use super::ownership::{is_foreign, team_of};
use super::refusal;
use crate::view::View;
use crate::view::volumes::{has_volume, is_anonymous};

/// Fails if others have containers, networks or volumes in a Compose project.
pub fn check_project(view: &View<'_>, team: &Team, project: &str) -> Result<(), ApiError> {
    let containers = view
        .inventory
        .labelled(labels::COMPOSE_PROJECT, Some(project));
    let mut networks = view.cluster.networks_of_group(project);
    if containers
        .iter()
        .filter(|container| is_foreign(view.cluster, Some(&team.name), container))
        .any(|container| !only_inherits(view, container, project))
        || networks.any(|it| !super::ownership::may_join(team, it))
        || view
            .inventory
            .nodes()
            .any(|node| node.networks.has_group(project))
        || has_foreign_volume(view, &team.name, project)
    {
        let remedy = "it has another owner, so choose another with `docker compose -p NAME`";
        return Err(refusal(
            team,
            format!("the project name {project:.80}"),
            remedy,
        ));
    }
    Ok(())
}

/// Returns true if a container has the label of a project only because Compose has built its image.
fn only_inherits(view: &View<'_>, container: &Container, project: &str) -> bool {
    let of_image = || {
        let (_, id) = container.image()?;
        let image = view
            .inventory
            .node(container.host.id)?
            .images
            .with_id(&id)?;
        let item = Json::parse(image.raw.get().as_bytes()).ok()?;
        item.at(&["Labels", labels::COMPOSE_PROJECT])?.str()
    };
    container.label(labels::COMPOSE_CONFIG).is_none()
        && of_image().is_some_and(|name| name == project)
}

/// An anonymous volume does not count, because it has no owner once its container is gone.
fn has_foreign_volume(view: &View<'_>, team: &TeamName, project: &str) -> bool {
    let is_foreign = |name: &str| {
        let record = view.cluster.volume(name);
        !is_anonymous(name) && record.is_none_or(|record| record.team.as_ref() != Some(team))
    };
    let mut recorded = view.cluster.volumes_of_group(project);
    recorded.any(|volume| is_foreign(&volume.spec.name))
        || view.inventory.nodes().any(|node| {
            let id = node.info.id;
            node.volumes.of_group(project).any(|name| {
                is_foreign(name)
                    && has_volume(view, id, name)
                    && !is_superseded_volume(view.cluster, id, name)
            })
        })
}

/// Fails if others have services in the stack of a spec.
pub(super) fn check_stack(view: &View<'_>, team: &Team, spec: &str) -> Result<(), ApiError> {
    let Some(stack) = stack_in(spec.as_bytes()) else {
        return Ok(());
    };
    if stack_owners(view, &stack).any(|owner| owner != Some(&team.name)) {
        let remedy = "it has another owner, so choose another";
        return Err(refusal(team, format!("the stack name {stack:.80}"), remedy));
    }
    Ok(())
}

/// Fails if the body of an admin's create has the label of a team's project or stack.
pub fn check_for_admin(view: &View<'_>, body: &[u8]) -> Result<(), ApiError> {
    let project = Json::parse(body)
        .ok()
        .and_then(|it| it.get_folded("Labels")?.get(labels::COMPOSE_PROJECT)?.str());
    if let Some(project) = project {
        let containers = view
            .inventory
            .labelled(labels::COMPOSE_PROJECT, Some(&project));
        let owners = containers.iter().filter_map(|it| team_of(view.cluster, it));
        let networks = view.cluster.networks_of_group(&project);
        let volumes = view.cluster.volumes_of_group(&project);
        if let Some(team) = owners
            .chain(volumes.filter_map(|volume| volume.team.as_ref()))
            .chain(networks.filter_map(|it| it.team.as_ref()))
            .next()
        {
            return Err(owned("project", &project, team));
        }
    }
    let Some(stack) = stack_in(body) else {
        return Ok(());
    };
    let team = stack_owners(view, &stack).flatten().next();
    team.map_or(Ok(()), |team| Err(owned("stack", &stack, team)))
}

/// Fails if an admin's update moves a service into another owner's stack.
pub fn check_update_for_admin(view: &View<'_>, spec: &[u8]) -> Result<(), ApiError> {
    let name = Json::parse(spec)
        .ok()
        .and_then(|it| it.get_folded("Name")?.str());
    let service = name.and_then(|name| view.cluster.service_named(&name));
    let (Some(service), Some(stack)) = (service, stack_in(spec)) else {
        return Ok(());
    };
    if stack_in(service.spec.text.as_bytes()).is_some_and(|before| before == stack) {
        return Ok(());
    }
    match stack_owners(view, &stack).find(|owner| *owner != service.team.as_ref()) {
        None => Ok(()),
        Some(Some(team)) => Err(owned("stack", &stack, team)),
        Some(None) => Err(ApiError::conflict(format!(
            "stack {stack:.80} belongs to the admins: take the service over first, with `flotilla owner unset service/{}`",
            service.name
        ))),
    }
}

/// Fails if an admin's `docker stack deploy` would replace a team's service. It may scale one, because the request of
/// `docker service scale` looks the same.
pub fn check_deploy_for_admin(view: &View<'_>, spec: &[u8]) -> Result<(), ApiError> {
    let parsed = str::from_utf8(spec)
        .ok()
        .and_then(|text| ServiceSpec::parse(text).ok());
    if let (Some(mut wanted), Some(stack)) = (parsed, stack_in(spec))
        && let Some(service) = view.cluster.service_named(&wanted.name)
        && let Some(team) = &service.team
    {
        let current = service.spec.read()?;
        wanted.mode = current.mode;
        if wanted != current {
            return Err(owned("stack", &stack, team));
        }
    }
    Ok(())
}

/// Returns the owners of a stack's services. The client puts the stack's name before theirs.
fn stack_owners<'a>(
    view: &View<'a>,
    stack: &'a str,
) -> impl Iterator<Item = Option<&'a TeamName>> + use<'a> {
    let named = view.cluster.services_by_name_prefix(format!("{stack}_"));
    let members =
        named.filter(move |it| stack_in(it.spec.text.as_bytes()).is_some_and(|own| own == stack));
    members.map(|service| service.team.as_ref())
}

fn owned(kind: &str, name: &str, team: &TeamName) -> ApiError {
    ApiError::conflict(format!(
        "{kind} {name:.80} belongs to team {team}: choose another name, deploy as a member of the team, or take it over \
         with `flotilla owner unset {kind}/{name:.80}`"
    ))
}
