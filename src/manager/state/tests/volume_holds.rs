//! Holds on volumes whose data is gone, or may be outdated.

use flotilla_model::Hold;

use super::protection::{mounts, replicated, standby, step};
use super::*;
use crate::protection::ProtectionStep;
use crate::superseded::superseded_volumes_on;
use crate::volume_holds::{Whereabouts, hold_recovered};

fn remove_node(number: u8) -> Command {
    let node = node(number);
    let force = true;
    Command::RemoveNode { node, force }
}

fn hold(world: &World) -> Option<Hold> {
    let volume = world.cluster.volume("data");
    volume.expect("a record").protection.hold.clone()
}

#[test]
fn a_removed_nodes_volume_waits_for_a_restore_or_its_removal() {
    let name = "data".to_owned();
    let spec = flotilla_model::VolumeSpec::plain("data");
    let add = |on: Option<NodeId>| Command::AddVolume {
        spec: spec.clone(),
        on,
        is_created: on.is_some(),
    };
    let on = None;
    let due = Vec::new();
    for end in [add(Some(node(2))), Command::RemoveVolume { name, on, due }] {
        let mut world = replicated();
        world.ok(step("data", ProtectionStep::BackedUp(second(0))));
        world.ok(remove_node(1));
        // Scripts create their volumes at every start.
        world.ok(add(None));
        let why = world.refused(Command::Reserve(mounts(2, 2)));
        assert!(why.contains("flotilla volume restore data"), "{why}");
        world.ok(end);
        world.ok(Command::Reserve(mounts(2, 2)));
        assert_eq!(hold(&world), None);
    }
}

#[test]
fn a_removed_nodes_writer_is_recorded_until_it_is_stopped() {
    for (replica, expected) in [("10s", vec![(container(1), true)]), ("off", Vec::new())] {
        let mut world = replicated();
        let overrides = ProtectionStep::SetOverrides {
            overrides: [("com.flotilla.replica".to_owned(), replica.to_owned())].into(),
            changes_fencing: false,
        };
        world.ok(step("data", overrides));
        let endpoint = world
            .cluster
            .node(node(1))
            .expect("a node")
            .endpoint
            .clone();
        world.ok(remove_node(1));
        let left = &world
            .cluster
            .retired(&endpoint)
            .expect("a record")
            .leftovers;
        let left = Vec::from_iter(left.iter().map(|it| (it.container, it.must_stop)));
        assert_eq!(left, expected, "{replica}");
        let containers = vec![container(1)];
        world.ok(Command::SettleLeftovers {
            endpoint,
            containers,
        });
        assert_eq!(crate::leftovers::pending(&world.cluster).count(), 0);
    }
}

#[test]
fn a_node_and_its_standby_can_be_removed_once_the_standby_is_off() {
    let mut world = replicated();
    world.ok(down(1));
    world.ok(down(2));
    assert!(world.refused(remove_node(1)).contains("confirm-lost"));
    let node = node(2);
    let is_off = true;
    world.ok(Command::ConfirmLost { node, is_off });
    world.ok(remove_node(1));
    assert!(matches!(hold(&world), Some(Hold::Lost { .. })));
}

#[test]
fn a_recovered_volume_waits_and_then_follows_the_newest_data() {
    for number in [1, 2] {
        let mut world = replicated();
        let before = standby(&world);
        hold_recovered(&mut world.cluster);
        assert_eq!(
            hold(&world),
            Some(Hold::Unconfirmed {
                since: before.pairing
            })
        );
        let another = Reservation {
            name: "other".to_owned(),
            ..mounts(2, number)
        };
        assert!(
            world
                .refused(Command::Reserve(another.clone()))
                .contains("restored")
        );
        assert!(world.refused(remove_node(1)).contains("restored"));
        let found = Whereabouts::on(node(number));
        let name = "data".to_owned();
        world.ok(Command::LocateVolume { name, found });
        world.ok(Command::Reserve(another));
        let has_moved = number == 2;
        assert_eq!(world.cluster.placement(request(1)).is_none(), has_moved);
        assert_eq!(
            superseded_volumes_on(&world.cluster, node(1)).count(),
            usize::from(has_moved)
        );
        assert!(has_moved || standby(&world).epoch > before.epoch);
    }
}

