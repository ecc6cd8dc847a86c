//! Tests that a bad version leaves good tasks running.

use flotilla_state::ServiceChange;

use super::*;

const ONE_BY_ONE: &str = r#"{"UpdateConfig":{"Parallelism":1}}"#;
const START_FIRST: &str = r#"{"UpdateConfig":{"Parallelism":1,"Order":"start-first"}}"#;

impl World {
    /// Returns a world whose service is being updated from the image `old`.
    fn updating(replicas: u64, image: &str, settings: &str) -> Self {
        let mut world = Self::new(3);
        world.create(&format!("{replicas} old + {settings}"));
        world.pass(10);
        world.change(TASKS, &format!("{replicas} {image} + {settings}"));
        world
    }

    fn running(&self, image: &str) -> Vec<RequestId> {
        let running = self.inventory.containers().filter(|it| it.state.is_up());
        let requests = running.filter_map(|it| it.request);
        requests.filter(|it| self.image_of(*it) == image).collect()
    }

    /// Ends all running tasks of an image.
    fn crash(&mut self, image: &str) {
        for request in self.running(image) {
            self.lists(request, "exited", "Exited (1) 1 second ago");
        }
        self.settle();
    }

    fn roll_back(&mut self) {
        let back = |_| ServiceChange::Rollback {
            why: String::new(),
            is_automatic: false,
        };
        self.change(back, "0 unused");
    }
}

#[test]
fn repeated_bad_releases_cost_one_replica_and_roll_back_to_the_good_one() {
    let mut world = World::updating(3, "crashes", ONE_BY_ONE);
    let repeats: [(ServiceChangeOf, &str); 4] = [
        (ServiceChange::Unchanged, "crashes"),
        (SETTINGS, "crashes"),
        (TASKS, "sick"),
        (ServiceChange::Unchanged, "sick"),
    ];
    for (change, image) in repeats {
        world.pass(70);
        assert_eq!(world.update(), Some(UpdateState::Paused));
        world.change(change, &format!("3 {image} + {ONE_BY_ONE}"));
        world.pass(70);
        assert_eq!(world.running("old").len(), 2, "{image}");
    }
    world.roll_back();
    world.pass(10);
    assert_eq!(world.images(), "old old old");
    assert_eq!(world.update(), Some(UpdateState::RollbackCompleted));
}

#[test]
fn a_resumed_update_continues_once_the_failing_slot_has_recovered() {
    for settings in [ONE_BY_ONE, START_FIRST] {
        let mut world = World::updating(3, "new", settings);
        world.crash("new");
        assert_eq!(world.update(), Some(UpdateState::Paused));
        let good = world.running("old").len();
        world.change(ServiceChange::Unchanged, &format!("3 new + {settings}"));
        world.pass(9);
        assert_eq!(world.running("old").len(), good, "{settings}");
        world.pass(10);
        assert_eq!(world.images(), "new new new");
        assert_eq!(world.update(), Some(UpdateState::Completed));
    }
}

#[test]
fn a_version_that_fails_in_its_trial_leaves_a_good_replica() {
    let pairs = r#"{"UpdateConfig":{"Parallelism":2}}"#;
    for (replicas, settings, left) in [
        (2, ONE_BY_ONE, 1),
        (2, pairs, 1),
        (4, pairs, 2),
        (1, START_FIRST, 1),
    ] {
        let mut world = World::updating(replicas, "new", settings);
        world.pass(4);
        world.crash("new");
        world.pass(30);
        assert_eq!(world.running("old").len(), left, "{replicas} {settings}");
        assert_eq!(world.update(), Some(UpdateState::Paused));
    }
}

#[test]
fn only_the_first_batch_waits() {
    let mut world = World::updating(4, "new", ONE_BY_ONE);
    world.pass(4);
    assert_eq!(world.images(), "new old old old");
    world.pass(1);
    assert_eq!(world.images(), "new new new new");
}

#[test]
fn a_late_failure_holds_the_update_until_its_slot_recovers() {
    let mut world = World::updating(
        2,
        "new",
        r#"{"UpdateConfig":{"Parallelism":1,"Delay":20000000000}}"#,
    );
    world.pass(10);
    world.crash("new");
    world.pass(9);
    assert_eq!(world.images(), "new old");
    world.pass(1);
    assert_eq!(world.images(), "new new");
}

#[test]
fn slots_that_a_paused_update_has_not_reached_keep_the_old_spec() {
    let mut world = World::updating(3, "crashes", ONE_BY_ONE);
    world.crash("old");
    assert!(world.running("old").is_empty(), "the restart delay applies");
    world.pass(5);
    assert_eq!(world.running("old").len(), 2);
    let used = world
        .cluster
        .placement(world.running("old")[0])
        .expect("exists")
        .node;
    world.is_up(used.as_bytes()[0], false);
    world.pass(30);
    assert_eq!(world.images(), "crashes old old");
}

#[test]
fn a_container_that_is_removed_or_killed_does_not_fail_the_update() {
    let remove = |world: &mut World, request| {
        world.inventory.remove(&container(request));
        world.apply(Command::Remove { request });
    };
    let kill = |world: &mut World, request| {
        world.lists(request, "exited", "Exited (137) 1 second ago");
        let mut killed =
            Container::clone(world.inventory.get(&container(request)).expect("listed"));
        killed.signalled = Some(1);
        killed.since.finished = Some(2);
        world.inventory.put(Arc::new(killed));
    };
    for interfere in [remove, kill] {
        let mut world = World::updating(2, "new", ONE_BY_ONE);
        let request = world.running("new")[0];
        interfere(&mut world, request);
        world.pass(4);
        assert_eq!(world.images(), "new old");
        world.pass(10);
        assert_eq!(world.update(), Some(UpdateState::Completed));
    }
}

#[test]
fn new_constraints_wait_for_the_trial_like_any_other_change() {
    let mut world = World::new(3);
    world.create(&format!("3 old + {ONE_BY_ONE}"));
    world.pass(10);
    let elsewhere = r#"{"UpdateConfig":{"Parallelism":1},"TaskTemplate":{"Placement":{"Constraints":["node.hostname==n1"]}}}"#;
    world.change(TASKS, &format!("3 crashes + {elsewhere}"));
    world.pass(70);
    assert_eq!(world.running("old").len(), 2);
}
