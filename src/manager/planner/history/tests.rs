//! Tests the history entries that commands produce.

use flotilla_model::{BlobId, RequestId, ServiceId};
use flotilla_state::{Command, DesiredService, Move, MoveReason, ServiceChange};

use super::*;
use crate::view::testing::{World, node, reservation};

fn world() -> World {
    World::new(2)
}

#[track_caller]
fn check(world: &mut World, command: Command, expected: &str) {
    let before = world.cluster.clone();
    world.apply(command);
    let entries = changes(&before, &world.cluster, |_| Some("it fits".to_owned()));
    let actual = entries
        .iter()
        .map(|entry| format!("{} ({})", entry.what, entry.why));
    assert_eq!(
        Vec::from_iter(actual).join("; ").replace(" ()", ""),
        expected
    );
}

fn request(number: u8) -> RequestId {
    RequestId::from_bytes([number; 16])
}

fn moves(because: MoveReason, replaced: u8, to: u8) -> Command {
    let moves = vec![Move {
        group: None,
        replaced: request(replaced),
        reservation: Some(reservation(to, replaced + 1, "web", &[], &[])),
    }];
    Command::Move {
        because,
        moves,
        volumes: None,
    }
}

#[test]
fn a_cancelled_move_has_one_entry() {
    let world = &mut world();
    world.starts(reservation(1, 1, "web", &[], &[]), serde_json::json!({}));
    let node = node(1);
    let reason = "no response".to_owned();
    world.apply(Command::MarkNodeDown { node, reason });
    world.apply(Command::Move {
        because: MoveReason::Lost,
        moves: vec![Move {
            replaced: request(1),
            reservation: Some(reservation(2, 2, "web", &[], &[])),
            group: Some(request(1)),
        }],
        volumes: None,
    });
    check(
        world,
        Command::CancelMove {
            request: request(1),
        },
        "web stays on host1 (host1 returned before the replacement on host2 started)",
    );
}

#[test]
fn move_entries_include_the_reason() {
    let world = &mut world();
    check(
        world,
        Command::Reserve(reservation(1, 1, "web", &[], &[])),
        "web was placed on host1 (it fits)",
    );
    let node = node(1);
    let reason = "no response".to_owned();
    check(
        world,
        Command::MarkNodeDown { node, reason },
        "host1 was lost (no response)",
    );
    check(
        world,
        moves(MoveReason::Lost, 1, 2),
        "web moved from host1 to host2 (host1 was lost: no response)",
    );
    check(world, Command::MarkNodeReady { node }, "host1 is back");
    check(
        world,
        moves(MoveReason::Planned, 2, 1),
        "web moved from host2 to host1 (the cluster was rebalanced)",
    );
    let again = Command::RetryCreate {
        request: request(3),
        again: request(4),
        create_spec_id: BlobId::from_bytes([1; 32]),
    };
    check(world, again, "");
    check(
        world,
        Command::Remove {
            request: request(4),
        },
        "web was removed from host1",
    );
}

fn wanted(image: &str, replicas: u8) -> DesiredService {
    let spec = serde_json::json!({
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": image}},
        "Mode": {"Replicated": {"Replicas": replicas}},
    });
    serde_json::from_value(serde_json::json!({"spec": spec.to_string()})).unwrap()
}

#[test]
fn service_changes_are_recorded() {
    let world = &mut world();
    let service = ServiceId::from_number(1);
    world.apply(Command::SetSwarm {
        spec: String::new(),
        version: None,
    });
    check(
        world,
        Command::AddService {
            service,
            name: "web".to_owned(),
            wanted: wanted("a", 1),
        },
        "service web was created",
    );
    let back = ServiceChange::Rollback {
        why: "a task failed".to_owned(),
        is_automatic: true,
    };
    for (change, expected) in [
        (
            ServiceChange::Settings(wanted("a", 3)),
            "service web was scaled from 1 to 3",
        ),
        (
            ServiceChange::Tasks(wanted("b", 3)),
            "service web got a new version (its image changed from a to b)",
        ),
        (back, "service web began to roll back (a task failed)"),
    ] {
        let version = world.cluster.service(service).unwrap().version;
        check(
            world,
            Command::UpdateService {
                service,
                version,
                change,
            },
            expected,
        );
    }
}
