//! Commands for volumes, and the effects of placements on them.
//!
//! | state | entered when | left when |
//! | --- | --- | --- |
//! | unbound | a user creates it without a node | a user removes it |
//! | reserved on a node | a reservation there mounts it | the reservation is released: unbound if user-created, else deleted |
//! | created on a node | a container was created with it, or the node reported it | it or its node is removed |
//! | shared, per node | a user creates it, or a container mounts it | a user removes it, or it is on no node and not user-created |
//!
//! **Invariant**: a single-node volume stays on its node, used or not, as long as it has a record. Containers on other
//! nodes cannot mount it.

use flotilla_model::{
    Name, NodeId, Placement, Protection, Realm, RequestId, TeamName, Volume, VolumeLocation,
    VolumeOrigin, VolumeSpec, is_anonymous,
};

use crate::command::NewVolume;
use crate::envelope::LOST_VOLUMES;
use crate::refusal::{Change, Refusal};
use crate::{
    Cluster, DeferredJob, SAFE_MOVES, VOLUME_RECOVERY, deferred, nodes, superseded, teams,
    volume_holds, volume_moves,
};

impl Cluster {
    /// Returns true if a reservation mounts a volume that its node is not yet known to have.
    pub fn has_unconfirmed_volumes(&self, request: RequestId) -> bool {
        self.placement(request).is_some_and(|placement| {
            let names = placement.volumes.iter();
            let mut volumes = names.filter_map(|name| self.volume(name));
            volumes.any(|volume| {
                matches!(
                    volume.location,
                    VolumeLocation::On {
                        is_created: false,
                        ..
                    }
                )
            })
        })
    }
}

pub(super) fn add_volume(
    cluster: &mut Cluster,
    team: Option<TeamName>,
    spec: VolumeSpec,
    on: Option<NodeId>,
    is_created: bool,
) -> Result<Change, Refusal> {
    let name = spec.name.clone();
    if let Some(team) = &team {
        teams::check_volume(cluster, &name, team)?;
    }
    if let Some(node) = on {
        nodes::expect_node(cluster, node)?;
        let record = cluster.volume(&name);
        if record.is_some_and(|it| it.spec.driver == spec.driver) {
            crate::volume_holds::choose(cluster, &name, node)?;
        }
        check_placeable(cluster, &name, node)?;
    }
    let before = cluster.volume(&name);
    if let Some(before) = before.filter(|before| before.spec.driver != spec.driver) {
        return Err(Refusal::VolumeOfAnotherDriver {
            volume: name,
            driver: before.spec.driver.clone(),
        });
    }
    let mut volume = before.map_or_else(
        || new_volume(cluster, team, spec, VolumeOrigin::Requested),
        |before| Volume {
            origin: VolumeOrigin::Requested,
            ..Volume::clone(before)
        },
    );
    // A request that names the node says which data counts.
    if on.is_some() {
        crate::volume_holds::end(&mut volume.protection);
    }
    cluster.put_volume(match on {
        Some(node) => placed(volume, node, is_created),
        None => volume,
    });
    Ok(Change::Volume(name))
}

pub(super) fn remove_volume(
    cluster: &mut Cluster,
    name: String,
    on: Option<NodeId>,
    due: Vec<NodeId>,
) -> Result<Change, Refusal> {
    for node in &due {
        nodes::expect_node(cluster, *node)?;
    }
    volume_moves::check_not_moving(cluster, &name)?;
    let users = cluster.volume_users(&name);
    let key = Name::volume(&name);
    let volume = cluster.volumes.get(&key).cloned();
    match (volume, on) {
        (None, _) => {}
        (Some(volume), Some(node)) if !volume.location.nodes().any(|at| at == node) => {}
        (Some(volume), Some(node)) => {
            let is_used_there = match volume.location {
                VolumeLocation::Unbound => false,
                VolumeLocation::On { .. } => users > 0,
                VolumeLocation::Shared { .. } | VolumeLocation::PerNode { .. } => {
                    users > 0 && is_mounted_on(cluster, &name, node)
                }
            };
            if is_used_there {
                return Err(Refusal::VolumeInUse {
                    volume: name,
                    users,
                });
            }
            leave(cluster, &volume, node);
        }
        (Some(_), None) if users > 0 => {
            return Err(Refusal::VolumeInUse {
                volume: name,
                users,
            });
        }
        (Some(_), None) => cluster.take_volume(&key),
    }
    if let Some(node) = on {
        superseded::forget_volume(cluster, node, &name);
    }
    for node in due {
        superseded::forget_volume(cluster, node, &name);
        let name = name.clone();
        deferred::defer(cluster, node, DeferredJob::RemoveVolume { name });
    }
    Ok(Change::VolumeRemoved(name))
}

/// Returns an error if a container on this node cannot mount the volume.
pub(super) fn check_mountable(cluster: &Cluster, name: &str, node: NodeId) -> Result<(), Refusal> {
    volume_holds::check(cluster, name)?;
    check_placeable(cluster, name, node)
}

fn check_placeable(cluster: &Cluster, name: &str, node: NodeId) -> Result<(), Refusal> {
    volume_moves::check_not_moving(cluster, name)?;
    let bound = cluster
        .volume(name)
        .and_then(|volume| volume.location.bound());
    match bound {
        Some(bound) if bound != node => Err(Refusal::VolumeElsewhere {
            volume: name.to_owned(),
            bound: cluster.node_label(bound),
            node: nodes::expect_node(cluster, node)?.name.clone(),
        }),
        Some(_) | None => Ok(()),
    }
}

