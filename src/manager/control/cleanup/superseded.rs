//! Renames and stops superseded containers. The cluster replaced or removed them while their node was down, and the
//! node brought them back. They must not be mistaken for the current ones.
//!
//! A container is *superseded* if another container has its name, or a volume that it mounts is on another node, by
//! the time its node joins again. The engine renames it to `NAME.superseded`, so every later manager recognises it.
//! The container is stopped and shows none of the cluster's labels. If a user renames it, it belongs to the cluster
//! again.
//!
//! | step | after a crash |
//! | --- | --- |
//! | list the node, and show superseded containers as such | the node was not ready yet, so it is checked again |
//! | commit the tombstone | the container stays superseded, whatever happens to its replacement |
//! | the engine renames the container | the same |
//! | forget the tombstone, since the name is enough | the same |
//! | the engine stops the container | it is stopped when the node is listed again |
//!
//! **Invariant**: nothing here removes or starts a container.

use std::time::Duration;

use api_compat::json::view::View;
use flotilla_engine::Host;
use flotilla_model::ContainerId;
use flotilla_model::inventory::superseded;
use http::StatusCode;

use super::Cleanup;
use crate::engine_calls::rename;
use crate::job_error::JobError;

/// Timeout for one stop. For a container that takes longer, the stop is repeated.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of names to try.
const MAX_NAME_ATTEMPTS: usize = 100;

impl Cleanup {
    /// Renames a superseded container to the first free `.superseded` name.
    pub(crate) async fn name_superseded(
        &self,
        host: &Host,
        id: ContainerId,
    ) -> Result<(), JobError> {
        // The container may have been renamed since it was listed.
        let container = self.core.fleet.inventory.get(&id);
        let superseded = container.as_ref().and_then(|one| one.superseded.as_ref());
        let Some(superseded) = superseded.filter(|superseded| !superseded.is_renamed) else {
            return Ok(());
        };
        self.rename_superseded(host, id, &superseded.name).await
    }

    /// Renames a container that was called `name` to the first superseded name that no other container of the cluster has.
    pub(super) async fn rename_superseded(
        &self,
        host: &Host,
        id: ContainerId,
        name: &str,
    ) -> Result<(), JobError> {
        let is_free = |new_name: &String| {
            let holders = self.core.fleet.inventory.named(new_name);
            holders.iter().all(|holder| holder.id == id)
        };
        let names = (1..u32::MAX).map(|attempt| superseded::name(name, attempt));
        for new_name in names.filter(is_free).take(MAX_NAME_ATTEMPTS) {
            match rename(host, id, &new_name).await {
                Ok(()) => {
                    tracing::warn!(
                        container = name, node = %host.info.name, new_name,
                        "a superseded container is stopped and kept under another name"
                    );
                    return Ok(());
                }
                // The container is gone.
                Err(error) if error.is_not_found() => return Ok(()),
                Err(error) if error.has_status(StatusCode::CONFLICT) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(JobError::Pending("no name is free"))
    }

    /// Stops a superseded container. An engine removes a container with `--rm` and its data when it stops, so such a
    /// container is paused.
    pub(crate) async fn stop_superseded(
        &self,
        host: &Host,
        id: ContainerId,
    ) -> Result<(), JobError> {
        let stop = async {
            let known = host.inspect_container(&id).await?;
            let config = View::parse(&known).ok();
            let is_removed =
                config.and_then(|known| known.at(&["HostConfig", "AutoRemove"])?.bool());
            let change = host.change(id).await;
            let (stopped, last) = match is_removed {
                Some(true) => (host.pause_container(&id).await.map(|()| true), "pause"),
                _ => (host.stop_container(&id, None).await, "die"),
            };
            let has_event = matches!(stopped, Ok(true));
            change.finish(has_event.then_some(last)).await;
            match stopped {
                Err(error) if !error.is_not_found() => Err(error.into()),
                // The container may have exited or disappeared by itself.
                _ => Ok(()),
            }
        };
        host.within(STOP_TIMEOUT, stop).await
    }

    /// Records whether a client has started a superseded container to inspect its data.
    pub(crate) fn note_use(&self, id: ContainerId) {
        let now = self.core.fleet.inventory.get(&id);
        let runs = now.is_some_and(|now| now.superseded.is_some() && now.state.is_up());
        let term = self.core.term();
        let mut in_use = term.containers.in_use.lock();
        match runs {
            true => in_use.insert(id),
            false => in_use.remove(&id),
        };
    }
}
