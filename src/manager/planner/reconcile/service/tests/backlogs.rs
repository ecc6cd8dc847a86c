//! Passes that use a backlog. The tests' world compares each with a pass over all slots.

use std::cell::Cell;

use super::*;
use crate::reconcile::reconcile_with;

/// What a leader keeps between passes.
#[derive(Default)]
pub(super) struct Incremental {
    backlogs: Backlogs,
    before: Arc<Cluster>,
    pub(super) observed: BTreeSet<Key>,
    /// The number of tasks that all passes have visited.
    visited: Cell<usize>,
}

impl Incremental {
    pub(super) fn pass(&mut self, view: &View<'_>, progress: &Progress<'_>) -> Vec<Action> {
        let observed = std::mem::take(&mut self.observed);
        self.backlogs
            .note_changes(&self.before, view.cluster, &observed);
        self.before = Arc::clone(view.cluster);
        let counting = Progress {
            lacks_capacity: &|service, task| {
                self.visited.set(self.visited.get() + 1);
                (progress.lacks_capacity)(service, task)
            },
            ..*progress
        };
        reconcile_with(view, &counting, &mut self.backlogs, Key::Service(web()))
    }
}

fn spec(image: &str, replicas: usize, delay: u64) -> String {
    let update = json!({"Parallelism": 2, "Monitor": 1, "Delay": delay * 1_000_000_000});
    format!("{replicas} {image} + {}", json!({"UpdateConfig": update}))
}

#[test]
fn an_update_visits_as_many_tasks_per_slot_at_any_size() {
    let visits_per_slot = |replicas| {
        let mut world = World::new(3);
        world.create(&spec("one", replicas, 0));
        world.incremental.get_mut().visited.set(0);
        world.change(TASKS, &spec("two", replicas, 0));
        world.pass(2);
        assert_eq!(world.update(), Some(UpdateState::Completed));
        world.incremental.get_mut().visited.get() / replicas
    };
    let small = visits_per_slot(12);
    let large = visits_per_slot(60);
    assert!(large <= small * 3 / 2, "{small} and {large}");
}

#[test]
fn faults_in_unvisited_slots_are_repaired_during_an_update() {
    let mut world = World::new(3);
    world.create(&spec("one", 18, 0));
    world.change(TASKS, &spec("two", 18, 5));
    world.pass(11);
    for (slot, lost) in [(1, 2), (18, 3)] {
        assert!(world.incremental.get_mut().backlogs.covers(web()));
        let mut tasks = world.cluster.tasks_in(web(), Slot::Replica(slot));
        let request = tasks
            .find(|task| task.is_live())
            .and_then(|task| task.request);
        drop(tasks);
        world.lists(
            request.expect("a task"),
            "exited",
            "Exited (1) 1 second ago",
        );
        world.pass(1);
        world.is_up(lost, false);
        world.pass(1);
        world.is_up(lost, true);
        world.pass(1);
    }
    world.pass(90);
    assert_eq!(world.images(), ["two"; 18].join(" "));
}
