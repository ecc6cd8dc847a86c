//! Decides which services are paused after a restore of the managers, and ends the tasks that the backup lacks.
//!
//! **Invariant**: a restored spec gets new tasks only if no node shows that the service has changed since the backup, or a user
//! has deployed it since.

use std::time::Duration;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::inventory::Container;
use flotilla_model::{Service, ServiceId, ServiceRecovery};
use flotilla_state::Command;

use super::{Action, Job};
use crate::view::View;

/// Requeue interval for a service that waits for nodes or for containers that it has no record of.
const REQUEUE_DELAY: Duration = Duration::from_secs(1);

/// Returns the actions for a service that is recovering. They replace all its other actions.
pub(super) fn service(view: &View<'_>, service: &Service) -> Option<Vec<Action>> {
    let from = service.recovery?;
    let step = |to| {
        let service = service.id;
        vec![Action::Commit(Command::StepRecovery { service, from, to })]
    };
    let forgotten = view.forgotten_tasks(service.id);
    Some(match from {
        ServiceRecovery::Unchecked if !forgotten.is_empty() || lacks_a_task(view, service) => {
            step(Some(ServiceRecovery::Paused))
        }
        ServiceRecovery::Unchecked if view.unchecked_nodes().is_empty() => step(None),
        ServiceRecovery::Unchecked => vec![Action::Requeue(REQUEUE_DELAY)],
        ServiceRecovery::Paused => Vec::new(),
        ServiceRecovery::Resuming => {
            let running = forgotten
                .iter()
                .filter(|it| it.state.is_up() && view.is_observable(it.host.id));
            let mut actions = Vec::from_iter(running.map(|it| end(view, it)));
            if actions.is_empty() {
                actions = step(None);
                actions.extend(forgotten.iter().map(|it| end(view, it)));
            } else {
                actions.push(Action::Requeue(REQUEUE_DELAY));
            }
            actions
        }
    })
}

/// Stops or removes a task that is newer than the backup, once its service has recovered or was removed.
pub(super) fn cleanup(view: &View<'_>, container: &Container) -> Option<Action> {
    let is_due = view.is_forgotten_task(container)
        && view
            .labelled_service(container)
            .is_none_or(|it| it.recovery.is_none());
    is_due.then(|| end(view, container))
}

/// Ends the tasks of a removed service that are newer than the backup.
pub(super) fn removed_service(view: &View<'_>, id: ServiceId) -> Vec<Action> {
    let forgotten = view.forgotten_tasks(id);
    forgotten.iter().map(|it| end(view, it)).collect()
}

fn end(view: &View<'_>, container: &Container) -> Action {
    let id = container.id;
    let job = match (container.state.is_up(), view.cluster.placement_of(id)) {
        (true, _) => Job::StopTask(id),
        (false, Some(_)) => Job::RemoveTask(id),
        (false, None) => Job::RemoveOrphan(id),
    };
    Action::Run(container.host.id, job)
}

/// Returns true if the container of a task that ran at the time of the backup is gone. The service may have been removed or
/// scaled down, or have newer tasks on a node that the backup lacks.
fn lacks_a_task(view: &View<'_>, service: &Service) -> bool {
    view.cluster.tasks_of(service.id).any(|task| {
        task.is_live()
            && task.state == TaskState::Running
            && task.node.is_some_and(|node| view.is_observable(node))
            && view.container_of_task(task).is_none()
    })
}

#[cfg(test)]
mod tests {
    use api_compat::extensions::labels;
    use flotilla_model::ServiceRecovery::{Paused, Resuming, Unchecked};
    use flotilla_model::{ContainerId, RequestId, Resources};
    use serde_json::json;

    use super::*;
    use crate::view::testing::{CLUSTER, World, node};

    #[test]
    fn newer_tasks_keep_running_until_their_service_is_deployed() {
        let web = ServiceId::from_number(1);
        let id = ContainerId::from_bytes([1; 32]);
        let step = |from, to| Command::StepRecovery {
            service: web,
            from,
            to,
        };
        let commit = |from, to| Action::Commit(step(from, to));
        let run = |job| Action::Run(node(1), job);
        let wait = || Action::Requeue(REQUEUE_DELAY);
        let pause = || vec![commit(Unchecked, Some(Paused))];
        // The stage, the state of a newer task on node 1, and whether node 2 is down.
        for (stage, newer, is_down, expected) in [
            (Unchecked, None, false, vec![commit(Unchecked, None)]),
            (Unchecked, None, true, vec![wait()]),
            (Unchecked, Some("running"), true, pause()),
            (Unchecked, Some("exited"), false, pause()),
            (Paused, Some("running"), false, vec![]),
            (Paused, None, false, vec![]),
            (
                Resuming,
                Some("running"),
                false,
                vec![run(Job::StopTask(id)), wait()],
            ),
            (
                Resuming,
                Some("exited"),
                true,
                vec![commit(Resuming, None), run(Job::RemoveOrphan(id))],
            ),
        ] {
            let mut world = World::swarm(&[Resources::ZERO; 2]);
            world.adds_autoscaled(web, Resources::ZERO);
            world.cluster.distrust_workloads(1);
            world.apply(step(Unchecked, Some(stage)));
            if is_down {
                world.loses(2);
            }
            if let Some(state) = newer {
                // The log began at second 0.
                let item = json!({
                    "Id": id, "Names": ["/web.1.t"], "Created": -5, "State": state,
                    "Labels": {
                        labels::ID: RequestId::from_bytes([1; 16]),
                        labels::CLUSTER: CLUSTER,
                        labels::SERVICE_ID: web.to_string(),
                        labels::TASK_NAME: "web.1.t",
                        labels::INGRESS: "",
                    },
                });
                let container = world.lists_container(1, &item);
                assert_eq!(world.view(|view| cleanup(view, &container)), None);
            }
            let actions = world.view(|view| service(view, view.cluster.service(web)?));
            assert_eq!(actions, Some(expected), "{stage:?} {newer:?} {is_down}");
        }
    }
}
