//! Sends an image to nodes before an update reaches them.
//!
//! **Invariant**: nothing depends on a prefetch. A create joins its transfer, or repeats it after a failure.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::NodeId;
use futures_util::stream::{self, StreamExt as _};

use super::Images;
use crate::leader::term::Term;

/// The number of nodes that get one image at a time.
const MAX_CONCURRENCY: usize = 16;

impl Images {
    /// Begins to transfer an image to those of the nodes that lack it.
    pub(crate) fn prefetch(
        self: &Arc<Self>,
        term: &Term,
        reference: &str,
        nodes: &BTreeSet<NodeId>,
    ) {
        let Some(image) = self.find(reference) else {
            return;
        };
        let mut hosts = Vec::from_iter(nodes.iter().filter_map(|node| self.core.fleet.host(node)));
        hosts.retain(|host| host.is_up() && image.id_on(&host.images()).is_none());
        if hosts.is_empty() {
            return;
        }
        let span = tracing::info_span!(parent: None, "prefetch", image = reference);
        let images = Arc::clone(self);
        let reference = reference.to_owned();
        term.tasks.spawn_until_stopped(span, async move {
            let images = &images;
            let reference = &reference;
            let caller = &images.core.as_caller();
            let transfers = stream::iter(hosts).for_each_concurrent(MAX_CONCURRENCY, |host| async move {
                if let Err(error) = images.ensure_image(reference, &host, caller).await {
                    tracing::debug!(node = %host.info.name, %error, "failed to prefetch an image");
                }
            });
            transfers.await;
        });
    }
}
