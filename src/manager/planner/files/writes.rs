//! Decides whether a bound file may have a container's writes, and reports writes that a container has left behind.

use api_compat::json::view::View as Json;
use flotilla_model::files::{FileMount, Storage};
use flotilla_model::inventory::RunState;
use flotilla_model::{NodeId, Placement};
use flotilla_state::uploads;

use super::stored::nodes_with_copy;
use crate::view::View;

/// Returns true if a mount's file was found written, or was not checked since its container started.
pub fn may_be_written(view: &View<'_>, placement: &Placement, mount: &FileMount) -> bool {
    let seen = placement.container.and_then(|id| view.inventory.get(&id));
    let has_started =
        placement.if_lost.was_started || seen.is_some_and(|it| it.state != RunState::Created);
    let is_unchecked = mount.storage == Storage::File
        && !mount.is_read_only
        && has_started
        && placement.if_lost.checked_run != Some(placement.run);
    is_unchecked || uploads::is_written(view.cluster, &mount.volume, placement.node)
}

/// Returns a warning for each written file whose containers now have a copy on another node.
pub fn left_behind(view: &View<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (volume, node, origin) in uploads::written_files(view.cluster) {
        let is_used_on = |node: NodeId| is_bound_on(view, node, &origin.source);
        if !view.is_observable(node) || is_used_on(node) {
            continue;
        }
        if let Some(other) = nodes_with_copy(view, volume)
            .into_iter()
            .find(|it| is_used_on(*it))
        {
            warnings.push(format!(
                "{} has writes on node {} that its container on node {} lacks. They are kept there, in volume {volume}: \
                 see `flotilla files ls`",
                origin.path,
                view.node_name(node),
                view.node_name(other)
            ));
        }
    }
    warnings
}

/// Returns true if a container that is placed on a node binds a client's path. The inventory hides the volumes of files.
fn is_bound_on(view: &View<'_>, node: NodeId, source: &str) -> bool {
    let placements = view.cluster.placements_on(node);
    placements
        .filter(|it| it.if_lost.has_files)
        .filter_map(|it| view.inventory.get(&it.container?))
        .any(|container| {
            let item = container.list_item();
            let mounts = Json::parse(&item).ok().and_then(|it| it.get("Mounts"));
            mounts.is_some_and(|all| all.elements().any(|it| it.text_of("Source") == source))
        })
}
