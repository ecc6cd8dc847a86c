//! Containers that move off lost nodes, and their create specs.

use super::*;

fn blob(number: u8) -> BlobId {
    BlobId::from_bytes([number; 32])
}

/// Creates container `number` on node 1, with create spec `number`.
fn with_container(number: u8, name: &str) -> World {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level: MOVES });
    world.ok(Command::Reserve(Reservation {
        create_spec_id: Some(blob(number)),
        ..reservation(number, name, 1)
    }));
    bind(&mut world, number);
    world
}

fn bind(world: &mut World, number: u8) {
    world.ok(Command::Bind {
        request: request(number),
        container: container(number),
    });
}

#[test]
fn create_spec_is_stale_until_it_covers_the_latest_change() {
    let mut world = with_container(1, "web");
    let outdated = |world: &World| {
        let placement = world.cluster.placement(request(1)).expect("exists");
        (placement.create_spec_outdated, placement.create_spec_id)
    };
    let set = |outdated: u64, number: u8| {
        Command::SetCreateSpec(NewCreateSpec {
            adopted_ports: Vec::new(),
            adopted_ingress: None,
            request: request(1),
            create_spec_id: blob(number),
            outdated,
            restarts: true,
            own_policy: None,
            exclusive: None,
        })
    };
    let change = || Command::SetClaim {
        request: request(1),
        claim: Resources::ZERO,
        observed: false,
    };
    assert_eq!(outdated(&world), (0, Some(blob(1))));
    // The create spec is current, so nothing is stored.
    world.ok(set(0, 2));
    assert_eq!(outdated(&world), (0, Some(blob(1))));
    world.ok(change());
    let (first, _) = outdated(&world);
    world.ok(change());
    let (second, _) = outdated(&world);
    assert!(0 < first && first < second);
    world.cluster.released();
    world.ok(set(first, 3));
    assert_eq!(outdated(&world), (second, Some(blob(1))));
    world.ok(set(second, 4));
    assert_eq!(outdated(&world), (0, Some(blob(4))));
    // Each command was applied twice.
    let released = world.cluster.released();
    assert_eq!(
        released,
        [3, 3, 1].map(|number| raft_store::BlobId([number; 32]))
    );
}

#[test]
fn a_container_is_found_by_every_id_that_it_had() {
    let mut world = with_container(1, "web");
    for number in 2..=4 {
        let from = 1 + number % 2;
        let to = 2 - number % 2;
        world.ok(down(from));
        world.ok(Command::Move {
            volumes: None,
            because: MoveReason::Lost,
            moves: vec![Move {
                group: None,
                replaced: request(number - 1),
                reservation: Some(reservation(number, "web", to)),
            }],
        });
        world.ok(Command::MarkNodeReady { node: node(from) });
        bind(&mut world, number);
        for earlier in 1..number {
            let found = world
                .cluster
                .placement_by_past_id(&container(earlier).to_string());
            let found = found.map(|placement| placement.container);
            assert_eq!(
                found,
                Some(Some(container(number))),
                "{earlier} after {number}"
            );
        }
    }
}

#[test]
fn a_rescheduled_placement_has_a_successor_until_that_is_removed() {
    let mut world = with_container(1, "web");
    let successor = |world: &World, number: u8| {
        let found = world.cluster.successor_of(request(number));
        found.map(|placement| placement.request)
    };
    assert_eq!(successor(&world, 1), None);
    world.ok(Command::Started {
        request: request(1),
        anonymous_volumes: false,
    });
    world.ok(down(1));
    world.ok(Command::Move {
        because: MoveReason::Lost,
        moves: vec![Move {
            group: None,
            replaced: request(1),
            reservation: Some(reservation(2, "web", 2)),
        }],
        volumes: None,
    });
    assert_eq!(successor(&world, 1), Some(request(2)));
    world.ok(Command::RetryCreate {
        request: request(2),
        again: request(3),
        create_spec_id: blob(3),
    });
    assert_eq!(successor(&world, 1), Some(request(3)));
    assert_eq!(successor(&world, 2), Some(request(3)));
    world.ok(Command::Remove {
        request: request(3),
    });
    assert_eq!(successor(&world, 1), None);
    assert_eq!(successor(&world, 2), None);
}

#[test]
fn retry_keeps_the_reservation_and_leaves_a_tombstone() {
    let mut world = with_container(1, "web");
    let again = |request: RequestId, again: u8| Command::RetryCreate {
        request,
        again: self::request(again),
        create_spec_id: blob(again),
    };
    world.ok(again(request(1), 9));
    assert!(world.cluster.placement(request(9)).is_none(), "it exists");
    world.ok(Command::Started {
        request: request(1),
        anonymous_volumes: false,
    });
    world.ok(down(1));
    world.ok(Command::Move {
        because: MoveReason::Lost,
        moves: vec![Move {
            group: None,
            replaced: request(1),
            reservation: Some(Reservation {
                claim: Resources::new(1, GIB),
                ..reservation(2, "web", 2)
            }),
        }],
        volumes: None,
    });
    let before = world
        .cluster
        .placement(request(2))
        .cloned()
        .expect("exists");
    world.ok(again(request(2), 3));
    let now = world
        .cluster
        .placement(request(3))
        .cloned()
        .expect("exists");
    let expected = Placement {
        request: request(3),
        create_spec_id: Some(blob(3)),
        version: before.version + 1,
        ..Placement::clone(&before)
    };
    assert_eq!(*now, expected);
    assert_eq!(
        world.cluster.totals(node(2)).claimed,
        Resources::new(1, GIB)
    );
    let tombstone = world.cluster.tombstone(request(2)).expect("exists");
    assert_eq!(
        (tombstone.cause, tombstone.node),
        (Cause::Released, node(2))
    );
    bind(&mut world, 3);
    let found = world
        .cluster
        .placement_by_past_id(&container(1).to_string());
    assert_eq!(
        found.and_then(|placement| placement.container),
        Some(container(3))
    );
}

#[test]
fn repeated_losses_count_as_flapping() {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level: MOVES });
    world.ok(Command::MarkNodeReady { node: node(1) });
    let losses = |world: &World| world.cluster.node(node(1)).expect("exists").losses;
    let mut lose_after = |minutes: i64| {
        world.now += minutes * 60;
        world.ok(down(1));
        world.ok(Command::MarkNodeReady { node: node(1) });
        losses(&world)
    };
    assert_eq!(lose_after(1), 1);
    assert_eq!(lose_after(9), 2);
    assert_eq!(lose_after(9), 3);
    assert_eq!(lose_after(11), 1);
    world.ok(Command::ResetNodeLosses { node: node(1) });
    assert_eq!(losses(&world), 0);
}
