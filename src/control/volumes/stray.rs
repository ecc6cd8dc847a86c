//! Removes or keeps the volumes that engines created for abandoned creates.
//!
//! **Invariant**: a volume is removed only if its engine reports it as new, empty and unused, and the state still considers it
//! a stray while no create can mount it.

use std::time::Duration;

use bollard::query_parameters::RemoveVolumeOptions;
use flotilla_engine::{EngineCall, Host, ListKind};
use flotilla_model::inventory;
use flotilla_planner::reconcile::{StrayVerdict, stray_verdict};
use flotilla_state::Command;

use super::Volumes;
use crate::Error;

/// Timeout for an engine to measure its volumes. It walks through all their files.
const USAGE_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for listing volumes.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for removing an empty volume.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

impl Volumes {
    /// Removes a stray volume, or keeps it permanently if it may hold data. Returns false if another attempt is needed.
    pub(crate) async fn remove_stray_volume(&self, host: &Host, name: &str) -> bool {
        let outcome = self.try_remove_stray_volume(host, name).await;
        outcome.unwrap_or_else(|error| {
            tracing::warn!(volume = name, node = %host.info.name, %error, "failed to remove a stray volume");
            false
        })
    }

    async fn try_remove_stray_volume(&self, host: &Host, name: &str) -> Result<bool, Error> {
        let node = host.info.id;
        let Some(watch) = self.core.term().log.expected().volume_watch(node, name) else {
            return Ok(true);
        };
        let usage = host.ask(EngineCall::get("/system/df?type=volume"));
        let usage = host.within(USAGE_TIMEOUT, usage).await?;
        match stray_verdict(&usage.body, name, watch.reserved) {
            StrayVerdict::Gone => {
                host.reread(ListKind::Volumes).await;
                Ok(true)
            }
            StrayVerdict::InUse => Ok(false),
            StrayVerdict::Keep => Ok(self.keep_stray_volume(host, name).await),
            StrayVerdict::Remove => Ok(self.remove_if_still_stray(host, name).await?),
        }
    }

    /// Keeps a stray volume permanently. Returns false if another attempt is needed.
    pub(crate) async fn keep_stray_volume(&self, host: &Host, name: &str) -> bool {
        let outcome = self.try_keep_stray_volume(host, name).await;
        outcome.unwrap_or_else(|error| {
            tracing::warn!(volume = name, node = %host.info.name, %error, "failed to record a stray volume");
            false
        })
    }

    /// Asks the engine while no volume can be removed there, because the inventory may still list one that a client has removed.
    async fn try_keep_stray_volume(&self, host: &Host, name: &str) -> Result<bool, Error> {
        let node = host.info.id;
        let _guard = self.locks.for_creation(node).await;
        let listed = host.ask(EngineCall::get("/volumes"));
        let listed = host.within(LIST_TIMEOUT, listed).await?;
        let Ok(listed) = inventory::Volumes::read(&listed.body) else {
            return Ok(false);
        };
        if !listed.has(name) {
            host.reread(ListKind::Volumes).await;
            return Ok(true);
        }
        if !self.core.term().log.expected().is_stray_volume(node, name) {
            return Ok(true);
        }
        // A record would hide an unmanaged volume of this name on another node.
        let is_unique = self.core.view(|view| view.volume_holders(name).is_empty());
        let keep = Command::UnwatchVolume {
            node,
            name: name.to_owned(),
            kept: true,
            spec: listed.spec(name).filter(|_| is_unique),
        };
        self.core.commit(keep).await?;
        Ok(true)
    }

    async fn remove_if_still_stray(
        &self,
        host: &Host,
        name: &str,
    ) -> Result<bool, flotilla_engine::Error> {
        let node = host.info.id;
        let _guard = self.locks.for_removal(node).await;
        let states = [self.core.cluster(), self.core.term().log.expected()];
        if !states.iter().all(|state| state.is_stray_volume(node, name)) {
            return Ok(false);
        }
        let docker = host.docker();
        let removal = docker.remove_volume(name, None::<RemoveVolumeOptions>);
        let removed = host.answer(REMOVE_TIMEOUT, removal).await;
        // A create that waits for the lock relies on the list to know which volumes are missing.
        host.reread(ListKind::Volumes).await;
        match removed {
            Err(error) if !error.is_not_found() => Err(error),
            _ => {
                tracing::info!(volume = name, node = %host.info.name, "removed a stray volume");
                Ok(true)
            }
        }
    }
}
