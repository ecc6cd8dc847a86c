//! Moves that are cancelled or confirmed, and the records of replaced containers.

use super::*;
use crate::{cancelled_moves, deferred, snapshot};

fn blob(number: u8) -> BlobId {
    BlobId::from_bytes([number; 32])
}

fn bind(number: u8) -> Command {
    Command::Bind {
        request: request(number),
        container: container(number),
    }
}

fn cancel(number: u8) -> Command {
    let request = request(number);
    Command::CancelMove { request }
}

fn confirm(number: u8) -> Command {
    let request = request(number);
    Command::ConfirmMove { request }
}

/// `web` (1) and `db` (2) on node 1. They share a network, and `db` has a volume.
fn running(level: u32) -> World {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level });
    world.ok(Command::AddNetwork {
        network: network(1),
        name: "front".to_owned(),
        spec: "{}".to_owned(),
        group: None,
        node: None,
        overlay: None,
    });
    for (number, name, volumes) in [(1, "web", vec![]), (2, "db", vec!["data".to_owned()])] {
        world.ok(Command::Reserve(Reservation {
            create_spec_id: Some(blob(number)),
            networks: vec![network(1)],
            ports: vec![port(24_000 + u16::from(number), PortOrigin::Chosen)],
            volumes,
            ..reservation(number, name, 1)
        }));
        world.ok(bind(number));
    }
    world
}

/// Loses node 1. The replacements on node 2 are 11 and 12.
fn lose(world: &mut World) {
    world.ok(down(1));
    let cluster = &world.cluster;
    let moves = [1, 2].map(|number| {
        let old = cluster.placement(request(number)).expect("exists");
        let new = request(number + 10);
        let create_spec_id = blob(number + 10);
        Move {
            replaced: old.request,
            reservation: Some(Reservation::elsewhere(
                cluster,
                old,
                new,
                node(2),
                create_spec_id,
            )),
            group: (cluster.feature_level() >= SAFE_MOVES).then(|| request(1)),
        }
    });
    world.ok(Command::Move {
        because: MoveReason::Lost,
        moves: moves.to_vec(),
        volumes: None,
    });
}

fn moved() -> World {
    let mut world = running(SAFE_MOVES);
    lose(&mut world);
    world
}

fn released(world: &mut World) -> Vec<u8> {
    let released = world.cluster.released();
    let mut numbers: Vec<_> = released.iter().map(|blob| blob.0[0]).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn a_cancelled_move_restores_the_whole_group() {
    let mut world = running(SAFE_MOVES);
    let before = world.cluster.clone();
    lose(&mut world);
    world.ok(bind(12));
    assert_eq!(world.cluster.blobs().count(), 4);
    world.ok(cancel(1));
    assert_eq!(released(&mut world), [11, 12]);
    let cluster = &world.cluster;
    assert_eq!(cluster.placement(request(1)), before.placement(request(1)));
    let db = cluster.replacement_of(container(12)).expect("exists");
    assert_eq!(db.container, Some(container(2)));
    assert!(cluster.volumes().eq(before.volumes()));
    assert!(cluster.networks().eq(before.networks()));
    assert_eq!(deferred::deferred_on(cluster, node(1)).count(), 0);
    assert_eq!(cluster.replaced_on(node(1)).count(), 0);
    let request = request(12);
    let name = "data".to_owned();
    assert_eq!(
        Vec::from_iter(deferred::deferred_on(cluster, node(2)).cloned()),
        [
            DeferredJob::RemoveContainer { request },
            DeferredJob::RemoveVolume { name }
        ]
    );
    // The replacements can neither be created nor started any more.
    world.refused(bind(11));
    world.refused(confirm(12));
}

#[test]
fn confirmation_releases_the_original_create_specs() {
    let mut world = moved();
    assert!(released(&mut world).is_empty());
    world.ok(confirm(11));
    assert_eq!(released(&mut world), [1, 2]);
}

#[test]
fn a_move_is_final_after_any_change_that_concerns_its_group() {
    let other = reservation(20, "other", 2);
    let changes = [
        confirm(12),
        remove(12),
        Command::BeginRename {
            request: request(12),
            new_name: "store".to_owned(),
        },
        Command::SetClaim {
            request: request(12),
            claim: Resources::new(1, GIB),
            observed: false,
        },
        Command::LeaveNetwork {
            request: request(12),
            network: network(1),
        },
        Command::Reserve(Reservation {
            networks: vec![network(1)],
            ..other.clone()
        }),
        Command::Reserve(Reservation {
            volumes: vec!["data".to_owned()],
            ..other
        }),
        Command::RemoveVolume {
            name: "data".to_owned(),
            on: Some(node(1)),
            due: vec![node(1)],
        },
        Command::MarkNodeReady { node: node(1) },
    ];
    for change in changes {
        let mut world = moved();
        assert!(cancelled_moves::can_cancel_move(&world.cluster, request(1)));
        world.ok(change.clone());
        for number in [1, 2] {
            assert!(world.apply(cancel(number)).is_err(), "{change:?}");
        }
    }
}

#[test]
fn retention_begins_once_the_replaced_container_is_stopped() {
    let mut world = moved();
    let since = |world: &World| {
        let record = world.cluster.replaced(node(1), request(1));
        record.map(|record| record.since)
    };
    assert_eq!(since(&world), Some(None));
    world.now = 500;
    let node = node(1);
    let request = request(1);
    let job = DeferredJob::RemoveContainer { request };
    world.ok(Command::JobDone { node, job });
    assert_eq!(since(&world), Some(Some(second(500))));
    drop(world.cluster.released());
    let restored = Cluster::from_snapshot(&snapshot::to_snapshot(&world.cluster));
    assert!(restored.is_ok_and(|restored| restored == world.cluster));
    world.ok(Command::ForgetReplaced { node, request });
    assert_eq!(since(&world), None);
}

#[test]
fn nothing_is_kept_while_an_older_manager_could_lead() {
    let mut world = running(MOVES);
    lose(&mut world);
    assert_eq!(world.cluster.replaced_on(node(1)).count(), 0);
    assert!(!cancelled_moves::can_cancel_move(
        &world.cluster,
        request(1)
    ));
}
