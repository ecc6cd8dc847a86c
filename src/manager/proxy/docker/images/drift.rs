//! Warnings in `docker info` about images that differ between nodes.
//!
//! **Invariant**: nothing is corrected here. That happens when a container needs the image.

use std::sync::Arc;

use flotilla_engine::Host;

use crate::Proxy;
use crate::forward::nodes;

/// Maximum number of image warnings in `docker info`.
const WARNINGS_MAX: usize = 8;

/// Returns warnings about images that differ between nodes.
pub(crate) fn warnings(proxy: &Proxy) -> Vec<String> {
    let hosts = nodes::up(proxy);
    let names = |hosts: Vec<&Arc<Host>>| {
        let names: Vec<_> = hosts.iter().map(|host| host.info.name.as_str()).collect();
        names.join(", ")
    };
    let (containerd, own): (Vec<_>, Vec<_>) = hosts
        .iter()
        .partition(|host| host.facts().images_in_containerd);
    let mut warnings = Vec::new();
    if !containerd.is_empty() && !own.is_empty() {
        warnings.push(format!(
            "WARNING: {} keep images in containerd's store, {} in the engine's own: one image has different ids there. Set \
             the same on all (\"features\": {{\"containerd-snapshotter\": …}} in daemon.json)",
            names(containerd),
            names(own)
        ));
    }
    let cluster = proxy.manager.cluster();
    let ids = proxy.manager.view(|view| view.image_ids());
    for tag in cluster.tags().filter(|tag| !tag.is_restored) {
        let drifted: Vec<_> = hosts
            .iter()
            .filter(|host| {
                let images = host.images();
                let there = images.named(&tag.name);
                there.is_some_and(|image| ids.all(&tag.image).all(|id| id != image.id))
            })
            .collect();
        let is_held = |host: &&Arc<Host>| {
            let images = host.images();
            let mut ids = ids.all(&tag.image);
            ids.any(|id| images.with_id(id).is_some())
        };
        if !drifted.is_empty() && hosts.iter().any(|host| is_held(&host)) {
            warnings.push(format!(
                "WARNING: {} is another image on {}; it is corrected when a container needs it there",
                tag.name,
                names(drifted)
            ));
        }
        if warnings.len() >= WARNINGS_MAX {
            break;
        }
    }
    warnings
}