#[test]
fn a_recovered_move_neither_resumes_nor_removes_its_destinations_data() {
    let mut world = replicated();
    world.ok(Command::BeginVolumeMove(flotilla_model::VolumeMove {
        id: request(9),
        realm: flotilla_model::Realm,
        volumes: ["data".to_owned()].into(),
        from: node(1),
        to: node(2),
        running: Default::default(),
        by: String::new(),
        is_drain: false,
        since: second(0),
        phase: flotilla_model::VolumeMovePhase::Copying,
        former_standbys: [].into(),
        archived: [].into(),
    }));
    hold_recovered(&mut world.cluster);
    assert!(world.cluster.volume_moves().all(|it| !it.is_open()));
    assert_eq!(
        crate::deferred::deferred_volumes_on(&world.cluster, node(2)).count(),
        0
    );
}

#[test]
fn choosing_one_volumes_data_keeps_the_record_of_its_sibling() {
    let mut world = replicated();
    let add = |name: &str, number| Command::AddVolume {
        spec: flotilla_model::VolumeSpec::plain(name),
        on: Some(node(number)),
        is_created: true,
    };
    world.ok(add("log", 1));
    world.ok(step("log", ProtectionStep::BackedUp(second(0))));
    let name = "both".to_owned();
    let volumes = vec!["data".to_owned(), "log".to_owned()];
    world.ok(Command::Reserve(Reservation {
        name,
        volumes,
        ..mounts(2, 1)
    }));
    world.ok(Command::Bind {
        request: request(2),
        container: container(2),
    });
    let off = node(2);
    let is_off = true;
    world.ok(down(2));
    world.ok(Command::ConfirmLost { node: off, is_off });
    hold_recovered(&mut world.cluster);
    assert!(world.cluster.nodes().all(|it| !it.confirmed_lost));
    world.ok(add("data", 2));
    let record = |name| world.cluster.volume(name).expect(name);
    assert_eq!(
        (record("data").primary(), hold(&world)),
        (Some(node(2)), None)
    );
    assert!(record("log").protection.hold.is_some());
}

#[test]
fn only_a_promoted_copy_continues_the_backups_of_a_lost_volume() {
    for promoted in [None, Some(1)] {
        let mut world = replicated();
        world.ok(step("data", ProtectionStep::BackedUp(second(0))));
        world.ok(remove_node(1));
        let name = "data".to_owned();
        let found = Whereabouts {
            promoted,
            ..Whereabouts::on(node(2))
        };
        world.ok(Command::LocateVolume { name, found });
        let volume = world.cluster.volume("data").expect("a record");
        assert_eq!(volume.protection.was_lost, promoted.is_none());
    }
}

#[test]
fn a_users_choice_starts_new_backups_but_a_restore_continues_them() {
    for is_restored in [false, true] {
        let mut world = replicated();
        world.ok(step("data", ProtectionStep::BackedUp(second(0))));
        world.ok(remove_node(1));
        if is_restored {
            world.ok(step("data", ProtectionStep::BeginRestore));
        }
        world.ok(Command::AddVolume {
            spec: flotilla_model::VolumeSpec::plain("data"),
            on: Some(node(2)),
            is_created: true,
        });
        let volume = world.cluster.volume("data");
        assert_eq!(volume.expect("a record").protection.was_lost, !is_restored);
    }
}

#[test]
fn a_node_that_has_not_installed_its_copy_is_not_recognised() {
    let mut world = replicated();
    world.ok(remove_node(1));
    let found = Whereabouts {
        promoted: Some(1),
        ..Whereabouts::on(node(2))
    };
    world.ok(Command::LocateVolume {
        name: "data".to_owned(),
        found,
    });
    world.ok(remove_node(2));
    let volume = world.cluster.volume("data");
    assert_eq!(
        volume.expect("a record").protection.identity.as_deref(),
        Some("")
    );
}
