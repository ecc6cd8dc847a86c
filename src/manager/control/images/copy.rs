//! Copies an image from one engine to another, without the layers that the target has.
//!
//! **Invariant**: a copy without some layers counts only once the target confirms that the image is complete. Otherwise the whole
//! image is sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_compat::json::view::View;
use api_compat::protocol::version::ApiVersion;
use bytes::Bytes;
use flotilla_engine::Host;
use flotilla_model::NodeId;
use flotilla_planner::layers::{self, Base, Selection};
use flotilla_planner::view::Image;
use parking_lot::Mutex;

use super::layer_filter::Filter;
use super::saves::{Origin, Save, SaveError, Saves};
use super::transfer::{Reason, load};
use crate::channel_body;

/// From Docker 25 on, an archive names its files by their digests.
const NAMES_BY_DIGEST: ApiVersion = ApiVersion::new(1, 44);
/// From Docker 28 on, an inspect shows whether containerd's store has all layers of an image.
const REPORTS_AVAILABILITY: ApiVersion = ApiVersion::new(1, 48);
const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of layers whose paths are remembered.
const MAX_KNOWN_PATHS: usize = 2048;

/// The side that failed, with the reason.
#[derive(Debug)]
pub(super) enum CopyFailure {
    Source(SaveError),
    Target(Reason),
}

/// What copies share.
#[derive(Debug, Default)]
pub(super) struct Copier {
    saves: Arc<Saves>,
    /// The paths that layers had in earlier archives of each node.
    known_paths: Mutex<BTreeMap<(NodeId, String), String>>,
}

/// One image on its way to one node.
pub(super) struct ImageCopy<'a> {
    pub(super) image: &'a Image,
    pub(super) origin: Origin,
    pub(super) target: &'a Host,
    /// Counts the bytes that the target has been sent.
    pub(super) sent: &'a AtomicU64,
}

impl Copier {
    pub(super) async fn copy(&self, copy: &ImageCopy<'_>) -> Result<(), CopyFailure> {
        match self.attempt(copy, &self.saves).await {
            // Nobody can join the reads of other `Saves`.
            Err(CopyFailure::Source(SaveError::Dropped)) => {
                self.attempt(copy, &Arc::default()).await
            }
            outcome => outcome,
        }
    }

    async fn attempt(&self, copy: &ImageCopy<'_>, saves: &Arc<Saves>) -> Result<(), CopyFailure> {
        if let Some(selection) = self.select(copy).await {
            let mut filter = Filter::new(selection);
            let outcome = copy.stream(saves, Some(&mut filter)).await;
            self.remember(copy.origin.host.info.id, filter.selection().paths());
            let why = match outcome {
                Ok(()) if copy.is_complete(filter.selection().layers()).await => return Ok(()),
                Ok(()) => "the node lacks some of the omitted layers".to_owned(),
                // The node may have lost the shared layers meanwhile.
                Err(CopyFailure::Target(why)) if !why.is_transient => why.text,
                Err(failure) => return Err(failure),
            };
            tracing::info!(why, "sending the whole image");
        }
        copy.stream(saves, None).await
    }

    /// Compares the image with those on the target. Returns `None` if the whole image has to be sent.
    async fn select(&self, copy: &ImageCopy<'_>) -> Option<Selection> {
        let source = copy.origin.host.facts();
        let target = copy.target.facts();
        let names_by_digest = source.window.max >= NAMES_BY_DIGEST;
        if target.images_in_containerd
            && !(names_by_digest && target.window.max >= REPORTS_AVAILABILITY)
        {
            return None;
        }
        let image = copy.image;
        let present = copy.target.images();
        // The target would give it another ID, so the result could not be verified.
        if source.images_in_containerd != target.images_in_containerd
            && image.ids.contains(&copy.origin.name)
        {
            return None;
        }
        let candidates = layers::candidates(&present, image.tag.as_deref(), image.size);
        candidates.first()?;
        let wanted = layers_on(&copy.origin.host, &copy.origin.name).await?;
        let mut base = Base::default();
        for candidate in candidates {
            let has = layers_on(copy.target, &candidate.id).await;
            let layers = layers::shared_count(&wanted, &has.unwrap_or_default());
            if layers > base.layers {
                let bytes = candidate.size();
                base = Base { layers, bytes };
            }
            if base.layers + 1 >= wanted.len() && base.layers > 0 || !copy.target.is_up() {
                break;
            }
        }
        let known = self.known_paths.lock();
        let path_of = |layer: &String| match names_by_digest && !source.images_in_containerd {
            true => Some(layers::uncompressed_path(layer)),
            false => known
                .get(&(copy.origin.host.info.id, layer.clone()))
                .cloned(),
        };
        let paths = wanted
            .iter()
            .filter_map(|layer| Some((layer.clone(), path_of(layer)?)));
        let paths = paths.collect();
        Selection::new(wanted, image.size, base, paths)
    }

