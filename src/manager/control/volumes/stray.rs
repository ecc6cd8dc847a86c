//! Removes or keeps the volumes that engines created for abandoned creates.
//!
//! **Invariant**: a volume is removed only if its engine reports it as new, empty and unused, and the state still considers it
//! a stray while no create can mount it.

use std::time::Duration;

use flotilla_engine::{Host, ListKind};
use flotilla_model::inventory;
use flotilla_planner::reconcile::{StrayVerdict, stray_verdict};
use flotilla_planner::view::volumes;
use flotilla_state::{Command, stray_volumes};

use super::Volumes;
use crate::job_error::JobError;

/// Timeout for an engine to measure its volumes. It walks through all their files.
const USAGE_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for listing volumes.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for removing an empty volume.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

impl Volumes {
    /// Removes a stray volume, or keeps it permanently if it may hold data.
    pub(crate) async fn remove_stray_volume(
        &self,
        host: &Host,
        name: &str,
    ) -> Result<(), JobError> {
        let node = host.info.id;
        let Some(watch) = stray_volumes::volume_watch(&self.core.term().log.expected(), node, name)
        else {
            return Ok(());
        };
        let usage = host.within(USAGE_TIMEOUT, host.volume_usage()).await?;
        match stray_verdict(
            &usage,
            name,
            watch.reserved,
            host.observed().clock_ahead_seconds,
        ) {
            StrayVerdict::Gone => {
                host.reread(ListKind::Volumes).await;
                Ok(())
            }
            StrayVerdict::InUse => Err(JobError::Pending("the volume is in use")),
            StrayVerdict::Keep => self.keep_stray_volume(host, name).await,
            StrayVerdict::Remove => self.remove_if_still_stray(host, name).await,
        }
    }

    /// Keeps a stray volume permanently. Queries the engine while no volume can be removed there, because the inventory
    /// may still list one that a client has removed.
    pub(crate) async fn keep_stray_volume(&self, host: &Host, name: &str) -> Result<(), JobError> {
        let node = host.info.id;
        let _guard = self.locks.for_creation(node).await;
        let listed = host.within(LIST_TIMEOUT, host.list_volumes()).await?;
        let listed =
            inventory::Volumes::read(&listed).map_err(|why| host.client.invalid_response(why))?;
        if !listed.has(name) {
            host.reread(ListKind::Volumes).await;
            return Ok(());
        }
        if !stray_volumes::is_stray_volume(&self.core.term().log.expected(), node, name) {
            return Ok(());
        }
        // A record would hide an unmanaged volume of this name on another node.
        let is_unique = self
            .core
            .view(|view| volumes::volume_holders(view, name).is_empty());
        let keep = Command::UnwatchVolume {
            node,
            name: name.to_owned(),
            kept: true,
            spec: listed.spec(name).filter(|_| is_unique),
        };
        self.core.commit(keep).await?;
        Ok(())
    }

    async fn remove_if_still_stray(&self, host: &Host, name: &str) -> Result<(), JobError> {
        let node = host.info.id;
        let _guard = self.locks.for_removal(node).await;
        let states = [self.core.cluster(), self.core.term().log.expected()];
        if !states
            .iter()
            .all(|state| stray_volumes::is_stray_volume(state, node, name))
        {
            return Err(JobError::Pending("the volume is no longer a stray"));
        }
        let removed = host.within(REMOVE_TIMEOUT, host.remove_volume(&name)).await;
        // A create that waits for the lock relies on the list to know which volumes are missing.
        host.reread(ListKind::Volumes).await;
        removed?;
        tracing::info!(volume = name, node = %host.info.name, "removed a stray volume");
        Ok(())
    }
}
