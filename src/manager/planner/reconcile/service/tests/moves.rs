//! Moves of tasks: their order, exclusive services, cancelled failovers and the return to a recovered node.

use super::events::Event;
use super::*;
use crate::view::services;

const EXCLUSIVE: &str = r#"{"Labels":{"com.flotilla.exclusive":"true"}}"#;

impl World {
    fn set_up(&mut self, number: u8, is_up: bool) {
        self.is_up(number, is_up);
        self.settle();
    }

    fn drain(&mut self, number: u8) {
        self.happens(Event::Availability(number, true), &mut 0, &mut "");
    }

    fn tasks_created(&self) -> u64 {
        self.cluster.service(web()).expect("exists").tasks_created
    }

    fn task(&self, number: u64) -> Arc<Task> {
        let task = self.cluster.task(web(), TaskId::nth(web(), number));
        Arc::clone(task.expect("exists"))
    }

    /// Returns the number of live tasks on each node.
    fn counts(&self) -> Vec<u64> {
        let live = self.cluster.live_tasks_by_node(web());
        let nodes = self.cluster.nodes();
        nodes
            .map(|node| live.get(&node.id).copied().unwrap_or_default())
            .collect()
    }
}

/// Returns a service on three nodes, of which the third was lost and has just returned.
fn after_a_loss(spec: &str) -> World {
    let mut world = World::new(3);
    world.create(spec);
    world.set_up(3, false);
    world.set_up(3, true);
    world
}

#[test]
fn a_drain_follows_the_update_order() {
    for (order, at_once) in [("stop-first", 1), ("start-first", 2)] {
        let mut world = World::new(2);
        world.create(&format!(
            r#"1 it + {{"UpdateConfig":{{"Order":"{order}"}}}}"#
        ));
        world.drain(1);
        assert_eq!(world.shown(), "1@n2 running");
        assert_eq!(world.most_at_once, at_once, "{order}");
    }
}

#[test]
fn an_exclusive_task_waits_until_its_node_is_confirmed_lost() {
    let interferences: [fn(&mut World); 5] = [
        |_| {},
        |world| world.drain(1),
        |world| {
            let request = world.task(1).request.expect("placed");
            world.apply(Command::Remove { request });
        },
        |world| world.change(TASKS, &format!("1 new + {EXCLUSIVE}")),
        |world| {
            world.change(SETTINGS, &format!("0 it + {EXCLUSIVE}"));
            world.change(SETTINGS, &format!("1 it + {EXCLUSIVE}"));
        },
    ];
    for (at, interfere) in interferences.into_iter().enumerate() {
        let mut world = World::new(3);
        world.create(&format!("1 it + {EXCLUSIVE}"));
        world.set_up(1, false);
        interfere(&mut world);
        world.pass(200);
        let running = world.inventory.containers().filter(|one| one.state.is_up());
        assert_eq!(running.count(), 1, "{at}: {}", world.shown());
        let newest = world.task(world.tasks_created());
        let why = world.view(|view| services::displayed_task(view, &newest).error);
        assert!(
            why.is_some_and(|why| why.contains("confirm-lost n1")),
            "{at}"
        );
        let node = node(1);
        let is_off = true;
        world.apply(Command::ConfirmLost { node, is_off });
        world.settle();
        assert_eq!(world.shown(), "1@n2 running", "{at}");
    }
}

#[test]
fn a_pending_replacement_is_cancelled_when_the_node_returns() {
    let mut world = World::new(3);
    world.capacity = 1;
    world.create("3 it");
    world.set_up(3, false);
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@- pending");
    world.set_up(3, true);
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@n3 running");
    assert!(world.task(3).is_live());
    assert_eq!(world.cluster.tasks().count(), 3);
}

#[test]
fn a_pending_replacement_starts_if_the_original_did_not_survive() {
    let mut world = World::new(3);
    world.capacity = 1;
    world.create("3 it");
    world.set_up(3, false);
    let request = world.task(3).request.expect("placed");
    world.lists(request, "exited", "Exited (255) 1 second ago");
    world.set_up(3, true);
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@n3 running");
    assert!(world.task(4).is_live());
}

