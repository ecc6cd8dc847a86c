//! Manager locations.

use flotilla_model::ManagerId;

use super::*;

#[test]
fn a_manager_is_on_one_node_at_most() {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level: MOVES });
    let manager = |number| ManagerId::from_bytes([number; 16]);
    let locate = |number, on: Option<u8>| Command::LocateManager {
        manager: manager(number),
        node: on.map(node),
        sockets: Some("/run/flotilla-containers".to_owned()),
    };
    let check = |world: &World, expected: &str| {
        let nodes = world.cluster.nodes();
        let counts = nodes.map(|node| node.managers.len().to_string());
        assert_eq!(counts.collect::<Vec<_>>().join(" "), expected);
    };
    world.ok(locate(1, Some(1)));
    world.ok(locate(2, Some(1)));
    check(&world, "2 0");
    world.ok(locate(2, Some(2)));
    check(&world, "1 1");
    let found = world.cluster.node_of_manager(manager(2));
    assert_eq!(found.map(|node| node.id), Some(node(2)));
    world.ok(locate(1, None));
    check(&world, "0 1");
    assert!(world.refused(locate(1, Some(9))).contains("node"));
}
