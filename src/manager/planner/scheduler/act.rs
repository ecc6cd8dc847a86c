//! Keeps the containers of a job of act together. This CI runner sets no labels, so only their names relate them.

use std::collections::BTreeSet;

use api_compat::containers::create::{Create, NetworkMode};

use super::{CreateInput, Pin};
use crate::view::{View, networks};

const PREFIX: &str = "act-";

/// Returns the pin for a job that uses its host's network. It reaches its service containers at `localhost`, and only
/// the name of their network shows that they belong to it.
pub(super) fn job_pin(view: &View<'_>, input: &CreateInput<'_>) -> Option<Pin> {
    let is_job = |name: &&str| name.starts_with(PREFIX) && input.wanted.network_mode.is_host();
    let job = input.name.as_deref().filter(is_job)?;
    let network = view.cluster.networks().find(|network| {
        let rest = network.name.strip_prefix(job);
        network.team == input.caller.team
            && rest.is_some_and(|it| it.starts_with('-') && it.ends_with("-network"))
    })?;
    let node = networks::node_of_network(view, network)?;
    Some(Pin {
        nodes: BTreeSet::from([node]),
        why: format!(
            "the job's service containers, which are on {}",
            view.node_name(node)
        ),
    })
}

/// Returns true for the container of a step, which uses its job's reservation. The job's own container is idle meanwhile, and
/// jobs that fill a node would otherwise wait for each other.
///
/// A team cannot evade its quota this way, because it may join only its own containers.
pub(super) fn is_step(view: &View<'_>, wanted: &Create<'_>) -> bool {
    let NetworkMode::Container(job) = &wanted.network_mode else {
        return false;
    };
    let job = view.cluster.placement_named(job);
    job.is_some_and(|it| it.name.starts_with(PREFIX) && it.team.is_none())
}
