//! Stops and removes task containers, and handles failures to create or start them.
//!
//! **Invariant**: an engine's refusal ends the task, and its service decides what follows. Only transient failures are
//! retried.

use std::time::Duration;

use api_compat::swarm::task_state::TaskState;
use flotilla_engine::{EngineReply, Host, Removal};
use flotilla_model::{ContainerId, Key, Owner, Placement};
use flotilla_planner::view::View;
use flotilla_state::Command;

use super::Services;
use crate::Error;
use crate::containers::engine_create::{failure, failure_reason};
use crate::engine_calls::{REMOVAL_TIMEOUT, stop};
use crate::job_error::{JobError, log_if_failed};
use crate::leader::term::Term;
use crate::services::secret_upload;
use crate::services::task_files::WithFiles;

/// Timeout for all switches to take a task out of its services' addresses.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(3);

impl Services {
    /// Ends a task whose container an engine refused to create or start. Returns false if the container is not a
    /// task's, or the failure is transient.
    pub(crate) async fn end_if_refused(
        &self,
        term: &Term,
        placement: &Placement,
        state: TaskState,
        reply: &Result<EngineReply, Error>,
    ) -> Result<bool, Error> {
        let is_final = failure(reply).is_none_or(|failure| failure.ends_task());
        let cluster = term.log.expected();
        let task = match &placement.owner {
            Owner::Task { service, task, .. } => cluster.task(*service, *task),
            Owner::Plain => None,
        };
        let Some(task) = task.filter(|_| is_final) else {
            return Ok(false);
        };
        self.end_task(term, task, state, failure_reason(reply))
            .await?;
        Ok(true)
    }

    /// Drains a task's connections, then stops its container with the configured signal and timeout.
    pub(crate) async fn stop_task(
        &self,
        term: &Term,
        host: &Host,
        id: ContainerId,
    ) -> Result<(), JobError> {
        // A task that was adopted after a restore has no record that could take it out of the routes.
        let is_adopted = (self.core.cluster().placement_of(id))
            .is_some_and(|placement| !placement.belongs_to_task());
        if !is_adopted {
            self.deregister(term, id).await;
            self.until_drained(id).await?;
        }
        let change = host.change(id).await;
        stop(host, id).await;
        change.finish(None).await;
        let now = self.core.fleet.inventory.get(&id);
        let is_running = now.is_some_and(|container| container.state.is_up());
        JobError::pending_unless(!is_running, "the container is still running")
    }

    /// Waits until no switch passes new connections to a container that is to stop. An unresponsive host delays that only briefly.
    pub(crate) async fn deregister(&self, term: &Term, id: ContainerId) {
        let _ = tokio::time::timeout(DEREGISTER_TIMEOUT, self.leave_addresses(term, id)).await;
    }

    async fn leave_addresses(&self, term: &Term, id: ContainerId) {
        let overlay_memberships = self.core.view(|view| {
            let container = view.inventory.get(&id);
            let joined = container
                .into_iter()
                .flat_map(|one| &one.overlay_memberships);
            joined.map(|joined| joined.network).collect::<Vec<_>>()
        });
        if overlay_memberships.is_empty() {
            return;
        }
        let is_taking = |view: &View<'_>| {
            let container = view.inventory.get(&id);
            container.is_some_and(|container| view.accepts_connections(container))
        };
        self.core
            .until_view(|_| vec![Key::Container(id)], |view| !is_taking(view))
            .await;
        term.networks
            .switches
            .until_updated(&overlay_memberships)
            .await;
    }

    /// Removes a task's container and its anonymous volumes.
    pub(crate) async fn remove_task(&self, host: &Host, id: ContainerId) -> Result<(), JobError> {
        self.history.keep_log_of(id).await;
        if let Some(container) = self.core.fleet.inventory.get(&id) {
            self.history.keep_replaced_log(&container).await;
        }
        let removal = host.remove_container(&id, Removal::ForceWithVolumes);
        host.within(REMOVAL_TIMEOUT, removal).await?;
        self.core.fleet.inventory.remove(&id);
        let cluster = self.core.cluster();
        let Some(placement) = cluster.placement_of(id) else {
            return Ok(());
        };
        if let Some(known) = WithFiles::find(&cluster, placement) {
            let removed = secret_upload::remove_files(host, known.task()).await;
            log_if_failed(host, &known.task(), &removed.map_err(JobError::from));
        }
        let request = placement.request;
        self.core.commit(Command::Remove { request }).await?;
        Ok(())
    }
}
