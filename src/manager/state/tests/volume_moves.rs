//! Volume moves.

use flotilla_model::{VolumeMove, VolumeMovePhase};

use super::volumes::remove_volume;
use super::*;
use crate::{deferred, volume_moves};

pub(super) fn begin(number: u8, volume: &str, from: u8, to: u8) -> Command {
    Command::BeginVolumeMove(VolumeMove {
        id: request(100 + number),
        realm: flotilla_model::Realm,
        volumes: [volume.to_owned()].into(),
        from: node(from),
        to: node(to),
        running: [(request(1), "db".to_owned())].into(),
        by: "local".to_owned(),
        is_drain: false,
        since: second(0),
        phase: VolumeMovePhase::Copying,
        former_standbys: [].into(),
        archived: [].into(),
    })
}

fn mounts(number: u8, name: &str, on: u8) -> Reservation {
    Reservation {
        volumes: vec!["data".to_owned()],
        ..reservation(number, name, on)
    }
}

/// Container `db` with volume `data` on node 1, which move to node 2.
fn moving() -> World {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level: MOVES });
    world.ok(Command::Reserve(mounts(1, "db", 1)));
    world.ok(Command::Bind {
        request: request(1),
        container: container(1),
    });
    world.ok(begin(1, "data", 1, 2));
    world
}

fn switch(moves: Vec<Move>) -> Command {
    Command::Move {
        because: MoveReason::Planned,
        moves,
        volumes: Some(request(101)),
    }
}

fn place(world: &World) -> Option<NodeId> {
    let record = world.cluster.volume("data");
    record.and_then(|record| record.location.bound())
}

#[test]
fn a_volume_moves_with_its_containers_in_one_commit() {
    let mut world = moving();
    let expected = "volume data is moving to node host2";
    for command in [
        Command::Reserve(mounts(2, "other", 1)),
        begin(2, "data", 1, 2),
        remove_volume("data", None, &[]),
    ] {
        assert!(world.refused(command).starts_with(expected));
    }
    // No container may stay behind.
    assert!(world.refused(switch(Vec::new())).contains("is mounted by"));
    assert_eq!(place(&world), Some(node(1)));
    world.ok(switch(vec![Move {
        group: None,
        replaced: request(1),
        reservation: Some(mounts(3, "db", 2)),
    }]));
    assert_eq!(place(&world), Some(node(2)));
    let due: Vec<_> = deferred::deferred_volumes_on(&world.cluster, node(1)).collect();
    assert_eq!(due, ["data"]);
    assert!(volume_moves::source_copy_kept_until(&world.cluster, node(1), "data").is_some());
    assert!(volume_moves::waits_for_volumes(&world.cluster, request(1)).is_none());
    world.ok(Command::Reserve(mounts(4, "other", 2)));
}

#[test]
fn aborted_move_keeps_the_source_node() {
    let mut world = moving();
    let id = request(101);
    let why = "no room".to_owned();
    world.ok(Command::AbortVolumeMove { id, why });
    assert_eq!(place(&world), Some(node(1)));
    assert!(volume_moves::waits_for_volumes(&world.cluster, request(1)).is_some());
    let due: Vec<_> = deferred::deferred_volumes_on(&world.cluster, node(2)).collect();
    assert_eq!(due, ["data"]);
    assert_eq!(
        world.refused(switch(Vec::new())),
        "the volume move is no longer in progress"
    );
    world.ok(Command::EndVolumeMove { id });
    assert!(volume_moves::waits_for_volumes(&world.cluster, request(1)).is_none());
    world.ok(Command::Reserve(mounts(2, "other", 1)));
}

#[test]
fn a_move_borrows_its_destination_as_a_standby() {
    use crate::protection::{ProtectionStep, standby_of};

    let step = |step| Command::ProtectVolume {
        name: "data".to_owned(),
        step,
    };
    let pairing = |world: &World| standby_of(&world.cluster, "data").map(|it| it.pairing);
    let id = request(101);
    for has_keepers in [false, true] {
        let mut world = moving();
        world.ok(Command::RaiseFeatureLevel {
            level: crate::FEATURE_LEVEL,
        });
        if has_keepers {
            world.ok(step(ProtectionStep::SetStandby {
                previous: None,
                node: Some(node(2)),
            }));
            let pairing = pairing(&world).expect("a standby");
            world.ok(step(ProtectionStep::Flushed { pairing, id }));
        }
        let copy = pairing(&world);
        world.ok(switch(vec![Move {
            group: None,
            replaced: request(1),
            reservation: Some(mounts(3, "db", 2)),
        }]));
        if let Some(copy) = copy {
            world.ok(step(ProtectionStep::Installed(copy)));
        }
        assert!(
            !world
                .cluster
                .volume("data")
                .expect("a record")
                .is_protected()
        );
        let name = "data".to_owned();
        world.ok(Command::RetainMoveSource {
            node: node(1),
            name,
        });
        let is_retained = crate::retained_volumes::is_retained(&world.cluster, node(1), "data");
        assert_eq!(is_retained, !has_keepers);
    }
}
