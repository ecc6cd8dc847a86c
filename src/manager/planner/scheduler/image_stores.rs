//! Keeps a container on the kind of image store that has its image, if it needs that image by its ID. The other kind would give the
//! image another ID, and only a tag or a registry's digest can relate the two.

use flotilla_model::Placement;
use flotilla_model::inventory::tag_name;

use super::Pin;
use crate::view::{Image, View};

/// Returns the restriction for a new container whose request has this reference.
pub(super) fn pin(view: &View<'_>, reference: &str, image: &Image) -> Option<Pin> {
    if !reference.starts_with("sha256:") {
        return None;
    }
    let holders = Vec::from_iter(
        image
            .holders
            .iter()
            .filter_map(|node| view.inventory.node(*node)),
    );
    let kind = holders.first()?.facts.images_in_containerd;
    let is_portable = holders.iter().any(|node| {
        let mut copies = image.ids.iter().filter_map(|id| node.images.with_id(id));
        node.facts.images_in_containerd != kind || copies.any(|copy| !copy.digests.is_empty())
    });
    let (same, others): (Vec<_>, Vec<_>) = view
        .inventory
        .nodes()
        .partition(|node| node.facts.images_in_containerd == kind);
    (!is_portable && !others.is_empty()).then(|| Pin {
        nodes: same.iter().map(|node| node.info.id).collect(),
        why: format!("image {reference:.19}, which cannot be copied to another kind of image store without a tag"),
    })
}

/// Returns the restriction for the replacement of a container. It gets the same image even if the tag has moved, unless it is a task.
pub(super) fn pin_of_replacement(view: &View<'_>, placement: &Placement) -> Option<Pin> {
    let (name, id) = view.inventory.get(&placement.container?)?.image()?;
    let has_moved = || {
        let tag = tag_name(&name).and_then(|tag| view.cluster.tag(&tag));
        tag.is_some_and(|tag| tag.ids().all(|known| known != id))
    };
    if name.starts_with("sha256:") || (!placement.belongs_to_task() && has_moved()) {
        return pin(view, &id, &view.image(&id)?);
    }
    None
}
