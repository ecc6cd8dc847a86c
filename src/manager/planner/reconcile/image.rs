//! Decides which tags and images a node must remove.

use flotilla_model::NodeId;
use flotilla_state::DeferredJob;

use super::{Action, Job, Progress};
use crate::view::View;

/// A tag that may still point at its former image on a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StaleTag {
    /// The node.
    pub node: NodeId,
    /// The tag: `busybox:latest`.
    pub tag: String,
    /// The former image, by its ID on the node.
    pub former: String,
}

/// Removes stale tags from a node, if that is possible now.
pub(super) fn untagging(view: &View<'_>, progress: &Progress<'_>, node: NodeId) -> Vec<Action> {
    let stale = progress.stale_tags.iter();
    let stale = stale.filter(|stale| stale.node == node && is_due(view, stale));
    stale
        .map(|stale| Action::Run(node, Job::Untag(stale.clone())))
        .collect()
}

fn is_due(view: &View<'_>, stale: &StaleTag) -> bool {
    let Some(node) = view.inventory.node(stale.node) else {
        return false;
    };
    let current = node.images.named(&stale.tag).map(|image| &image.id);
    // The node's tag already points at another image. The job only records that.
    if current != Some(&stale.former) {
        return true;
    }
    let resolved = view.image(&stale.tag);
    resolved.is_some_and(|resolved| !resolved.ids.contains(&stale.former))
}

/// Returns true if the deferred removal of an image is obsolete, because the cluster has the image again.
pub(super) fn is_obsolete(view: &View<'_>, node: NodeId, job: &DeferredJob) -> bool {
    let DeferredJob::RemoveImage { image, .. } = job else {
        return false;
    };
    let mut others = view.inventory.nodes().filter(|other| other.info.id != node);
    image.starts_with("sha256:")
        && others.any(|other| other.is_up() && other.images.with_id(image).is_some())
}
