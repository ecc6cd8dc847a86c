//! The rules for the teams of a settled cluster.

use std::collections::BTreeSet;

use flotilla_model::inventory::superseded;
use flotilla_model::{Resources, Team};

use super::names;
use crate::client::Client;
use crate::world::World;

/// Returns the violations of all teams.
pub(crate) async fn violations(admin: &Client) -> Vec<String> {
    let Some(all) = container_names(admin).await else {
        return vec!["containers cannot be listed".to_owned()];
    };
    let seen = admin.world.seen();
    let teams: Vec<_> = seen.teams().collect();
    let mut violations = Vec::new();
    for team in teams {
        violations.extend(over_quota(&admin.world, team));
        let name = team.name.as_str();
        let mut own = all.clone();
        own.retain(|container| names::team_of(container) == Some(name));
        let listed = container_names(&admin.as_deployer(name)).await;
        if listed.as_ref() != Some(&own) {
            violations.push(format!("team {name} has {own:?} and lists {listed:?}"));
        }
    }
    violations
}

/// Adds up the limits that the engines enforce, not those that the cluster has reserved.
fn over_quota(world: &World, team: &Team) -> Option<String> {
    let name = team.name.as_str();
    let quota = team.quota;
    let mut used = Resources::ZERO;
    for container in world.hosts.iter().flat_map(|host| host.engine.containers()) {
        if container.phase.is_up() && names::team_of(&container.name) == Some(name) {
            used = used.saturating_add(Resources::new(container.cpu_nanos, container.memory_bytes));
        }
    }
    (!used.fits_in(quota)).then(|| format!("team {name} runs {used:?} with the quota {quota:?}"))
}

/// Leaves out superseded containers, which lose their owner with their replacement.
async fn container_names(client: &Client) -> Option<BTreeSet<String>> {
    let listed = client.list().await?.into_iter().map(|(_, name)| name);
    let current = listed.filter(|name| superseded::name_without_suffix(name).is_none());
    Some(current.collect())
}
