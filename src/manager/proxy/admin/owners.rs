//! Gives objects another owner.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{Assignment, OwnerRequest};
use flotilla_model::{Caller, NodeId, Team, VolumeSpec};
use flotilla_planner::access::assignment;
use flotilla_planner::view::View;
use flotilla_state::{Cluster, Object, TeamStep};

use crate::Proxy;
use crate::forward::reply::{self, Outcome, from_manager};

pub(super) async fn set(proxy: &Proxy, request: OwnerRequest, caller: Caller) -> Outcome {
    let team = request
        .team
        .as_deref()
        .map(|team| super::teams::find(proxy, team));
    let team = team.transpose()?;
    if request.objects.is_empty() {
        return Err(ApiError::bad_parameter(
            "name at least one object, as in volume/data",
        ));
    }
    proxy.fleet.until_listed().await;
    let mut objects = BTreeSet::new();
    for text in &request.objects {
        objects.extend(proxy.manager.view(|view| assignment::find(view, text))?);
    }
    let owner = team.as_ref().map(|team| &team.name);
    let unrecorded = match owner {
        Some(_) => unrecorded_volumes(proxy, &objects)?,
        None => Vec::new(),
    };
    // Nothing is committed before all checks have passed on a copy of the state.
    let refused = |refusal| from_manager(flotilla_control::Error::Refused(refusal));
    let mut cluster = proxy.manager.cluster();
    for (node, spec) in &unrecorded {
        cluster = Arc::new(
            cluster
                .with_volume_on(*node, spec.clone())
                .map_err(refused)?,
        );
    }
    let next = Arc::new(cluster.with_owner(owner, &objects).map_err(refused)?);
    let mut changed = cluster.with_tasks(&objects);
    changed.retain(|object| cluster.owner_of(object) != owner);
    check_neighbours(proxy, &next, &changed).await?;
    let mut warnings = Vec::new();
    if let Some(team) = &team {
        for object in &changed {
            warnings.extend(match object {
                Object::Volume(name) => assignment::check_volume(&next, name, &request.objects)?,
                Object::Network(id) if let Some(network) = next.network(*id) => {
                    assignment::check_network(network, &request.objects)?
                }
                _ => check(proxy, &next, team, object).await?,
            });
        }
    }
    record_volumes(proxy, unrecorded, &caller).await?;
    let step = TeamStep::Assign(owner.cloned(), objects.clone());
    let core = &proxy.manager.core;
    core.step_team(step, caller).await.map_err(from_manager)?;
    let cluster = proxy.manager.cluster();
    let described: BTreeSet<_> = objects
        .iter()
        .filter_map(|it| cluster.describe(it))
        .collect();
    let objects = described.into_iter().collect();
    reply::ok_json(&Assignment {
        team: owner.map(ToString::to_string),
        objects,
        warnings,
    })
}

/// Returns those of the objects that are volumes which only their engines know.
fn unrecorded_volumes(
    proxy: &Proxy,
    objects: &BTreeSet<Object>,
) -> Result<Vec<(NodeId, VolumeSpec)>, ApiError> {
    let mut copies = Vec::new();
    for object in objects {
        if let Object::Volume(name) = object {
            copies.extend(
                proxy
                    .manager
                    .view(|view| assignment::unrecorded_copies(view, name))?,
            );
        }
    }
    Ok(copies)
}

/// Records such volumes. If a team has the name of one, it loses that first.
async fn record_volumes(
    proxy: &Proxy,
    volumes: Vec<(NodeId, VolumeSpec)>,
    caller: &Caller,
) -> Result<(), ApiError> {
    let manager = &proxy.manager;
    for (node, spec) in volumes {
        let object = Object::Volume(spec.name.clone());
        if manager.cluster().owner_of(&object).is_some() {
            let release = TeamStep::Assign(None, BTreeSet::from([object]));
            let released = manager.core.step_team(release, caller.clone());
            released.await.map_err(from_manager)?;
        }
        let recorded = manager.volumes.add_volume(spec, Some(node), caller);
        recorded.await.map_err(from_manager)?;
    }
    Ok(())
}

/// Checks the containers on the nodes of those that change hands. Only these can share something with them.
async fn check_neighbours(
    proxy: &Proxy,
    next: &Arc<Cluster>,
    changed: &BTreeSet<Object>,
) -> Result<(), ApiError> {
    let node_of = |object: &Object| match object {
        Object::Container(request) => Some(next.placement(*request)?.node),
        _ => None,
    };
    for node in changed.iter().filter_map(node_of).collect::<BTreeSet<_>>() {
        for placement in next.placements_on(node) {
            let spec = proxy
                .manager
                .containers
                .create_spec(placement.request)
                .await;
            if let Some(spec) = spec.map_err(|error| from_manager(error.into()))? {
                proxy.manager.view(|view| {
                    assignment::check_shared(
                        &View {
                            cluster: next,
                            ..*view
                        },
                        changed,
                        placement,
                        &spec.body,
                    )
                })?;
            }
        }
    }
    Ok(())
}

/// Checks an object by the team's rules, in the cluster after the change. Returns a warning.
async fn check(
    proxy: &Proxy,
    next: &Arc<Cluster>,
    team: &Team,
    object: &Object,
) -> Result<Option<String>, ApiError> {
    let manager = &proxy.manager;
    if let Object::Service(id) = object
        && let Some(service) = next.service(*id)
    {
        manager.view(|view| {
            assignment::check_service(
                &View {
                    cluster: next,
                    ..*view
                },
                team,
                service,
            )
        })?;
    }
    let Object::Container(request) = object else {
        return Ok(None);
    };
    let Some(placement) = next.placement(*request) else {
        return Ok(None);
    };
    let spec = manager.containers.create_spec(*request).await;
    let spec = spec
        .map_err(|error| from_manager(error.into()))?
        .ok_or_else(|| {
            let name = &placement.name;
            ApiError::unavailable(format!(
                "the settings of container {name} are not known yet: try again when its node is up"
            ))
        })?;
    manager.view(|view| {
        assignment::check_container(
            &View {
                cluster: next,
                ..*view
            },
            team,
            placement,
            &spec.body,
        )
    })
}
