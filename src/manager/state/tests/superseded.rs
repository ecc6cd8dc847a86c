//! Superseded containers and volumes.

use super::volumes::{remove_volume, volume_spec};
use super::*;
use crate::superseded;

fn supersede(number: u8, on: u8) -> Command {
    Command::Supersede {
        request: request(number),
        container: container(number),
        node: node(on),
        name: format!("c{number}"),
    }
}

fn adopt(number: u8, on: u8, volumes: &[&str]) -> Command {
    let new = |name: &&str| NewVolume {
        spec: VolumeSpec::plain(name),
        is_created: true,
    };
    Command::Adopt {
        reservation: Reservation {
            volumes: volumes.iter().map(|&name| name.to_owned()).collect(),
            new_volumes: volumes.iter().map(new).collect(),
            ..reservation(number, &format!("c{number}"), on)
        },
        container: container(number),
        holds_resources: false,
    }
}

fn superseded(world: &World, on: u8) -> Vec<String> {
    let all = superseded::superseded_volumes_on(&world.cluster, node(on));
    all.map(str::to_owned).collect()
}

#[test]
fn a_superseded_container_comes_back_under_another_name_only() {
    let mut world = World::new();
    world.ok(supersede(1, 1));
    let text = world.refused(adopt(1, 1, &[]));
    assert!(text.contains("for container c1"), "{text}");
    // The engine has renamed the container. A user who renames it again gets it back.
    world.ok(Command::ForgetTombstone {
        request: request(1),
    });
    world.ok(adopt(1, 1, &[]));
}

#[test]
fn superseding_frees_the_name_and_supersedes_volumes() {
    let mut world = World::new();
    world.ok(adopt(1, 1, &["data", "shared"]));
    world.ok(adopt(2, 1, &["shared"]));
    world.ok(supersede(1, 1));
    assert_eq!(superseded(&world, 1), ["data"]);
    // Another container with the same labels is not superseded.
    let copy = Command::Supersede {
        request: request(2),
        container: container(9),
        node: node(1),
        name: "c2".to_owned(),
    };
    world.refused(copy);
    let again = Command::Reserve(Reservation {
        volumes: vec!["data".to_owned()],
        ..reservation(3, "c1", 2)
    });
    world.ok(again);
    assert_eq!(superseded(&world, 1), ["data"]);
}

#[test]
fn superseded_volume_can_be_adopted_or_removed() {
    let mut world = World::new();
    let supersede = |names: &[&str]| Command::SupersedeVolumes {
        node: node(1),
        names: names.iter().map(|&name| name.to_owned()).collect(),
    };
    world.ok(supersede(&["a", "b", "c"]));
    let take_back = |spec| Command::AddVolume {
        spec,
        on: Some(node(1)),
        is_created: true,
    };
    world.ok(take_back(volume_spec("a", &[])));
    assert_eq!(superseded(&world, 1), ["b", "c"]);
    // A volume that is on the node by its record is not superseded.
    world.ok(supersede(&["a"]));
    assert_eq!(superseded(&world, 1), ["b", "c"]);
    // A volume on another node is not affected.
    world.ok(remove_volume("b", Some(2), &[]));
    assert_eq!(superseded(&world, 1), ["b", "c"]);
    world.ok(remove_volume("b", Some(1), &[]));
    assert_eq!(superseded(&world, 1), ["c"]);
}

#[test]
fn objects_removed_from_a_down_node_stay_removed() {
    let mut world = World::new();
    world.ok(adopt(1, 1, &["data"]));
    world.ok(down(1));
    world.ok(remove(1));
    world.ok(remove_volume("data", None, &[1]));
    world.ok(Command::RemoveNode {
        node: node(1),
        force: true,
    });
    let back = Command::AddNode {
        node: node(3),
        name: "host1".parse().expect("valid"),
        endpoint: "tcp://10.0.0.1:2375".to_owned(),
        address: None,
        labels: BTreeMap::new(),
    };
    world.ok(back);
    let tombstone = world.cluster.tombstone(request(1)).expect("is remembered");
    assert_eq!(
        (tombstone.cause, tombstone.container),
        (Cause::Superseded, Some(container(1)))
    );
    assert_eq!(superseded(&world, 3), ["data"]);
}
