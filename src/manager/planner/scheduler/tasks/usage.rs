//! How measured memory applies to a task that needs a node.

use flotilla_model::{Availability, Task};

use crate::view::View;

/// The number of a service's other tasks that are compared, so that the cost does not grow with the service.
const MAX_COMPARED: usize = 16;

/// Returns the estimate that a task inherits: that of its slot's last task, or else the largest of some replicas.
pub(super) fn inherited(view: &View<'_>, task: &Task) -> u64 {
    let estimate = |task: &Task| {
        let current = view.placement_of_task(task).map(|it| it.estimate);
        current.or(task.estimate).filter(|it| *it > 0)
    };
    let in_slot = view.cluster.tasks_in(task.service, task.slot);
    let last = in_slot
        .filter_map(|it| Some((it.number, estimate(it)?)))
        .max();
    let of_replicas = || {
        let others = view.cluster.tasks_of(task.service).take(MAX_COMPARED);
        others.filter_map(|it| estimate(it)).max()
    };
    (last.map(|(_, it)| it).or_else(of_replicas)).unwrap_or_default()
}

/// Returns true if a task would run beside its predecessor, or takes its work off a node that is down or drained. Such a task
/// waits for memory. A restart or a new replica does not, because one engine would run it.
pub(super) fn is_moving(view: &View<'_>, task: &Task) -> bool {
    let earlier = || view.cluster.tasks_in(task.service, task.slot);
    let overlaps = earlier().any(|it| {
        view.placement_of_task(it)
            .is_some_and(|it| it.holds_resources)
    });
    let last = earlier().filter_map(|it| Some((it.number, it.node?))).max();
    overlaps
        || last.is_some_and(|(_, node)| {
            !(view.cluster.node(node))
                .is_some_and(|it| it.is_ready() && it.availability != Availability::Drain)
        })
}