#[test]
fn a_job_that_completed_on_a_lost_node_is_not_repeated() {
    let mut world = World::new(3);
    world.capacity = 1;
    world.create("job 3 3 it");
    world.set_up(3, false);
    let request = world.task(3).request.expect("placed");
    world.lists(request, "exited", "Exited (0) 1 second ago");
    world.set_up(3, true);
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@n3 complete");
}

#[test]
fn a_task_that_gets_no_replacement_outlasts_the_loss() {
    let world = after_a_loss(r#"3 it + {"TaskTemplate":{"RestartPolicy":{"Condition":"none"}}}"#);
    assert_eq!((world.counts(), world.tasks_created()), (vec![1, 1, 1], 3));
}

#[test]
fn displaced_tasks_return_within_the_update_policy() {
    let mut world =
        after_a_loss(r#"6 it + {"UpdateConfig":{"Parallelism":1,"Delay":10000000000}}"#);
    world.pass(59);
    assert_eq!(world.counts(), [3, 3, 0]);
    world.pass(10);
    assert_eq!(world.counts()[2], 1);
    world.pass(1);
    assert_eq!(world.counts(), [2, 2, 2]);
    world.pass(120);
    assert_eq!((world.tasks_created(), world.most_at_once), (10, 1));
    assert!(
        [1, 2, 4, 5]
            .into_iter()
            .all(|number| world.task(number).is_live())
    );
    let message = world.view(|view| services::displayed_task(view, &world.task(10)).message);
    assert!(message.contains("spread the service"), "{message}");
}

#[test]
fn tasks_return_later_to_a_flapping_node() {
    let mut world = after_a_loss("3 it");
    world.pass(30);
    world.set_up(3, false);
    world.set_up(3, true);
    world.pass(119);
    assert_eq!(world.counts(), [2, 1, 0]);
    world.pass(1);
    assert_eq!(world.counts(), [1, 1, 1]);
}

#[test]
fn a_displaced_task_stays_if_the_service_is_spread_already() {
    for (spec, created) in [("1 it", 2), ("2 it", 3)] {
        let mut world = World::new(3);
        world.create(spec);
        world.set_up(1, false);
        world.set_up(1, true);
        world.pass(70);
        assert_eq!(world.tasks_created(), created, "{spec}");
        assert!(world.cluster.tasks().all(|task| task.home().is_none()));
    }
}

#[test]
fn a_return_that_cannot_be_placed_is_abandoned() {
    let mut world = after_a_loss("3 it");
    world.capacity = 0;
    world.pass(100);
    world.capacity = 9;
    world.pass(100);
    assert_eq!((world.counts(), world.tasks_created()), (vec![2, 1, 0], 5));
    assert!(world.task(4).is_live());
}

#[test]
fn binpack_does_not_spread_again() {
    let mut world = after_a_loss("3 it");
    world.apply(Command::SetPolicy(Policy {
        strategy: flotilla_model::Strategy::Binpack,
        ..Policy::default()
    }));
    world.pass(70);
    assert_eq!(world.counts(), [2, 1, 0]);
}

#[test]
fn placement_preferences_decide_whether_a_move_improves_the_spread() {
    let mut world = after_a_loss(
        r#"3 it + {"TaskTemplate":{"Placement":{"Preferences":[{"Spread":{"SpreadDescriptor":"node.labels.zone"}}]}}}"#,
    );
    // Zones are evened out before nodes: an empty node in the fuller zone gets no task from the other zone.
    for (number, zone) in [(1, "a"), (2, "b"), (3, "b")] {
        world.apply(Command::UpdateNode {
            node: node(number),
            name: None,
            address: None,
            availability: None,
            labels: Some([("zone".to_owned(), zone.to_owned())].into()),
            with_volumes: false,
        });
    }
    world.view(|view| {
        let service = view.cluster.service(web()).expect("exists");
        let spec = service.spec.read().expect("a spec");
        let mut spread = crate::scheduler::Distribution::new(view, &spec.task.placement);
        [1, 1, 2].into_iter().for_each(|on| spread.add(node(on)));
        assert!(spread.is_improved_by(node(1), node(3)));
        spread.add(node(2));
        assert!(!spread.is_improved_by(node(1), node(3)));
        assert!(spread.is_improved_by(node(2), node(3)));
    });
}