    fn remember(&self, source: NodeId, paths: &BTreeMap<String, String>) {
        let mut known = self.known_paths.lock();
        if known.len() >= MAX_KNOWN_PATHS {
            known.clear();
        }
        let paths = paths.iter();
        known.extend(paths.map(|(layer, path)| ((source, layer.clone()), path.clone())));
    }
}

impl ImageCopy<'_> {
    /// Reads the archive and loads it, through a filter if there is one.
    async fn stream(
        &self,
        saves: &Arc<Saves>,
        filter: Option<&mut Filter>,
    ) -> Result<(), CopyFailure> {
        let mut save = saves.open(&self.origin);
        // The target is not disturbed if the source refuses.
        let first = save.next().await.map_err(CopyFailure::Source)?;
        let (output, body) = channel_body::channel(1);
        let sending = async {
            self.send(saves, (save, first), filter, &output).await?;
            drop(output.send(None).await);
            std::future::pending().await
        };
        tokio::select! {
            biased;
            failed = sending => failed,
            loaded = load(self.target, body) => loaded.map_err(CopyFailure::Target),
        }
    }

    /// Passes the archive on. Ends early if the target takes no more, which its response explains.
    async fn send(
        &self,
        saves: &Arc<Saves>,
        (mut save, mut part): (Save, Option<Bytes>),
        mut filter: Option<&mut Filter>,
        output: &channel_body::Sender,
    ) -> Result<(), CopyFailure> {
        loop {
            let is_end = part.is_none();
            let parts = match (&mut filter, part) {
                (Some(filter), Some(bytes)) => filter.push(&bytes),
                (Some(filter), None) => filter.end_read(),
                (None, part) => Ok(Vec::from_iter(part)),
            };
            // The target may understand an archive that the filter does not.
            let unreadable = |why: std::io::Error| Reason::permanent(why.to_string());
            for bytes in parts.map_err(unreadable).map_err(CopyFailure::Target)? {
                self.sent.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                if output.send(Some(bytes)).await.is_err() {
                    return Ok(());
                }
            }
            if filter.as_ref().map_or(is_end, |it| it.is_complete()) {
                return Ok(());
            }
            if is_end {
                save = saves.open(&self.origin);
            }
            part = save.next().await.map_err(CopyFailure::Source)?;
        }
    }

    /// Returns true if the target has the image with all its layers. The classic store checks each layer's digest during the load.
    /// containerd's store accepts an archive with missing layers, and stores the others by their digests.
    async fn is_complete(&self, layers: &[String]) -> bool {
        let host = self.target;
        let name = &self.origin.name;
        if !host.facts().images_in_containerd {
            return layers_on(host, name).await.is_some_and(|it| it == layers);
        }
        let inspected = host.within(INSPECT_TIMEOUT, host.inspect_image_manifests(name));
        inspected.await.is_ok_and(|body| {
            View::parse(&body)
                .is_ok_and(|it| layers_of(it).is_some_and(|it| it == layers) && is_available(it))
        })
    }
}

/// Returns the digests of an image's uncompressed layers, or `None` if the engine does not say.
async fn layers_on(host: &Host, image: &str) -> Option<Vec<String>> {
    let reply = host
        .within(INSPECT_TIMEOUT, host.inspect_image(&image))
        .await;
    layers_of(View::parse(&reply.ok()?.body).ok()?)
}

fn layers_of(inspected: View<'_>) -> Option<Vec<String>> {
    let layers = inspected.get("RootFS")?.get("Layers")?.elements();
    layers.map(|it| Some(it.str()?.into_owned())).collect()
}

/// Returns true if containerd's store has all files of the inspected platform.
fn is_available(inspected: View<'_>) -> bool {
    let architecture = inspected.text_of("Architecture");
    let is_it = |manifest: View<'_>| {
        let platform = manifest.get("ImageData")?.get("Platform")?;
        Some(
            platform.text_of("architecture") == architecture
                && manifest.get("Available")?.bool()?,
        )
    };
    let manifests = inspected.get("Manifests");
    manifests.is_some_and(|all| all.elements().any(|it| is_it(it) == Some(true)))
}
