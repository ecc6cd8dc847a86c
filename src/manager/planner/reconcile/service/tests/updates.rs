//! Rolling updates.

use super::*;

#[test]
fn an_update_replaces_one_task_after_the_other() {
    let mut world = World::new(2);
    let more = r#"{"UpdateConfig":{"Parallelism":1,"Delay":3000000000}}"#;
    world.create(&format!("3 old + {more}"));
    world.change(TASKS, &format!("3 new + {more}"));
    assert_eq!(world.images(), "new old old");
    // The first task's trial takes longer than the delay.
    world.pass(5);
    assert_eq!(world.images(), "new new old");
    world.pass(3);
    assert_eq!(world.images(), "new new new");
    assert_eq!(world.update(), Some(UpdateState::Updating));
    world.pass(5);
    assert_eq!(world.update(), Some(UpdateState::Completed));
    assert_eq!(world.most_at_once, 1);
    // The other order.
    let more = r#"{"UpdateConfig":{"Parallelism":0,"Order":"start-first"}}"#;
    world.change(TASKS, &format!("3 newest + {more}"));
    assert_eq!(world.images(), "new new new newest newest newest");
    world.pass(5);
    assert_eq!(world.images(), "newest newest newest");
    assert_eq!(world.most_at_once, 2);
}

#[test]
fn task_stops_once_its_successor_exists_or_needs_its_capacity() {
    let mut world = World::new(1);
    world.create("1 old");
    world.change(TASKS, "1 new");
    let old = |world: &World| {
        let mut tasks = world.cluster.tasks_of(web()).cloned();
        tasks.find(|task| task.number == 1).expect("kept")
    };
    let tasks_created = world
        .cluster
        .tasks_of(web())
        .find_map(|task| task.request.filter(|_| task.number == 2));
    assert!(tasks_created.is_some() && old(&world).state == TaskState::Shutdown);
    // The next one fits only once this one is gone.
    world.capacity = 1;
    world.most_at_once = 0;
    world.change(TASKS, "1 newer");
    assert_eq!(world.images(), "new");
    world.pass(2);
    assert_eq!(world.images(), "newer");
    assert_eq!(world.most_at_once, 1);
    // A task that cannot be created replaces nothing, and is dropped on rollback.
    world.capacity = 2;
    world.change(TASKS, "1 missing");
    world.pass(20);
    assert_eq!(world.images(), "newer");
    assert_eq!(world.shown(), "1@n1 running");
}

#[test]
fn failed_update_applies_its_failure_action() {
    let check = |config: &str, image: &str, expected: (&str, UpdateState)| {
        let mut world = World::new(2);
        let more = format!(r#"{{"UpdateConfig":{config}}}"#);
        world.create(&format!("3 old + {more}"));
        world.change(TASKS, &format!("3 {image} + {more}"));
        world.pass(40);
        let state = world.update().expect("an update");
        assert_eq!((&*world.images(), state), expected, "{config} {image}");
        assert!(world.most_at_once <= 2);
    };
    let paused = UpdateState::Paused;
    check(r#"{"Parallelism":1}"#, "missing", ("old old old", paused));
    check(
        r#"{"Parallelism":1,"Order":"start-first"}"#,
        "missing",
        ("old old old", paused),
    );
    let rollback = r#"{"Parallelism":1,"FailureAction":"rollback"}"#;
    let back = UpdateState::RollbackCompleted;
    check(rollback, "crashes", ("old old old", back));
    check(rollback, "sick", ("old old old", back));
    let goes_on = r#"{"Parallelism":1,"FailureAction":"continue"}"#;
    check(goes_on, "missing", ("old old old", UpdateState::Completed));
    let some = r#"{"Parallelism":1,"MaxFailureRatio":0.4}"#;
    check(some, "missing", ("old old old", paused));
}
