//! Completes volume removals that were deferred while a node was down.

use std::sync::Arc;

use bollard::query_parameters::RemoveVolumeOptions;
use flotilla_engine::{Host, ListKind};
use flotilla_model::VolumeKind;
use flotilla_planner::reconcile::{has_lasting_user, is_volume_recorded_on};
use flotilla_planner::view::is_anonymous;
use flotilla_state::Command;
use http::StatusCode;

use super::Volumes;
use crate::engine_calls::{DISK_TIMEOUT, is_final};

impl Volumes {
    /// Removes a volume whose removal was deferred. Returns false if another attempt is needed.
    pub(crate) async fn remove_deferred_volume(&self, host: &Arc<Host>, name: &str) -> bool {
        let node = host.info.id;
        let _guard = self.locks.for_removal(node).await;
        // A client may have taken the volume into use again while this job waited for the lock.
        if is_volume_recorded_on(&self.core.cluster(), node, name) {
            return false;
        }
        if !self.cleanup.remove_kept_users(host, name).await {
            return false;
        }
        let docker = host.docker();
        let removal = docker.remove_volume(name, None::<RemoveVolumeOptions>);
        let removed = host.answer(DISK_TIMEOUT, removal).await;
        // The container that mounts it may be a late create that the inventory does not show yet.
        let is_in_use = matches!(&removed, Err(flotilla_engine::Error::Refused { status, .. }) if *status == StatusCode::CONFLICT);
        let may_be_temporary =
            is_in_use && !self.core.view(|view| has_lasting_user(view, node, name));
        let is_done = is_final(host, name, removed, may_be_temporary);
        host.reread(ListKind::Volumes).await;
        is_done && (!is_in_use || self.supersede_removed_volume(host, name).await)
    }

    /// Keeps the name of a removed volume from resolving to data that an unmanaged container still mounts. Returns false if the
    /// commit fails.
    async fn supersede_removed_volume(&self, host: &Host, name: &str) -> bool {
        let spec = host.volumes().spec(name);
        let is_everywhere = spec.is_some_and(|spec| spec.kind() != VolumeKind::OneNode);
        if is_everywhere || is_anonymous(name) {
            return true;
        }
        let (node, names) = (host.info.id, vec![name.to_owned()]);
        let superseded = self
            .core
            .commit(Command::SupersedeVolumes { node, names })
            .await;
        let is_committed = superseded.is_ok();
        self.core.log_failure(superseded);
        is_committed
    }
}
