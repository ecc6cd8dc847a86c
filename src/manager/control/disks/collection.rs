//! Removes the images that [`flotilla_planner::disks::collection`] allows.
//!
//! **Invariant**: each removal is decided again just before it, and none is forced.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::{Host, ListKind};
use flotilla_model::NodeId;
use flotilla_model::admin_api::CollectedImage;
use flotilla_model::monitoring_settings::IMAGE_GC_PERCENT;
use flotilla_model::resources::Memory;
use flotilla_planner::disks::collection::{
    Candidate, Collection, LAST_COPIES, excess, is_one_of, spec_images,
};
use flotilla_planner::history::{Entry, Kind, Subject};
use flotilla_runtime::clock;
use futures_util::future::BoxFuture;

use super::Disks;
use crate::Error;
use crate::engine_calls::DISK_TIMEOUT;

const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time until a registry is asked again about a digest that it did not confirm.
const REGISTRY_RETRY_DELAY: Duration = Duration::from_hours(1);

/// One collection, which may span several nodes.
#[derive(Debug, Default)]
struct Run {
    is_dry: bool,
    min_age: Duration,
    /// The copies that are removed, or would be.
    removed: BTreeSet<(NodeId, String)>,
    report: Vec<CollectedImage>,
}

impl Disks {
    /// Collects images on an operator's request, on one node or on all that are ready. With `all`, the usage of their
    /// disks does not matter.
    pub fn collect_images(
        &self,
        node: Option<NodeId>,
        all: bool,
        is_dry: bool,
    ) -> BoxFuture<'_, Result<Vec<CollectedImage>, Error>> {
        Box::pin(async move {
            let cluster = self.core.cluster();
            let settings = &cluster.policy().monitoring;
            let term = settings
                .disk_check_interval
                .and(self.core.monitoring_term());
            let term = term.ok_or_else(|| {
                let why = "image garbage collection needs the setting disk-check-interval, and managers that are all upgraded";
                Error::Conflict(why.to_owned())
            })?;
            let threshold = settings.image_gc.unwrap_or(IMAGE_GC_PERCENT);
            let _only = self.collecting.lock().await;
            let mut run = Run {
                is_dry,
                ..Run::default()
            };
            let mut hosts = self.core.fleet.by_name();
            hosts.retain(|it| {
                node.is_none_or(|node| node == it.info.id) && cluster.is_ready(it.info.id)
            });
            for host in hosts {
                self.update_records(&term, &host).await?;
                let disk = cluster.disks(host.info.id).and_then(|it| it.images);
                let wanted = disk.and_then(|disk| excess(disk, threshold, false));
                if let Some(bytes) = all.then_some(u64::MAX).or(wanted) {
                    self.collect(&host, bytes, &mut run).await?;
                }
            }
            Ok(run.report)
        })
    }

    /// Collects images if the settings ask for it. Returns true if some were removed.
    pub(super) async fn collect_if_full(
        &self,
        host: &Arc<Host>,
        has_begun: bool,
    ) -> Result<bool, Error> {
        let cluster = self.core.cluster();
        let settings = &cluster.policy().monitoring;
        let disk = cluster.disks(host.info.id).and_then(|it| it.images);
        let wanted = disk
            .zip(settings.image_gc)
            .and_then(|(disk, at)| excess(disk, at, has_begun));
        // A node that must wait for another one tries again at its next check.
        let (Some(bytes), Ok(_only)) = (wanted, self.collecting.try_lock()) else {
            return Ok(false);
        };
        let mut run = Run {
            // A client that has pulled an image is about to use it.
            min_age: settings.disk_check_interval.unwrap_or_default() * 2,
            ..Run::default()
        };
        self.collect(host, bytes, &mut run).await?;
        Ok(!run.removed.is_empty())
    }

    /// Removes images until their sizes add up to `bytes`. Shared layers may free less.
    async fn collect(&self, host: &Host, mut bytes: u64, run: &mut Run) -> Result<(), Error> {
        let node = host.info.id;
        for first in self.candidates(node, run) {
            let again = match first.image.kept.is_some() || run.is_dry || bytes == 0 {
                true => Some(first),
                false => self
                    .candidates(node, run)
                    .into_iter()
                    .find(|it| it.image.id == first.image.id),
            };
            let Some(Candidate {
                mut image,
                needs_registry,
            }) = again
            else {
                continue;
            };
            if image.kept.is_none() {
                image.kept = match bytes {
                    0 => Some("enough space is free".to_owned()),
                    _ if !self
                        .are_in_registries(host, &needs_registry, &image.tags)
                        .await =>
                    {
                        Some(LAST_COPIES.to_owned())
                    }
                    _ if run.is_dry => None,
                    _ => self.remove(host, &image, run).await?,
                };
            }
            if image.kept.is_none() {
                bytes = bytes.saturating_sub(image.size.max(1));
                run.removed.insert((node, image.id.clone()));
            }
            run.report.push(image);
        }
        Ok(())
    }

    fn candidates(&self, node: NodeId, run: &Run) -> Vec<Candidate> {
        let specs = spec_images(&self.core.cluster());
        let collection = Collection {
            specs: &specs,
            notes: &self.images.notes.lock(),
            min_age: run.min_age,
            removed: &run.removed,
        };
        self.core.view(|view| {
            let seen = view
                .inventory
                .node(node)
                .filter(|_| view.is_observable(node));
            seen.map_or_else(Vec::new, |seen| collection.candidates(view, seen))
        })
    }

    /// Returns true if the node's engine finds all these digests in their registries, without credentials, and each tag
    /// stands for one of them there. Without digests, nothing needs to be confirmed.
    async fn are_in_registries(&self, host: &Host, digests: &[String], tags: &[String]) -> bool {
        self.unconfirmed
            .lock()
            .retain(|_, until| clock::instant() < *until);
        let Some(key) = digests.first().map(|it| format!("{it} {tags:?}")) else {
            return true;
        };
        if self.unconfirmed.lock().contains_key(&key) {
            return false;
        }
        for reference in digests.iter().chain(tags) {
            let found = host
                .within(REGISTRY_TIMEOUT, host.inspect_distribution(reference))
                .await;
            if !found.is_ok_and(|body| is_one_of(&body, digests)) {
                self.unconfirmed
                    .lock()
                    .insert(key, clock::deadline(REGISTRY_RETRY_DELAY));
                return false;
            }
        }
        true
    }

    /// Removes an image. Returns the reason if it stays after all.
    async fn remove(
        &self,
        host: &Host,
        image: &CollectedImage,
        run: &Run,
    ) -> Result<Option<String>, Error> {
        // A deposed leader would not see its successor's services, and a registry may have taken seconds.
        self.core.confirm_leadership().await?;
        let now = self
            .candidates(host.info.id, run)
            .into_iter()
            .find(|it| it.image.id == image.id);
        if now.is_none_or(|now| now.image != *image) {
            return Ok(Some("it has just changed".to_owned()));
        }
        // An engine does not remove an image with several tags by its ID. That also keeps a tag that has moved meanwhile.
        let extra_tags = image.tags.iter().skip(1);
        let removal = async {
            for name in extra_tags.chain([&image.id]) {
                match host.remove_image(name).await {
                    Err(error) if !error.is_not_found() => return Err(error),
                    _ => {}
                }
            }
            Ok(())
        };
        let removed = host.within(DISK_TIMEOUT, removal).await;
        host.reread(ListKind::Images).await;
        if let Err(error) = removed {
            return Ok(Some(error.to_string()));
        }
        self.images
            .drop_tags(image.tags.clone(), &self.core.as_caller())
            .await?;
        let node = &image.node;
        let name = image.tags.first().unwrap_or(&image.id);
        tracing::info!(
            node,
            image = name,
            bytes = image.size,
            "removed an unused image"
        );
        let entry = Entry::new(
            clock::now(),
            Kind::Container,
            &format!("image {name} was removed from {node}"),
        );
        let why = format!(
            "garbage collection: it took {}, and nothing needs it",
            Memory(image.size)
        );
        self.history
            .record(entry.because(&why).about([Subject::Node(node.clone())]));
        Ok(None)
    }
}
