//! Tasks that end, or whose nodes are lost or drained.

use super::*;

#[test]
fn tasks_restart_according_to_their_policy() {
    let check = |policy: &str, image: &str, seconds: u64, expected: usize| {
        let mut world = World::new(1);
        let more = format!(r#"{{"TaskTemplate":{{"RestartPolicy":{policy}}}}}"#);
        world.create(&format!("1 {image} + {more}"));
        world.pass(seconds);
        let tasks_created = world.cluster.service(web()).expect("exists").tasks_created;
        assert_eq!(tasks_created, expected as u64, "{policy} {image}");
        let kept = world.cluster.tasks_of(web()).count();
        assert!(kept <= 6, "{kept} tasks are kept");
    };
    check("{}", "crashes", 4, 2);
    check("{}", "crashes", 11, 4);
    check("{}", "missing", 11, 4);
    check("{}", "sick", 11, 4);
    check(r#"{"Condition":"none"}"#, "crashes", 60, 1);
    check(
        r#"{"Condition":"on-failure","MaxAttempts":2}"#,
        "crashes",
        60,
        3,
    );
    check(
        r#"{"Delay":1000000000,"MaxAttempts":3,"Window":60000000000}"#,
        "crashes",
        30,
        4,
    );
}

#[test]
fn restart_policy_applies_without_task_history() {
    let mut world = World::new(1);
    let version = world.cluster.swarm().map(|swarm| swarm.version);
    world.apply(Command::SetSwarm {
        spec: json!({"Orchestration": {"TaskHistoryRetentionLimit": 0}}).to_string(),
        version,
    });
    world.create(r#"1 crashes + {"TaskTemplate":{"RestartPolicy":{"Condition":"none"}}}"#);
    world.pass(20);
    assert_eq!(world.shown(), "1@n1 failed");
    assert_eq!(
        world.cluster.service(web()).expect("exists").tasks_created,
        1
    );
    world.change(TASKS, "1 it");
    world.pass(20);
    assert_eq!(world.shown(), "1@n1 running");
    assert_eq!(world.cluster.tasks().count(), 1);
}

#[test]
fn crash_loop_backs_off() {
    let mut world = World::new(1);
    world.create(r#"1 crashes + {"TaskTemplate":{"RestartPolicy":{"Delay":1000000000}}}"#);
    world.pass(600);
    let tasks_created = world.cluster.service(web()).expect("exists").tasks_created;
    assert!((15..=25).contains(&tasks_created), "{tasks_created}");
}

#[test]
fn lost_tasks_are_replaced_and_removed_when_the_node_returns() {
    let mut world = World::new(2);
    world.create("2 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running");
    world.is_up(2, false);
    world.settle();
    assert_eq!(world.shown(), "1@n1 running, 2@n1 running");
    assert_eq!(world.inventory.containers().count(), 3);
    world.is_up(2, true);
    world.settle();
    assert_eq!(world.inventory.containers().count(), 2);
    assert_eq!(world.most_at_once, 1);
}

#[test]
fn a_drained_node_keeps_its_tasks_until_others_run() {
    let mut world = World::new(2);
    world.capacity = 1;
    world.most_at_once = 0;
    world.create("2 it");
    world.apply(Command::UpdateNode {
        node: node(1),
        name: None,
        address: None,
        availability: Some(Availability::Drain),
        labels: None,
        with_volumes: false,
    });
    world.settle();
    let placed = |world: &World| {
        let live = world.cluster.placements_on(node(1));
        live.filter(|one| one.holds_resources).count()
    };
    assert_eq!(placed(&world), 1, "{}", world.shown());
    world.capacity = 2;
    world.settle();
    assert_eq!(placed(&world), 0, "{}", world.shown());
    assert_eq!(world.shown(), "1@n2 running, 2@n2 running");
}
