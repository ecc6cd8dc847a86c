//! Standby copies and their promotion.

use flotilla_model::Standby;

use super::*;
use crate::protection::{ProtectionStep, standby_of};
use crate::superseded::superseded_volumes_on;

pub(super) fn step(volume: &str, step: ProtectionStep) -> Command {
    let name = volume.to_owned();
    Command::ProtectVolume { name, step }
}

pub(super) fn promote(volume: &str, seal: u64, moves: Vec<Move>) -> Command {
    Command::PromoteVolumes {
        volumes: [volume.to_owned()].into(),
        seal,
        because: MoveReason::Lost,
        moves,
    }
}

fn mounts(number: u8, on: u8) -> Reservation {
    Reservation {
        volumes: vec!["data".to_owned()],
        ..reservation(number, "db", on)
    }
}

fn standby(world: &World) -> Standby {
    standby_of(&world.cluster, "data").expect("a standby")
}

fn seal(world: &mut World, seal: u64) {
    let pairing = standby(world).pairing;
    world.ok(step("data", ProtectionStep::Seal { pairing, seal }));
}

fn move_db() -> Vec<Move> {
    vec![Move {
        group: None,
        replaced: request(1),
        reservation: Some(mounts(2, 2)),
    }]
}

/// Container `db` with volume `data` on node 1, whose standby is node 2.
fn replicated() -> World {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel {
        level: FEATURE_LEVEL,
    });
    world.ok(Command::Reserve(mounts(1, 1)));
    world.ok(Command::Bind {
        request: request(1),
        container: container(1),
    });
    let (previous, node) = (None, Some(node(2)));
    world.ok(step("data", ProtectionStep::SetStandby { previous, node }));
    world
}

#[test]
fn a_seal_keeps_the_standby_and_its_epoch() {
    let mut world = replicated();
    seal(&mut world, 7);
    let sealed = standby(&world);
    let (previous, node) = (Some(sealed.pairing), None);
    for late in [
        ProtectionStep::EndEpoch(sealed.epoch),
        ProtectionStep::SetStandby { previous, node },
        ProtectionStep::Unseal(6),
    ] {
        world.ok(step("data", late));
        assert_eq!(standby(&world), sealed);
    }
    world.ok(step("data", ProtectionStep::Unseal(7)));
    world.ok(step("data", ProtectionStep::EndEpoch(sealed.epoch)));
    assert!(standby(&world).epoch > sealed.epoch);
}

#[test]
fn a_promotion_needs_its_seal_a_lost_node_and_all_containers() {
    let mut world = replicated();
    seal(&mut world, 7);
    assert!(
        world
            .refused(promote("data", 7, move_db()))
            .contains("was not promoted")
    );
    world.ok(down(1));
    assert!(
        world
            .refused(promote("data", 6, move_db()))
            .contains("was not promoted")
    );
    assert!(
        world
            .refused(promote("data", 7, Vec::new()))
            .contains("is mounted by")
    );
    world
        .apply(promote("data", 7, move_db()))
        .expect("accepted");

    let volume = world
        .cluster
        .volume(Realm::DEFAULT, "data")
        .expect("a volume");
    assert_eq!(volume.location.bound(), Some(node(2)));
    assert!(volume.protection.installing.is_some());
    assert_eq!(
        Vec::from_iter(superseded_volumes_on(&world.cluster, node(1))),
        ["data"]
    );
}

#[test]
fn the_only_reachable_copy_is_not_removed_with_a_node() {
    let mut world = replicated();
    world.ok(down(1));
    for node in [node(1), node(2)] {
        let removal = Command::RemoveNode { node, force: true };
        assert!(
            world
                .refused(removal)
                .contains("flotilla volume promote data")
        );
    }
}
