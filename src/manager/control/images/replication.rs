//! Copies images to a second node in the background, so that containers can be recreated elsewhere when their node is
//! lost.
//!
//! **Invariant**: one image is copied at a time.

use std::sync::Arc;
use std::time::Duration;

use flotilla_planner::scheduler;
use flotilla_runtime::clock;

use super::Images;
use crate::Error;
use crate::background::Periodic;

/// The interval between checks. It also limits the bandwidth that replication uses.
const REPLICATION_INTERVAL: Duration = Duration::from_secs(10);

/// The background task that replicates the images that exist on only one node.
pub(crate) struct Replication<'a>(pub(crate) &'a Arc<Images>);

impl Periodic for Replication<'_> {
    const NAME: &'static str = "image-replication";
    type Error = Error;

    fn pause(&self) -> Duration {
        REPLICATION_INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        let core = &self.0.core;
        let mut images = scheduler::ReschedulableImages::default();
        core.view_in_batches(|view, nodes| images.add(view, nodes))
            .await;
        let mut outcome = Ok(());
        for name in core.view(|view| images.references(view)) {
            outcome = self.0.copy_if_needed(&name).await.and(outcome);
        }
        outcome
    }
}

impl Images {
    async fn copy_if_needed(self: &Arc<Self>, name: &str) -> Result<(), Error> {
        let Some(image) = self.find(name) else {
            return Ok(());
        };
        let holder = self
            .core
            .view(|view| scheduler::second_copy_target(view, name, &image));
        let Some(host) = holder.and_then(|holder| self.core.fleet.host(&holder)) else {
            return Ok(());
        };
        let began = clock::instant();
        let node = &host.info.name;
        let copied = self.ensure_image(name, &host, &self.core.as_caller()).await;
        match &copied {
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
        copied.map(drop)
    }
}
