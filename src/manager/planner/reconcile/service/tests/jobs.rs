//! Jobs.

use super::*;

#[test]
fn a_job_runs_until_it_is_done() {
    let mut world = World::new(2);
    let finish = |world: &mut World| {
        let running: Vec<_> = world.cluster.tasks_of(web()).cloned().collect();
        for task in running.iter().filter(|task| task.is_live()) {
            let request = task.request.expect("placed");
            world.lists(request, "exited", "Exited (0) 1 second ago");
        }
        world.settle();
    };
    world.create("job 2 3 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running");
    finish(&mut world);
    assert_eq!(world.shown(), "1@n1 complete, 2@n2 complete, 3@n1 running");
    finish(&mut world);
    world.pass(30);
    assert_eq!(world.shown(), "1@n1 complete, 2@n2 complete, 3@n1 complete");
    world.change(JOB_RUN, "job 3 3 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@n1 running");
    // The first run's logs are still available. The second run is abandoned.
    assert_eq!(world.cluster.tasks_of(web()).count(), 6);
    world.change(JOB_RUN, "job 3 3 it");
    assert_eq!(world.shown(), "1@n1 running, 2@n2 running, 3@n1 running");
    assert_eq!(world.cluster.tasks_of(web()).count(), 6);
    world.change(JOB_RUN, "job 1 1 it");
    assert_eq!(world.shown(), "1@n1 running");
    assert_eq!(world.cluster.tasks_of(web()).count(), 2);
}
