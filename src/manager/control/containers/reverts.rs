//! Reverts renames and starts that conflict with the committed state.

use flotilla_engine::Host;
use flotilla_model::{Caller, ContainerId};
use flotilla_planner::access::ownership::team_of;
use flotilla_planner::view::moves;

use super::Containers;
use crate::engine_calls::{rename, stop_within};
use crate::job_error::JobError;

/// The longest stop timeout of a team's container that should not have started. Its own may be unlimited.
const TEAM_STOP_SECONDS: u8 = 10;

impl Containers {
    /// Gives a container its reserved name back. Another container has the new name, and the client was told that the
    /// rename had failed.
    pub(crate) async fn revert_rename(&self, host: &Host, id: ContainerId) -> Result<(), JobError> {
        let cluster = self.core.cluster();
        let Some(placement) = cluster.placement_of(id) else {
            return Ok(());
        };
        let name = &placement.name;
        tracing::warn!(container = %id, node = %host.info.name, name, "undoing a rename: another container has the new name");
        Ok(rename(host, id, name).await?)
    }

    /// Stops a container that runs in a stale network, with the port of a replacement, or beyond its team's quota. Its
    /// start would have been refused.
    pub(crate) async fn revert_start(&self, host: &Host, id: ContainerId) -> Result<(), JobError> {
        let is_due = || {
            let container = self.core.fleet.inventory.get(&id);
            container.filter(|it| self.core.view(|view| moves::must_revert_start(view, it)))
        };
        // The removal may not be committed yet.
        let Some(container) = is_due() else {
            return Err(JobError::Pending("the removal is not committed"));
        };
        let caller = Caller::manager(self.core.me);
        self.keep_stopped(&container, &caller).await?;
        tracing::warn!(container = %id, node = %host.info.name, "stopping a container that was started in a network that is not available on its node, with a reserved port, or beyond its team's quota");
        let own_timeout = container
            .details
            .as_ref()
            .and_then(|details| details.stop_timeout);
        let is_limited = team_of(&self.core.cluster(), &container).is_some()
            && own_timeout.is_none_or(|seconds| seconds > TEAM_STOP_SECONDS.into());
        let change = host.change(id).await;
        stop_within(host, id, is_limited.then_some(TEAM_STOP_SECONDS.into())).await;
        change.finish(None).await;
        JobError::pending_unless(is_due().is_none(), "the container is still running")
    }
}
