//! Completes image removals that were deferred while a node was down.

use std::sync::Arc;

use api_compat::protocol::error_text::blocking_container;
use flotilla_engine::{Host, ListKind};
use flotilla_model::inventory::Found;
use flotilla_planner::reconcile::is_late_create;
use flotilla_planner::view::View;
use flotilla_state::ImageRemoval;

use super::Images;
use crate::engine_calls::{DISK_TIMEOUT, retry_unless_final};
use crate::job_error::JobError;

impl Images {
    /// Removes an image whose removal was deferred.
    pub(crate) async fn remove_deferred_image(
        &self,
        host: &Arc<Host>,
        image: &str,
        removal: &ImageRemoval,
    ) -> Result<(), JobError> {
        let removal = host.remove_image_with(&image, removal.force, removal.noprune);
        let removed = host.within(DISK_TIMEOUT, removal).await;
        let user = match &removed {
            Err(flotilla_engine::Error::Refused { message, .. }) => blocking_container(message),
            _ => None,
        };
        let may_be_temporary =
            user.is_some_and(|id| self.core.view(|view| may_be_orphan(view, id)));
        host.reread(ListKind::Images).await;
        Ok(retry_unless_final(host, image, removed, may_be_temporary)?)
    }
}

/// Returns true if the container is a late create that is about to be removed, or is not in the inventory and so may be one.
fn may_be_orphan(view: &View<'_>, id: &str) -> bool {
    let Found::One(container) = view.inventory.find(id) else {
        return true;
    };
    let tombstone = container.request.and_then(|it| view.cluster.tombstone(it));
    tombstone.is_some_and(|tombstone| is_late_create(&container, tombstone))
}
