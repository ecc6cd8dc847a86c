//! Volumes, and how they constrain placements.

use super::*;
use crate::{deferred, snapshot, stray_volumes, superseded};

#[test]
fn pending_volume_is_bound_only_while_reserved() {
    let mut world = World::new();
    let with = |number: u8, on| {
        let volumes = vec!["data".to_owned(), "data".to_owned()];
        Command::Reserve(Reservation {
            volumes,
            ..reservation(number, &format!("c{number}"), on)
        })
    };
    world.ok(with(1, 1));
    world.ok(with(2, 1));
    let elsewhere = "volume data is on node host1, not on node host2";
    assert_eq!(world.refused(with(3, 2)), elsewhere);
    world.ok(Command::Remove {
        request: request(1),
    });
    assert_eq!(world.refused(with(3, 2)), elsewhere);
    world.ok(Command::Remove {
        request: request(2),
    });
    world.ok(with(3, 2));
}

/// One line per volume: `name driver place`.
fn volumes_of(world: &World) -> Vec<String> {
    let shown = world.cluster.volumes().map(|volume| {
        let label = |node: &NodeId| world.cluster.node(*node).expect("a node").name.to_string();
        let list = |nodes: &std::collections::BTreeSet<NodeId>| {
            nodes.iter().map(label).collect::<Vec<_>>().join("+")
        };
        let place = match &volume.location {
            VolumeLocation::Unbound => "unbound".to_owned(),
            VolumeLocation::On {
                node,
                is_created: true,
            } => format!("on {}", label(node)),
            VolumeLocation::On {
                node,
                is_created: false,
            } => format!("reserved on {}", label(node)),
            VolumeLocation::Shared { nodes } => format!("shared by [{}]", list(nodes)),
            VolumeLocation::PerNode { nodes } => format!("one on each of [{}]", list(nodes)),
        };
        format!("{} {place}", volume.spec.name)
    });
    shown.collect()
}

pub(super) fn volume_spec(name: &str, labels: &[(&str, &str)]) -> VolumeSpec {
    let owned = labels
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    VolumeSpec {
        labels: Some(owned.collect()),
        ..VolumeSpec::plain(name)
    }
}

fn add_volume(spec: VolumeSpec) -> Command {
    Command::AddVolume {
        spec,
        on: None,
        is_created: false,
    }
}

pub(super) fn remove_volume(name: &str, on: Option<u8>, due: &[u8]) -> Command {
    Command::RemoveVolume {
        name: name.to_owned(),
        on: on.map(node),
        due: due.iter().copied().map(node).collect(),
    }
}

fn mounting(number: u8, on: u8, volumes: &[&str]) -> Command {
    Command::Reserve(Reservation {
        volumes: volumes.iter().map(|&name| name.to_owned()).collect(),
        ..reservation(number, &format!("c{number}"), on)
    })
}

fn bound(number: u8) -> Command {
    Command::Bind {
        request: request(number),
        container: container(number),
    }
}

fn release(number: u8) -> Command {
    Command::Release {
        request: request(number),
    }
}

fn removed(number: u8) -> Command {
    Command::Remove {
        request: request(number),
    }
}

#[test]
fn first_container_binds_the_volume() {
    let mut world = World::new();
    world.ok(add_volume(volume_spec("data", &[])));
    assert_eq!(volumes_of(&world), ["data unbound"]);
    world.ok(mounting(1, 2, &["data"]));
    assert_eq!(volumes_of(&world), ["data reserved on host2"]);
    // The engine refused the container, so nothing binds the volume to that node.
    world.ok(release(1));
    assert_eq!(volumes_of(&world), ["data unbound"]);
    world.ok(mounting(2, 1, &["data", "new"]));
    world.ok(bound(2));
    assert_eq!(volumes_of(&world), ["data on host1", "new on host1"]);
    world.ok(removed(2));
    assert_eq!(volumes_of(&world), ["data on host1", "new on host1"]);
    let elsewhere = "volume data is on node host1, not on node host2";
    assert_eq!(world.refused(mounting(3, 2, &["data"])), elsewhere);
    // The same holds if the node is down.
    world.ok(down(1));
    assert_eq!(world.refused(mounting(3, 2, &["data"])), elsewhere);
    world.ok(remove_volume("data", None, &[1]));
    world.ok(mounting(3, 2, &["data"]));
    let due: Vec<_> = deferred::deferred_volumes_on(&world.cluster, node(1)).collect();
    assert_eq!(due, ["data"]);
    world.ok(Command::JobDone {
        node: node(1),
        job: DeferredJob::RemoveVolume {
            name: "data".to_owned(),
        },
    });
    assert_eq!(
        deferred::deferred_volumes_on(&world.cluster, node(1)).count(),
        0
    );
}

#[test]
fn mounted_volume_cannot_be_removed() {
    let mut world = World::new();
    world.ok(add_volume(volume_spec("data", &[])));
    world.ok(mounting(1, 1, &["data"]));
    let in_use = "volume data is mounted by 1 containers";
    assert_eq!(world.refused(remove_volume("data", None, &[])), in_use);
    assert_eq!(world.refused(remove_volume("data", Some(1), &[])), in_use);
    world.ok(bound(1));
    world.ok(removed(1));
    // A removal on another node does not matter.
    world.ok(remove_volume("data", Some(2), &[]));
    assert_eq!(volumes_of(&world), ["data on host1"]);
    world.ok(remove_volume("data", Some(1), &[]));
    assert_eq!(volumes_of(&world), Vec::<String>::new());
}

