//! Finds the task that a user means by the name of a service or slot, or by a task's ID.

use std::sync::Arc;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Slot, Task};

use super::View;

/// The length of a task's ID as the Docker CLI prints it.
const SHORT_ID_LENGTH: usize = 12;

impl View<'_> {
    /// Resolves `SERVICE`, `SERVICE.SLOT` or a task's ID. Of several tasks, one that does not run is of most interest.
    pub fn task_called(&self, reference: &str) -> Option<&Arc<Task>> {
        let slot_of = |task: &Task| match task.slot {
            Slot::Replica(number) => number.to_string(),
            Slot::OnNode(node) => node.to_string(),
        };
        let whole = self.cluster.service_named(reference).map(|it| (it, None));
        let in_slot = || {
            let (name, slot) = reference.rsplit_once('.')?;
            Some((self.cluster.service_named(name)?, Some(slot)))
        };
        let Some((service, slot)) = whole.or_else(in_slot) else {
            let mut tasks = self
                .cluster
                .tasks()
                .filter(|_| reference.len() >= SHORT_ID_LENGTH);
            return tasks.find(|task| task.id.to_string().starts_with(reference));
        };
        let tasks = self.cluster.tasks_of(service.id);
        let tasks = tasks.filter(|task| slot.is_none_or(|slot| slot == slot_of(task)));
        tasks.max_by_key(|task| {
            (
                task.is_live(),
                task.state != TaskState::Running,
                task.number,
            )
        })
    }

    /// Returns the name of a task's container, under which its decision is kept.
    pub fn container_name_of(&self, task: &Task) -> Option<String> {
        let service = &self.cluster.service(task.service)?.name;
        let id = task.id;
        Some(match task.slot {
            Slot::Replica(number) => format!("{service}.{number}.{id}"),
            Slot::OnNode(node) => format!("{service}.{node}.{id}"),
        })
    }

    /// Returns the error of the task before this one in its slot, if that is why this one exists.
    pub fn error_of_predecessor(&self, task: &Task) -> Option<String> {
        let earlier = self.cluster.tasks_in(task.service, task.slot);
        let earlier = earlier.filter(|it| it.number < task.number);
        self.error_of(earlier.max_by_key(|it| it.number)?)
    }
}
