//! Copies images to a second node in the background, so that containers can be recreated elsewhere when their node is
//! lost.
//!
//! **Invariant**: one image is copied at a time.

use std::sync::Arc;
use std::time::Duration;

use flotilla_planner::scheduler;
use flotilla_runtime::clock;

use super::Images;

/// The interval between checks. It also limits the bandwidth that replication uses.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

impl Images {
    /// Replicates images that exist on only one node, until the term ends.
    pub(crate) async fn replicate(self: Arc<Self>) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let mut images = scheduler::ReschedulableImages::default();
            self.core
                .view_in_batches(|view, nodes| images.add(view, nodes))
                .await;
            for name in self.core.view(|view| images.references(view)) {
                self.copy_if_needed(&name).await;
            }
        }
    }

    async fn copy_if_needed(self: &Arc<Self>, name: &str) {
        let Some(image) = self.core.image(name) else {
            return;
        };
        let holder = self
            .core
            .view(|view| scheduler::second_copy_target(view, name, &image));
        let Some(host) = holder.and_then(|holder| self.core.fleet.host(&holder)) else {
            return;
        };
        let began = clock::instant();
        let node = &host.info.name;
        match self.ensure_image(name, &host, &self.core.as_caller()).await {
            Ok(_) => tracing::info!(
                image = name, %node,
                "a second node has the image now, in case the first one is lost"
            ),
            Err(error) => {
                tracing::warn!(image = name, %node, %error, "an image is on one node only")
            }
        }
        // A slow copy means that the network or a disk is busy.
        tokio::time::sleep(began.elapsed()).await;
    }
}
