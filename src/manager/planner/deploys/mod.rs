//! Replaces the containers of a Compose service as a whole, behind the stock client. See `docs/architecture/deploys.md`.
//!
//! | module | decides |
//! | --- | --- |
//! | `admission` | whether a new container joins a deploy, and whether it can run beside its predecessor |
//! | [`requests`] | what a client's request means during a deploy |
//! | [`outcome`] | whether a deploy has succeeded or failed |
//! | `abandonment` | whether its client has gone |
//! | `jobs` | what the engines have to do for each role |

mod abandonment;
mod admission;
mod jobs;
pub mod outcome;
pub mod requests;

use std::sync::Arc;

use api_compat::extensions::labels;
use flotilla_model::Placement;
use flotilla_model::deploy::ComposeService;
use flotilla_model::inventory::Container;

use crate::view::View;

pub use admission::{Placed, StartFirst};
pub use jobs::DeployJob;
pub(crate) use jobs::{actions, rename};

/// The labels by which Compose tells whether a container is up to date.
type Version = [Option<String>; 2];

fn version(label: impl Fn(&str) -> Option<String>) -> Version {
    [labels::COMPOSE_CONFIG, labels::COMPOSE_IMAGE].map(label)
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
            && !api_compat::containers::compose::is_one_off(label)
    });
    all
}
