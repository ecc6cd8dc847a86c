//! Gives a new container GPUs of its own, and keeps a stopped one from starting on those of another.

use api_compat::extensions::generic_resources::{counted_gpus, with_gpu_ids};
use api_compat::extensions::original_request::Requested;
use bytes::Bytes;
use flotilla_model::inventory::Container;
use flotilla_model::{NodeId, RequestId};
use flotilla_planner::scheduler::gpus;
use flotilla_runtime::KeyGuard;

use super::Containers;
use crate::Error;

impl Containers {
    /// Replaces the number of GPUs in a create body with devices. Keep the guard until the inventory shows the container.
    pub(super) async fn assign_gpus(
        &self,
        node: NodeId,
        request: RequestId,
        body: &mut Bytes,
    ) -> Result<KeyGuard<NodeId>, Error> {
        let guard = self.gpu_locks.lock(node).await;
        let count = counted_gpus(body);
        if count > 0 {
            let ids = self.core.view(|view| gpus::choose(view, request, count));
            if let Some(edited) = with_gpu_ids(body, &ids.map_err(Error::Conflict)?) {
                *body = Requested::record_more(body, edited, Some(&request.to_string())).into();
            }
        }
        Ok(guard)
    }

    /// Fails if another container has a GPU of this one. Keep the guard until its resources are reserved.
    pub(super) async fn check_gpus_free(
        &self,
        container: &Container,
    ) -> Result<Option<KeyGuard<NodeId>>, Error> {
        let details = container.details.as_ref();
        if container.state.is_up() || details.is_none_or(|it| it.generic.gpus().is_empty()) {
            return Ok(None);
        }
        let guard = self.gpu_locks.lock(container.host.id).await;
        let conflict = || self.core.view(|view| gpus::start_conflict(view, container));
        // The other container's exit may be observed but not yet committed.
        if conflict().is_some() {
            self.core.flush_observations().await?;
        }
        conflict().map_or(Ok(Some(guard)), |why| Err(Error::Conflict(why)))
    }
}
