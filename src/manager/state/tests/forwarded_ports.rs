//! The owners of the ports that the managers forward.

use super::*;
use crate::forwarded_ports::{Group, Port, owner};

const PORT: Port = (Protocol::Tcp, 8080);

fn raise(world: &mut World) {
    world.ok(Command::RaiseFeatureLevel {
        level: FEATURE_LEVEL,
    });
}

/// Reserves a container that waits for the port, so that several fit on one node.
fn publish(world: &mut World, number: u8, name: &str, group: Option<&str>) {
    let mut reserved = reservation(number, name, 1);
    reserved.ports = vec![PortClaim {
        group: group.map(str::to_owned),
        ..port(PORT.1, PortOrigin::Waiting)
    }];
    world.now += 1;
    world.ok(Command::Reserve(reserved));
}

fn owner_of(world: &World) -> &str {
    match owner(&world.cluster, PORT).map(|owner| &owner.group) {
        Some(Group::Shared(name) | Group::Single(name)) => name,
        None => "",
    }
}

#[test]
fn a_container_keeps_its_port_until_it_is_removed() {
    let mut world = World::new();
    raise(&mut world);
    publish(&mut world, 1, "production", None);
    publish(&mut world, 2, "stopped", None);
    publish(&mut world, 3, "staging", None);
    for command in [exited(1, 1), exited(2, 1), acquire_resources(3), down(1)] {
        world.ok(command);
        assert_eq!(owner_of(&world), "production");
    }
    let new_name = "live".to_owned();
    let request = request(1);
    world.ok(Command::BeginRename { request, new_name });
    world.ok(Command::EndRename {
        request,
        keep: Keep::New,
    });
    assert_eq!(owner_of(&world), "live");
    world.ok(remove(1));
    assert_eq!(owner_of(&world), "staging");
    world.ok(remove(3));
    assert_eq!(owner_of(&world), "");
}

#[test]
fn a_recreated_compose_service_keeps_its_port() {
    let mut world = World::new();
    raise(&mut world);
    publish(&mut world, 1, "old", Some("production"));
    publish(&mut world, 2, "other", Some("staging"));
    publish(&mut world, 3, "new", Some("production"));
    world.ok(exited(1, 1));
    world.ok(remove(1));
    assert_eq!(owner_of(&world), "production");
}

#[test]
fn an_upgrade_leaves_a_port_with_the_oldest_container_that_runs() {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level: BASE_LEVEL });
    for (number, name) in [(3, "stopped"), (2, "production"), (1, "staging")] {
        publish(&mut world, number, name, None);
    }
    world.ok(exited(3, 1));
    assert_eq!(owner_of(&world), "");
    raise(&mut world);
    assert_eq!(owner_of(&world), "production");
}

#[test]
fn a_takeover_names_the_owner_that_it_replaces() {
    let mut world = World::new();
    raise(&mut world);
    for (number, name) in [(1, "failed"), (2, "production"), (3, "staging")] {
        publish(&mut world, number, name, None);
    }
    for number in [2, 3] {
        world.ok(Command::TakeOverPort {
            request: request(number),
            port: PORT,
            from: request(1),
        });
        assert_eq!(owner_of(&world), "production");
    }
}
