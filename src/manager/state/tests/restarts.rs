//! Exclusive containers.

use api_compat::containers::restart_policy::RestartPolicy;
use flotilla_model::RescheduleInfo;

use super::*;

/// Creates the running exclusive container `number` on node 1.
fn exclusive(number: u8, name: &str) -> World {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level: MOVES });
    world.ok(Command::Reserve(with_policy(number, name, 1)));
    bind(&mut world, number);
    world
}

fn with_policy(number: u8, name: &str, on: u8) -> Reservation {
    Reservation {
        if_lost: RescheduleInfo {
            restarts: true,
            was_started: true,
            exclusive: Some(RestartPolicy::Always),
            ..RescheduleInfo::default()
        },
        ..reservation(number, name, on)
    }
}

fn bind(world: &mut World, number: u8) {
    world.ok(Command::Bind {
        request: request(number),
        container: container(number),
    });
}

fn moved(because: MoveReason) -> Command {
    let reservation = Some(with_policy(2, "web", 2));
    Command::Move {
        because,
        moves: vec![Move {
            group: None,
            replaced: request(1),
            reservation,
        }],
        volumes: None,
    }
}

fn confirm(number: u8, is_off: bool) -> Command {
    let node = node(number);
    Command::ConfirmLost { node, is_off }
}

#[test]
fn exclusive_container_is_rescheduled_only_after_confirmation() {
    let mut world = exclusive(1, "web");
    world.ok(down(1));
    let refused = world.apply(moved(MoveReason::Lost)).expect_err("may run");
    let why = "web must not run twice, and node host1 may still run it: if host1 is off, run `flotilla node confirm-lost host1`";
    assert_eq!(refused.to_string(), why);
    world.ok(confirm(1, true));
    world.ok(moved(MoveReason::Lost));
    // The container on the powered-off node cannot be running.
    assert_eq!(world.cluster.node_to_remove_from(container(1)), None);
    world.ok(confirm(1, false));
    assert_eq!(
        world.cluster.node_to_remove_from(container(1)),
        Some(node(1))
    );
    world.ok(confirm(1, true));
    world.ok(Command::MarkNodeReady { node: node(1) });
    let known = world.cluster.node(node(1)).expect("exists");
    assert!(!known.confirmed_lost);
}

#[test]
fn a_removed_nodes_container_gets_its_latest_policy_back() {
    let mut world = exclusive(1, "web");
    let policy = RestartPolicy::OnFailure { most: 3 };
    world
        .apply(Command::Restart {
            request: request(1),
            run: 1,
            step: RestartStep::Policy(policy),
        })
        .expect("accepted");
    let left = crate::leftovers::on(&world.cluster, node(1));
    let left = Vec::from_iter(left.iter().map(|it| (it.container, it.restart)));
    assert_eq!(left, [(container(1), Some(policy))]);
}

#[test]
fn node_removal_waits_for_exclusive_containers() {
    let mut world = exclusive(1, "web");
    world.ok(moved(MoveReason::Planned));
    let remove = || Command::RemoveNode {
        node: node(1),
        force: true,
    };
    let refused = world.apply(remove()).expect_err("web may run there");
    assert!(matches!(refused, Refusal::MayRunTwice { .. }), "{refused}");
    let request = request(1);
    world.ok(Command::JobDone {
        node: node(1),
        job: DeferredJob::RemoveContainer { request },
    });
    assert_eq!(world.cluster.node_to_remove_from(container(1)), None);
    world.ok(remove());
}

#[test]
fn a_container_holds_its_resources_while_it_waits_for_its_restart() {
    let mut world = exclusive(1, "web");
    let step = |run, step| Command::Restart {
        request: request(1),
        run,
        step,
    };
    let now = |world: &World| {
        let placement = world.cluster.placement(request(1)).expect("exists");
        let restarts = placement.restarts;
        let waits = restarts.due.is_some();
        (placement.should_be_running(), waits, restarts.count)
    };
    world.ok(step(1, RestartStep::Ended));
    assert_eq!(now(&world), (true, true, 1));
    world.ok(step(1, RestartStep::RunsAgain));
    assert_eq!(now(&world), (true, false, 1));
    // A stale exit from before the restart.
    world.ok(step(1, RestartStep::Ended));
    assert_eq!(now(&world), (true, false, 1));
    world.ok(step(2, RestartStep::Stopped));
    let placement = world.cluster.placement(request(1)).expect("exists");
    assert!(!placement.restarts_after(1));
    world.ok(exited(1, 2));
    assert_eq!(now(&world), (false, false, 0));
    world.ok(acquire_resources(1));
    let placement = world.cluster.placement(request(1)).expect("exists");
    assert!(placement.restarts_after(1));
}
