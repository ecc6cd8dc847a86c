//! Stops and removes task containers, and handles failures to create or start them.
//!
//! **Invariant**: an engine's refusal ends the task, and its service decides what follows. Only transient failures are
//! retried.

use std::time::Duration;

use api_compat::swarm::task_state::TaskState;
use flotilla_engine::{EngineCall, EngineReply, Host};
use flotilla_model::{ContainerId, Owner, Placement, TaskId};
use flotilla_planner::view::View;
use flotilla_state::Command;

use super::Services;
use crate::Error;
use crate::containers::engine_create::{failure, failure_reason};
use crate::engine_calls::{stop, until_gone};
use crate::leader::term::Term;
use crate::services::file_upload;
use crate::services::task_files::WithFiles;

/// Timeout for the removal of a container.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for all switches to take a task out of its services' addresses.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(3);

impl Services {
    /// Ends a task whose container an engine refused to create or start. Returns false if the container is not a
    /// task's, or the failure is transient.
    pub(crate) async fn is_refused(
        &self,
        term: &Term,
        placement: &Placement,
        state: TaskState,
        reply: &Result<EngineReply, Error>,
    ) -> bool {
        let is_final = failure(reply).is_none_or(|failure| failure.ends_task());
        let cluster = term.log.expected();
        let task = match &placement.owner {
            Owner::Task { service, task, .. } => cluster.task(*service, *task),
            Owner::Plain => None,
        };
        match task.filter(|_| is_final) {
            Some(task) => {
                self.end_task(term, task, state, failure_reason(reply))
                    .await
            }
            None => false,
        }
    }

    /// Drains a task's connections, then stops its container with the configured signal and timeout.
    pub(crate) async fn stop_task(&self, term: &Term, host: &Host, id: ContainerId) -> bool {
        // An unresponsive host must not block the stop.
        let leaving = self.leave_addresses(term, id);
        let _ = tokio::time::timeout(DEREGISTER_TIMEOUT, leaving).await;
        if !self.until_drained(id).await {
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
            container.is_some_and(|container| view.accepts_connections(container))
        };
        while self.core.view(is_taking) {
            if applied.changed().await.is_err() {
                return;
            }
        }
        term.switches.until_updated(&crossing).await;
    }

    /// Removes a task's container and its anonymous volumes.
    pub(crate) async fn remove_task(&self, host: &Host, id: ContainerId) -> bool {
        let removed = host.within(REMOVAL_TIMEOUT, remove(host, id)).await;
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