/// Records that a container on this node mounts the volume.
pub(super) fn mount(
    cluster: &mut Cluster,
    team: Option<&TeamName>,
    name: &str,
    node: NodeId,
    new: &[NewVolume],
) {
    let known = new.iter().find(|new| new.spec.name == name);
    let is_created = known.is_some_and(|known| known.is_created);
    let volume = cluster.volume(name).map_or_else(
        || {
            let spec = known.map_or_else(|| VolumeSpec::plain(name), |known| known.spec.clone());
            new_volume(cluster, team.cloned(), spec, VolumeOrigin::Mounted)
        },
        |volume| Volume::clone(volume),
    );
    cluster.put_volume(placed(volume, node, is_created));
}

/// Marks a container's volumes as created, since the engine creates them with the container.
pub(super) fn mark_volumes_created(cluster: &mut Cluster, placement: &Placement) {
    for name in &placement.volumes {
        let volume = cluster.volume(name).map(|v| Volume::clone(v));
        if let Some(volume) = volume {
            cluster.put_volume(placed(volume, placement.node, true));
        }
    }
}

/// Marks a replacement's pending volumes as user-created, so that they outlive it. The original had volumes with
/// these names, and removing a container must not remove volumes.
pub(super) fn keep_volumes_of_replacement(cluster: &mut Cluster, placement: &Placement) {
    if !placement.is_rescheduled()
        || placement.belongs_to_task()
        || cluster.feature_level() < SAFE_MOVES
    {
        return;
    }
    for name in &placement.volumes {
        let volume = cluster.volume(name).map(|v| Volume::clone(v));
        let is_pending = |it: &Volume| {
            matches!(
                it.location,
                VolumeLocation::On {
                    is_created: false,
                    ..
                }
            )
        };
        if let Some(volume) = volume.filter(is_pending) {
            let origin = VolumeOrigin::Requested;
            cluster.put_volume(Volume { origin, ..volume });
        }
    }
}

/// Undoes the binding of volumes that only the ended placement mounted and that no engine has created.
pub(super) fn release_volumes(cluster: &mut Cluster, placement: &Placement) {
    for name in &placement.volumes {
        let volume = cluster.volume(name).cloned();
        let Some(volume) = volume.filter(|_| cluster.volume_users(name) == 0) else {
            continue;
        };
        if matches!(
            volume.location,
            VolumeLocation::On {
                is_created: false,
                ..
            }
        ) {
            leave(cluster, &volume, placement.node);
        }
    }
}

/// Drops a removed node from all its volumes. Those that had data keep their records, so that nothing starts without it.
pub(super) fn forget_volumes_of(cluster: &mut Cluster, node: NodeId) {
    let had: Vec<_> = cluster.volumes_on(node).cloned().collect();
    for volume in had {
        if matches!(
            volume.location,
            VolumeLocation::On {
                is_created: true,
                ..
            }
        ) {
            let level = cluster.feature_level();
            // No new container asks for an anonymous volume.
            let is_held = (volume.is_protected() && level >= VOLUME_RECOVERY)
                || (!is_anonymous(&volume.spec.name) && level >= LOST_VOLUMES);
            match is_held {
                true => cluster.put_volume(volume_holds::lost(&volume, cluster.node_label(node))),
                false => cluster.take_volume(&key_of(&volume)),
            }
        } else {
            leave(cluster, &volume, node);
        }
    }
}

/// Adds missing volume records. Snapshots of early versions have none for mounted volumes.
pub(super) fn record_mounted_volumes(cluster: &mut Cluster) {
    let placements: Vec<_> = cluster.placements.values().cloned().collect();
    for placement in placements {
        for name in &placement.volumes {
            if cluster.volume(name).is_none() {
                mount(cluster, None, name, placement.node, &[]);
                if placement.container.is_some() {
                    mark_volumes_created(cluster, &placement);
                }
            }
        }
    }
}

/// Removes a node from a volume's record. Deletes the record if the volume existed only there, or is on no node and
/// not user-created.
fn leave(cluster: &mut Cluster, volume: &Volume, node: NodeId) {
    let was_created = matches!(
        volume.location,
        VolumeLocation::On {
            is_created: true,
            ..
        }
    );
    let location = volume.location.without(node);
    let is_nowhere = location.nodes().next().is_none();
    let is_kept = !was_created
        && (volume.origin == VolumeOrigin::Requested
            || !is_nowhere
            || cluster.volume_users(&volume.spec.name) > 0);
    if is_kept {
        cluster.put_volume(Volume {
            location,
            ..volume.clone()
        });
    } else {
        cluster.take_volume(&key_of(volume));
    }
}

fn is_mounted_on(cluster: &Cluster, name: &str, node: NodeId) -> bool {
    cluster
        .placements_on(node)
        .any(|placement| placement.volumes.iter().any(|volume| volume == name))
}

pub(super) fn new_volume(
    cluster: &Cluster,
    team: Option<TeamName>,
    spec: VolumeSpec,
    origin: VolumeOrigin,
) -> Volume {
    Volume {
        realm: Realm,
        location: VolumeLocation::nowhere(spec.kind()),
        spec,
        origin,
        created: cluster.now,
        protection: Protection::default(),
        team,
    }
}

/// Returns the volume with one more node that has it. Callers make sure that it is bound to no other node.
fn placed(volume: Volume, node: NodeId, is_created: bool) -> Volume {
    let location = volume.location.with(node, is_created);
    Volume {
        location: location.unwrap_or_else(|| volume.location.clone()),
        ..volume
    }
}

fn key_of(volume: &Volume) -> Name {
    Name::volume(&volume.spec.name)
}