#[test]
fn shared_and_per_node_volumes_do_not_constrain_placement() {
    let mut world = World::new();
    world.ok(add_volume(volume_spec(
        "all",
        &[("com.flotilla.volume", "shared")],
    )));
    world.ok(add_volume(volume_spec(
        "own",
        &[("com.flotilla.volume", "per-node")],
    )));
    for (number, on) in [(1, 1), (2, 2)] {
        world.ok(mounting(number, on, &["all", "own"]));
        world.ok(bound(number));
    }
    assert_eq!(
        volumes_of(&world),
        [
            "all shared by [host1+host2]",
            "own one on each of [host1+host2]"
        ]
    );
    world.ok(removed(1));
    world.ok(remove_volume("own", Some(1), &[]));
    let in_use = "volume own is mounted by 1 containers";
    assert_eq!(world.refused(remove_volume("own", Some(2), &[])), in_use);
    world.ok(removed(2));
    world.ok(remove_volume("own", Some(2), &[]));
    // A user created the volume, so it stays and is created where it is needed.
    assert_eq!(
        volumes_of(&world),
        ["all shared by [host1+host2]", "own one on each of []"]
    );
}

#[test]
fn a_name_belongs_to_one_driver() {
    let mut world = World::new();
    world.ok(add_volume(volume_spec("data", &[])));
    let other = VolumeSpec {
        driver: "other".to_owned(),
        ..VolumeSpec::plain("data")
    };
    assert_eq!(
        world.refused(add_volume(other)),
        "driver 'local' already has volume 'data': volume name must be unique"
    );
    // The first volume stays as it was, as on an engine.
    world.ok(add_volume(volume_spec("data", &[("a", "b")])));
    let volume = world.cluster.volume("data");
    assert_eq!(volume.expect("a record").spec, volume_spec("data", &[]));
}

#[test]
fn node_removal_drops_its_volumes() {
    let mut world = World::new();
    world.ok(add_volume(volume_spec("asked", &[])));
    world.ok(mounting(1, 1, &["asked", "data"]));
    world.ok(bound(1));
    world.ok(add_volume(volume_spec("later", &[])));
    world.ok(mounting(2, 1, &["later", "unasked"]));
    world.ok(down(1));
    world.ok(remove_volume("gone", None, &[1]));
    world.ok(Command::RemoveNode {
        node: node(1),
        force: true,
    });
    assert_eq!(volumes_of(&world), ["later unbound"]);
}

#[test]
fn an_unprotected_volume_of_a_removed_node_waits_for_its_removal() {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel {
        level: FEATURE_LEVEL,
    });
    let anonymous = "a".repeat(64);
    world.ok(mounting(1, 1, &[anonymous.as_str(), "data"]));
    world.ok(bound(1));
    world.ok(Command::RemoveNode {
        node: node(1),
        force: true,
    });
    assert_eq!(volumes_of(&world), ["data unbound"]);
    let why = world.refused(mounting(2, 2, &["data"]));
    assert!(why.contains("was on node host1, and is lost"), "{why}");
    world.ok(remove_volume("data", None, &[]));
    world.ok(mounting(2, 2, &["data"]));
}

#[test]
fn an_abandoned_create_makes_unrecorded_volumes_strays() {
    let release = |number| Command::Release {
        request: request(number),
    };
    let is_stray = |world: &World| stray_volumes::is_stray_volume(&world.cluster, node(1), "data");
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level: SAFE_MOVES });
    world.ok(mounting(1, 1, &["data"]));
    assert!(!is_stray(&world), "the create is in progress");
    world.ok(release(1));
    assert!(is_stray(&world));
    assert!(!stray_volumes::is_stray_volume(
        &world.cluster,
        node(2),
        "data"
    ));
    let restored =
        Cluster::from_snapshot(&snapshot::to_snapshot(&world.cluster)).expect("restores");
    assert!(stray_volumes::is_stray_volume(&restored, node(1), "data"));

    world.ok(mounting(2, 1, &["data"]));
    assert!(!is_stray(&world), "another create mounts it");
    world.ok(bound(2));
    world.ok(remove(2));
    assert!(!is_stray(&world), "it outlives its container");
    world.ok(remove_volume("data", None, &[]));
    assert!(is_stray(&world), "the first create may still bring it back");

    world.ok(mounting(3, 2, &["data"]));
    world.ok(Command::UnwatchVolume {
        node: node(1),
        name: "data".to_owned(),
        kept: true,
        spec: Some(VolumeSpec::plain("data")),
    });
    assert!(!is_stray(&world));
    assert!(superseded::is_superseded_volume(
        &world.cluster,
        node(1),
        "data"
    ));
}

#[test]
fn a_kept_stray_is_recorded_if_its_name_is_free() {
    let location_after = |spec: Option<VolumeSpec>| {
        let mut world = World::new();
        world.ok(Command::RaiseFeatureLevel { level: SAFE_MOVES });
        world.ok(mounting(1, 1, &["data"]));
        world.ok(Command::Release {
            request: request(1),
        });
        world.ok(Command::UnwatchVolume {
            node: node(1),
            name: "data".to_owned(),
            kept: true,
            spec,
        });
        let record = world.cluster.volume("data");
        record.map(|record| record.location.clone())
    };
    let expected = VolumeLocation::On {
        node: node(1),
        is_created: true,
    };
    assert_eq!(
        location_after(Some(VolumeSpec::plain("data"))),
        Some(expected)
    );
    assert_eq!(location_after(None), None);
}
