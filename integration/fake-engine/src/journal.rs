//! Records container starts, stops and removals for the check against needless restarts.
//!
//! Recording is off until [`Engine::start_journal`] is called.

use std::time::Duration;

use api_compat::extensions::labels::{SERVICE_ID, SWITCH};

use crate::checker::restarts::{Change, Instance, Verb};
use crate::{Container, Engine, State};

/// The changes of one engine since recording began.
#[derive(Debug)]
pub(super) struct Journal {
    node: String,
    changes: Vec<Change>,
}

impl Engine {
    /// Starts a new journal. Returns the running containers, without switches: the cluster may replace those.
    pub fn start_journal(&self) -> Vec<Instance> {
        let mut state = self.lock();
        state.journal = Some(Journal {
            node: self.name().to_owned(),
            changes: Vec::new(),
        });
        let all = state.containers.values();
        let running =
            all.filter(|container| container.phase.is_up() && !container.has_label(SWITCH));
        running
            .map(|container| instance(self.name(), container))
            .collect()
    }

    /// Returns the changes since the journal was started.
    pub fn journal(&self) -> Vec<Change> {
        let state = self.lock();
        let journal = state.journal.iter();
        journal.flat_map(|it| it.changes.clone()).collect()
    }

    /// Returns the time of the engine's latest change, in nanoseconds since 1970.
    pub fn changed_at(&self) -> i64 {
        self.lock().last
    }
}

impl State {
    /// Records a container event if it is a start, stop or removal.
    pub(super) fn record(&mut self, id: &str, action: &str) {
        let (Some(journal), Some(entry)) = (&mut self.journal, self.containers.get(id)) else {
            return;
        };
        let verb = match action {
            "start" => Verb::Start,
            "kill" | "pause" => Verb::Stop,
            "destroy" => Verb::Remove,
            _ => return,
        };
        journal.changes.push(Change {
            at: Duration::from_nanos(crate::now().unsigned_abs()),
            verb,
            container: instance(&journal.node, entry),
        });
    }
}

impl Container {
    fn has_label(&self, key: &str) -> bool {
        self.labels.iter().any(|(label, _)| label == key)
    }
}

fn instance(node: &str, container: &Container) -> Instance {
    let is_task = container.has_label(SERVICE_ID);
    // The container of a task is named SERVICE.SLOT.TASK.
    let slot = container.name.rsplit_once('.').filter(|_| is_task);
    Instance {
        node: node.to_owned(),
        id: container.id.clone(),
        work: slot.map_or(&*container.name, |(slot, _)| slot).to_owned(),
        is_task,
    }
}
