//! Restarts an unhealthy container. That takes one request, so a manager that crashes does not leave it stopped.
//!
//! **Invariant**: if a client's stop races with the restart, the container ends up stopped.

use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::ContainerId;
use flotilla_planner::reconcile::unhealthy_restart_delay;
use flotilla_state::{Command, RestartStep};

use super::Containers;
use crate::agents::stops::until_copied;
use crate::engine_calls::STOP_TIMEOUT;
use crate::job_error::JobError;
use crate::leader::term::Term;

impl Containers {
    /// Records the restart for the backoff, and then carries it out.
    pub(crate) async fn restart_unhealthy(
        &self,
        term: &Arc<Term>,
        host: &Arc<Host>,
        id: ContainerId,
    ) -> Result<(), JobError> {
        until_copied(&self.core, term, host, id).await;
        // It may have recovered or stopped, and the event may have been lost.
        host.change(id).await.finish(None).await;
        let Some(placement) = term.log.expected().placement_of(id).cloned() else {
            return Ok(());
        };
        let request = placement.request;
        let run = placement.run;
        // Mark first: a later stop sees the mark, and an earlier one has made the container busy.
        let _start = term.containers.first_starts.mark(request);
        if term.containers.busy.contains(&request) {
            return Ok(());
        }
        let _busy = term.busy_with(request);
        let delay = self
            .core
            .view(|view| unhealthy_restart_delay(view, view.inventory.get(&id)?, &placement));
        if delay != Some(Duration::ZERO) {
            return Ok(());
        }
        let step = RestartStep::Unhealthy;
        self.core
            .commit(Command::Restart { request, run, step })
            .await?;
        tracing::warn!(name = placement.name, node = %host.info.name, "restarting an unhealthy container");
        let change = host.change(id).await;
        let restarted = host.within(STOP_TIMEOUT, host.restart_container(&id)).await;
        change.finish(None).await;
        Ok(restarted?)
    }
}
