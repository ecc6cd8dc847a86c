//! Removes containers that no longer belong to the cluster.

use flotilla_engine::Host;
use flotilla_model::{ContainerId, RequestId};
use flotilla_planner::reconcile::is_removed_unbound;
use flotilla_state::{Cause, DeferredJob, Tombstone};

use super::Cleanup;
use crate::engine_calls::{REMOVAL_PATIENCE, remove, stop};

impl Cleanup {
    /// Runs a deferred container removal and commits its completion. Returns true if it is done.
    pub(crate) async fn complete_deferred_removal(&self, host: &Host, request: RequestId) -> bool {
        let job = DeferredJob::RemoveContainer { request };
        self.remove_deferred(host, request).await
            && self.core.finish_deferred(host.info.id, job).await
    }

    /// Removes a container whose removal was deferred because its node was down, or keeps it if it was replaced.
    async fn remove_deferred(&self, host: &Host, request: RequestId) -> bool {
        let mut cluster = self.core.cluster();
        // An original must not be stopped as long as its move can be cancelled.
        if let Some(new) = cluster
            .unconfirmed_replacement(request)
            .map(|new| new.request)
        {
            let is_confirmed = matches!(self.confirm_move(new).await, Ok(true));
            cluster = self.core.cluster();
            if !is_confirmed || cluster.unconfirmed_replacement(request).is_some() {
                return false;
            }
        }
        let stone = cluster.tombstone(request);
        let is_due = |stone: &Tombstone| stone.cause == Cause::RemovalDeferred;
        let Some(stone) = stone.filter(|stone| is_due(stone)) else {
            // It may be decided and not committed yet. Until then nothing is removed.
            let expected = self.core.term().log.expected();
            // A container whose move was cancelled may be moved again before this job is reported as done.
            let is_restored = cluster.placement(request).is_some();
            return !is_restored && !expected.tombstone(request).is_some_and(is_due);
        };
        match stone.container.or_else(|| self.made_unseen(stone)) {
            Some(container) => {
                // What has run elsewhere for a while has nothing to finish here.
                let is_moving = cluster.replacement_of(container).is_some();
                let is_graceful = is_moving && cluster.is_ready(stone.node);
                if cluster.replaced(stone.node, request).is_some() {
                    return self
                        .retire_replaced(host, container, &stone.name, is_graceful)
                        .await;
                }
                if is_graceful {
                    stop(host, container).await;
                }
                self.remove_for_good(host, container, true).await
            }
            None => true,
        }
    }

    /// Finds the container of a create that was given up while its node was down. Nobody knew then whether the engine
    /// had created it.
    fn made_unseen(&self, tombstone: &Tombstone) -> Option<ContainerId> {
        let named = self.core.fleet.inventory.named(&tombstone.name);
        let made = named.iter().find(|it| is_removed_unbound(it, tombstone));
        made.map(|container| container.id)
    }

    /// Removes a container on its engine. Without `force`, a container that a user has started in the meantime stays.
    pub(crate) async fn remove_for_good(
        &self,
        host: &Host,
        container: ContainerId,
        force: bool,
    ) -> bool {
        let node = &host.info.name;
        let removal = remove(host, container, force);
        match host.within(REMOVAL_PATIENCE, removal).await {
            Err(error) => {
                tracing::warn!(%container, %node, %error, "a removal failed");
                false
            }
            Ok(()) => {
                tracing::info!(%container, %node, "a container that is not the cluster's any more was removed");
                self.core.fleet.inventory.remove(&container);
                true
            }
        }
    }
}
