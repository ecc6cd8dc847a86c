//! Replaces the containers of a Compose service as a whole, behind the stock client. See `docs/development/architecture/deploys.md`.
//!
//! | module | decides |
//! | --- | --- |
//! | [`keys`] | which labels a service's `deploy:` section stands for |
//! | `admission` | whether a new container joins a deploy, and whether it can run beside its predecessor |
//! | [`requests`] | what a client's request means during a deploy |
//! | [`outcome`] | whether a deploy has succeeded or failed |
//! | `abandonment` | whether its client has gone |
//! | `jobs` | what the engines have to do for each role |

mod abandonment;
mod admission;
mod jobs;
pub mod keys;
pub mod outcome;
pub mod requests;

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::containers::compose;
use api_compat::containers::create::Create;
use api_compat::extensions::labels;
use flotilla_model::deploy::ComposeService;
use flotilla_model::inventory::Container;
use flotilla_model::revision::ProjectKey;
use flotilla_model::{NodeId, Placement, TeamName};

use crate::view::View;

pub(crate) use admission::was_stopped;
pub use admission::{Placed, StartFirst};
pub use jobs::DeployJob;
pub(crate) use jobs::{actions, rename, waits_for_successor};

/// The condition with which a service waits for a job, such as a migration.
const COMPLETED: &str = "service_completed_successfully";

/// The labels by which Compose tells whether a container is up to date.
type Version = [Option<String>; 2];

fn version(label: impl Fn(&str) -> Option<String>) -> Version {
    [labels::COMPOSE_CONFIG, labels::COMPOSE_IMAGE].map(label)
}

/// Returns the nodes that run the replicas of a new container's Compose service.
pub fn nodes_of_replicas(
    view: &View<'_>,
    wanted: &Create<'_>,
    team: Option<&TeamName>,
) -> BTreeSet<NodeId> {
    let [project, service] = [labels::COMPOSE_PROJECT, labels::COMPOSE_SERVICE]
        .map(|key| wanted.label(key).unwrap_or_default());
    let is_replica = |container: &&Arc<Container>| {
        let placement = view.cluster.placement_of(container.id);
        container.state.is_up()
            && container.label(labels::COMPOSE_SERVICE).as_deref() == Some(service)
            && placement.is_some_and(|it| it.team.as_ref() == team)
    };
    let members = view
        .inventory
        .labelled(labels::COMPOSE_PROJECT, Some(project));
    members
        .iter()
        .filter(is_replica)
        .map(|it| it.host.id)
        .collect()
}

/// Returns a placement's container, unless the observation may be outdated.
pub fn observed<'a>(view: &View<'a>, placement: &Placement) -> Option<&'a Arc<Container>> {
    let container = view.inventory.get(&placement.container?)?;
    view.is_observable(placement.node).then_some(container)
}

/// Returns the managed containers in a service's project that have the same owner.
fn project_containers(view: &View<'_>, service: &ComposeService) -> Vec<Arc<Container>> {
    let mut all = view
        .inventory
        .labelled(labels::COMPOSE_PROJECT, Some(&service.project));
    all.retain(|container| {
        view.placement_of(container)
            .is_some_and(|placement| placement.team == service.team)
    });
    all
}

/// Returns the replicas of a service that are running, without those of `docker compose run`.
fn running_replicas(view: &View<'_>, service: &ComposeService) -> Vec<Arc<Container>> {
    let mut all = project_containers(view, service);
    all.retain(|container| {
        let label = |name: &str| container.label(name);
        container.state.is_up()
            && label(labels::COMPOSE_SERVICE).as_ref() == Some(&service.name)
            && !compose::is_one_off(label)
            && !is_hook(container)
    });
    all
}

/// Returns the replicas of a project's services. Jobs, such as migrations, are left out.
pub(crate) fn service_containers(view: &View<'_>, project: &ProjectKey) -> Vec<Arc<Container>> {
    services_and_jobs(view, project).0
}

/// Returns the same, and the names of the jobs: the services whose completion others wait for.
pub(crate) fn services_and_jobs(
    view: &View<'_>,
    project: &ProjectKey,
) -> (Vec<Arc<Container>>, BTreeSet<String>) {
    let any = ComposeService {
        project: project.name.clone(),
        name: String::new(),
        team: project.team.clone(),
    };
    let mut all = project_containers(view, &any);
    all.retain(|container| {
        container.superseded.is_none()
            && !is_hook(container)
            && !compose::is_one_off(|name| container.label(name))
    });
    let lists: BTreeSet<_> = all
        .iter()
        .filter_map(|container| container.label(labels::COMPOSE_DEPENDS_ON))
        .collect();
    let dependencies = lists
        .iter()
        .flat_map(|list| list.split(','))
        .filter_map(|dependency| dependency.split_once(':'));
    let jobs: BTreeSet<_> = dependencies
        .filter(|(_, condition)| condition.starts_with(COMPLETED))
        .map(|(service, _)| service.to_owned())
        .collect();
    all.retain(|container| {
        container
            .label(labels::COMPOSE_SERVICE)
            .is_some_and(|service| !jobs.contains(&service))
    });
    (all, jobs)
}

/// Returns true for a container of a project that runs a hook. Compose 5.5.0 marks it only by leaving out the hash.
fn is_hook(container: &Container) -> bool {
    let has_label = |name: &str| container.label(name).is_some();
    compose::is_hook(has_label)
        || (has_label(labels::COMPOSE_SERVICE) && !has_label(labels::COMPOSE_CONFIG))
}

/// Returns true if a container waits for a service with this condition.
fn depends_on(container: &Container, service: &str, condition: &str) -> bool {
    let prefix = format!("{service}:{condition}");
    let list = container
        .label(labels::COMPOSE_DEPENDS_ON)
        .unwrap_or_default();
    list.split(',')
        .any(|dependency| dependency.starts_with(&prefix))
}
