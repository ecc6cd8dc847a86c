//! Prepares the create of a volume that is still recorded although its engine has removed it. Such a create would change nothing, and
//! reconciliation would then drop the record.

use std::sync::Arc;

use flotilla_engine::{EngineReply, Host, ListKind};
use flotilla_model::{Caller, VolumeLocation, VolumeSpec};

use super::Volumes;
use crate::Error;
use crate::job_error::log_if_failed;

impl Volumes {
    /// Drops the record of a volume that its engine lacks. If a placement keeps the record, creates the volume again instead.
    /// Returns the engine's response if it refuses.
    pub async fn resolve_missing_volume(
        &self,
        name: &str,
        caller: &Caller,
    ) -> Result<Option<EngineReply>, Error> {
        let Some((host, _)) = self.missing_volume(name) else {
            return Ok(None);
        };
        if self.core.cluster().volume_users(name) == 0 {
            let result = self.confirm_volumes(&host).await;
            log_if_failed(&host, &name, &result);
        } else {
            host.reread(ListKind::Volumes).await;
        }
        // Compose creates a volume that it does not find, and its containers would then start without their data.
        let cluster = self.core.cluster();
        let waits = cluster.volume(name).is_some_and(|it| it.waits_if_missing());
        match self.missing_volume(name).filter(|_| !waits) {
            Some((host, spec)) => self.add_volume_on(spec, &host, caller).await,
            None => Ok(None),
        }
    }

    /// Returns the host and the spec of a volume that is recorded as created, and that its host does not list.
    fn missing_volume(&self, name: &str) -> Option<(Arc<Host>, VolumeSpec)> {
        let cluster = self.core.cluster();
        let volume = cluster.volume(name)?;
        let VolumeLocation::On {
            node,
            is_created: true,
        } = volume.location
        else {
            return None;
        };
        let host = self
            .core
            .fleet
            .host(&node)
            .filter(|_| volume.primary().is_some())?;
        (host.is_up() && !host.volumes().has(name)).then(|| (host, volume.spec.clone()))
    }
}
