//! Keeps a team out of its containers that use a withdrawn grant, and lists them for admins.

use std::collections::BTreeSet;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_model::{ContainerId, Grant, Placement, Team};
use flotilla_planner::access::ownership::team_of_id;
use flotilla_planner::access::withdrawn::{
    refuse, sharing_partners, used_by_container, used_by_network, used_by_service,
};

use crate::Proxy;
use crate::forward::reply::from_manager;

/// The most objects that warnings name.
const MAX_WARNINGS: usize = 50;

/// Returns false for what a team may still do with such a container: look at it, stop it and get it out of the way.
pub(super) const fn gives_access(operation: Operation) -> bool {
    use Operation as O;
    !matches!(
        operation,
        O::ContainerInspect
            | O::ContainerTop
            | O::ContainerLogs
            | O::ContainerStats
            | O::ContainerWait
            | O::ContainerStop
            | O::ContainerKill
            | O::ContainerPause
            | O::ContainerRename
            | O::ContainerRemove
            | O::NetworkDisconnect
    )
}

/// Fails if one of these containers uses a grant that the team lacks, or shares something with one that does.
pub(super) async fn check(
    proxy: &Proxy,
    team: &Team,
    mut open: Vec<ContainerId>,
) -> Result<(), ApiError> {
    let cluster = proxy.manager.cluster();
    let mut seen = BTreeSet::new();
    while let Some(id) = open.pop() {
        // The container's ID may not be committed yet.
        let by_label = || cluster.placement(proxy.fleet.inventory.get(&id)?.request?);
        let placement = cluster
            .placement_of(id)
            .or_else(|| cluster.replacement_of(id))
            .or_else(by_label);
        let Some(placement) = placement.filter(|it| seen.insert(it.request)) else {
            continue;
        };
        let (grants, others) = used(proxy, team, placement).await?;
        if let Some(grant) = grants.first() {
            return Err(refuse(team, &placement.name, grant));
        }
        open.extend(others);
    }
    Ok(())
}

/// Like [`check`], for a container that a team's reference was resolved to.
pub(crate) async fn check_one(proxy: &Proxy, team: &Team, id: &str) -> Result<(), ApiError> {
    let (_, container) = proxy.container(id)?;
    check(proxy, team, vec![container.id]).await
}

/// Returns a warning for each object that still uses a withdrawn grant.
pub(crate) async fn warnings(proxy: &Proxy, team: &Team) -> Vec<String> {
    if team.withdrawn.is_empty() {
        return Vec::new();
    }
    let cluster = proxy.manager.cluster();
    let warning = |kind: &str, name: &str, grants: BTreeSet<Grant>| {
        let grants: Vec<_> = grants.iter().map(Grant::to_string).collect();
        (!grants.is_empty()).then(|| {
            format!(
                "{kind} {name} still uses {} until it is replaced or removed",
                grants.join(" and ")
            )
        })
    };
    let mut warnings = Vec::new();
    for service in cluster.services_of(&team.name) {
        let grants = proxy
            .manager
            .view(|view| used_by_service(view, team, service));
        warnings.extend(warning("service", &service.name, grants));
    }
    for network in cluster.networks_of(&team.name) {
        warnings.extend(warning(
            "network",
            &network.name,
            used_by_network(team, network).into_iter().collect(),
        ));
    }
    // A task that has ended never runs again.
    let placements = cluster.placements_of(&team.name);
    for placement in placements.filter(|it| it.holds_resources || !it.belongs_to_task()) {
        warnings.extend(match used(proxy, team, placement).await {
            Ok((grants, _)) => warning("container", &placement.name, grants),
            Err(error) => Some(error.message),
        });
    }
    if warnings.len() > MAX_WARNINGS {
        let more = warnings.split_off(MAX_WARNINGS).len();
        warnings.push(format!("{more} more objects use withdrawn grants"));
    }
    warnings
}

/// Returns the grants that a container lacks, and the containers with which it shares something.
async fn used(
    proxy: &Proxy,
    team: &Team,
    placement: &Placement,
) -> Result<(BTreeSet<Grant>, Vec<ContainerId>), ApiError> {
    let spec = proxy
        .manager
        .containers
        .create_spec(placement.request)
        .await;
    let spec = match spec.map_err(|error| from_manager(error.into()))? {
        Some(spec) => spec.body,
        // No container depends on a builder.
        None if team
            .withdrawn
            .iter()
            .all(|grant| matches!(grant, Grant::Builder(_))) =>
        {
            return Ok(Default::default());
        }
        None => {
            return Err(ApiError::unavailable(format!(
                "it is not known whether container {} uses a withdrawn grant: try again, or recreate it",
                placement.name
            )));
        }
    };
    let grants = proxy
        .manager
        .view(|view| used_by_container(view, team, placement, &spec));
    let others = proxy.manager.view(|view| {
        let mut others = sharing_partners(view, placement, &spec);
        // Another owner's container has only taken over a name.
        others.retain(|id| team_of_id(view, *id) == Some(&team.name));
        others
    });
    Ok((grants, others))
}
