//! What engines do with the containers of tasks: they refuse to make or start them, stop them and remove them.
//!
//! **Invariant**: an engine's refusal ends the task and is never repeated: its service decides what follows. Only silence is
//! asked again.

use std::time::Duration;

use api_compat::swarm::task_state::TaskState;
use flotilla_engine::{EngineCall, EngineReply, Host};
use flotilla_model::{ContainerId, Owner, Placement, TaskId};
use flotilla_planner::view::View;
use flotilla_state::Command;

use super::Services;
use crate::Error;
use crate::containers::engine_create::{is_name_taken, why_not};
use crate::engine_calls::{stop, until_gone};
use crate::leader::term::Term;
use crate::services::file_upload;
use crate::services::task_files::WithFiles;

/// Time limit for the removal of a container.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(30);
/// Time limit for all switches to take a task out of its services' addresses.
const LEAVES_WITHIN: Duration = Duration::from_secs(3);

impl Services {
    /// Ends the task whose container an engine has refused to make or start. Returns false if the container is no task's, or if
    /// the engine may do it yet.
    pub(crate) async fn is_refused(
        &self,
        term: &Term,
        placement: &Placement,
        state: TaskState,
        reply: &Result<EngineReply, Error>,
    ) -> bool {
        let is_silent = match reply {
            Ok(_) => is_name_taken(reply),
            Err(Error::Engine(error)) => error.is_transient(),
            Err(Error::NotBrought { is_transient, .. }) => *is_transient,
            Err(Error::Commit(_) | Error::Late(_)) => true,
            Err(_) => false,
        };
        let cluster = term.log.expected();
        let task = match &placement.owner {
            Owner::Task { service, task, .. } => cluster.task(*service, *task),
            Owner::Plain => None,
        };
        match task.filter(|_| !is_silent) {
            Some(task) => self.end_task(term, task, state, why_not(reply)).await,
            None => false,
        }
    }

    /// Stops the container of a task with the signal and the time that its service asked for, once its clients have left.
    pub(crate) async fn stop_task(&self, term: &Term, host: &Host, id: ContainerId) -> bool {
        // A host that does not answer keeps no task from its end.
        let leaving = self.leave_addresses(term, id);
        let _ = tokio::time::timeout(LEAVES_WITHIN, leaving).await;
        if !self.until_left(id).await {
            return false;
        }
        let change = host.change(id).await;
        stop(host, id).await;
        change.finish(None).await;
        let now = self.core.fleet.inventory.get(&id);
        !now.is_some_and(|container| container.state.is_up())
    }

    /// Waits until no switch passes new connections to a task that is to stop.
    async fn leave_addresses(&self, term: &Term, id: ContainerId) {
        let crossing = self.core.view(|view| {
            let container = view.inventory.get(&id);
            let joined = container.into_iter().flat_map(|one| &one.crossing);
            joined.map(|joined| joined.network).collect::<Vec<_>>()
        });
        if crossing.is_empty() {
            return;
        }
        let mut applied = self.core.store.watch();
        let is_taking = |view: &View<'_>| {
            let container = view.inventory.get(&id);
            container.is_some_and(|container| view.takes_connections(container))
        };
        while self.core.view(is_taking) {
            if applied.changed().await.is_err() {
                return;
            }
        }
        term.switches.until_told(&crossing).await;
    }

    /// Removes the container of a task, with its volumes that have no name.
    pub(crate) async fn remove_task(&self, host: &Host, id: ContainerId) -> bool {
        let removed = host.within(REMOVAL_PATIENCE, remove(host, id)).await;
        if let Err(error) = removed {
            tracing::warn!(container = %id, node = %host.info.name, %error, "the container of a task was not removed");
            return false;
        }
        self.core.fleet.inventory.remove(&id);
        let cluster = self.core.cluster();
        let Some(placement) = cluster.placement_of(id) else {
            return true;
        };
        if let Some(known) = WithFiles::find(&cluster, placement) {
            self.remove_files(host, known.task()).await;
        }
        let request = placement.request;
        self.core.commit(Command::Remove { request }).await.is_ok()
    }
}

impl Services {
    /// Removes the volume with the secrets and configs of a task whose container is gone. Returns true once it is gone.
    pub(crate) async fn remove_files(&self, host: &Host, task: TaskId) -> bool {
        let removed = file_upload::remove_files(host, task).await;
        if let Err(error) = &removed {
            tracing::warn!(%task, node = %host.info.name, %error, "the files of a task were not removed yet");
        }
        removed.is_ok()
    }
}

async fn remove(host: &Host, id: ContainerId) -> Result<(), flotilla_engine::Error> {
    let target = format!("/containers/{id}?force=1&v=1");
    until_gone(|| host.ask(EngineCall::delete(target.as_str()))).await
}
