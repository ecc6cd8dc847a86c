//! Completes volume removals that were deferred while a node was down.

use std::sync::Arc;

use flotilla_engine::{Host, ListKind};
use flotilla_model::VolumeKind;
use flotilla_planner::reconcile::{has_lasting_user, is_volume_recorded_on};
use flotilla_planner::view::is_anonymous;
use flotilla_state::Command;
use http::StatusCode;

use super::Volumes;
use crate::engine_calls::{DISK_TIMEOUT, retry_unless_final};
use crate::job_error::JobError;

impl Volumes {
    /// Sets a node's unmanaged volume aside. It keeps its data, under the name `NODE/NAME`.
    pub async fn supersede(
        &self,
        node: flotilla_model::NodeId,
        name: &str,
    ) -> Result<(), crate::Error> {
        let names = vec![name.to_owned()];
        self.core
            .commit(Command::SupersedeVolumes { node, names })
            .await
            .map(drop)
    }

    /// Removes a volume whose removal was deferred.
    pub(crate) async fn remove_deferred_volume(
        &self,
        host: &Arc<Host>,
        name: &str,
    ) -> Result<(), JobError> {
        let node = host.info.id;
        let _guard = self.locks.for_removal(node).await;
        // A client may have taken the volume into use again while this job waited for the lock.
        if is_volume_recorded_on(&self.core.cluster(), node, name) {
            return Err(JobError::Pending("the volume is in use again"));
        }
        self.cleanup.remove_kept_users(host, name).await?;
        self.release_from_holder(host, name).await?;
        let removed = host.within(DISK_TIMEOUT, host.remove_volume(&name)).await;
        // The container that mounts it may be a late create that the inventory does not show yet.
        let is_in_use = matches!(&removed, Err(error) if error.has_status(StatusCode::CONFLICT));
        let may_be_temporary =
            is_in_use && !self.core.view(|view| has_lasting_user(view, node, name));
        host.reread(ListKind::Volumes).await;
        retry_unless_final(host, name, removed, may_be_temporary)?;
        if is_in_use {
            self.supersede_removed_volume(host, name).await?;
        }
        Ok(())
    }

    /// Keeps the name of a removed volume from resolving to data that an unmanaged container still mounts.
    async fn supersede_removed_volume(&self, host: &Host, name: &str) -> Result<(), JobError> {
        let spec = host.volumes().spec(name);
        let is_everywhere = spec.is_some_and(|spec| spec.kind() != VolumeKind::OneNode);
        if is_everywhere || is_anonymous(name) {
            return Ok(());
        }
        let node = host.info.id;
        let names = vec![name.to_owned()];
        self.core
            .commit(Command::SupersedeVolumes { node, names })
            .await?;
        Ok(())
    }
}
