//! Keeps the volumes of a Compose project on one node, although its containers may spread.
//!
//! Compose creates one container at a time, and a later one may mount the volumes of several earlier ones. For example, nginx
//! serves the static files of one service and the uploads of another.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::labels::COMPOSE_PROJECT;
use api_compat::json::view::View as Json;
use flotilla_model::inventory::Container;
use flotilla_model::{VolumeKind, VolumeLocation};

use super::strategies::spread::NOMINAL_REQUEST;
use super::{CreateInput, Pin, Scheduler};
use crate::view::{View, project_of};

impl Scheduler {
    /// Suggests the node with most of the project's volumes, for a container that is the first to mount another one. The
    /// user's own preferences come first.
    pub(super) fn volume_hint(&self, view: &View<'_>, input: &CreateInput<'_>) -> Option<Pin> {
        let wanted = input.wanted;
        if wanted.volumes.is_empty()
            || input.policies.constraints.iter().any(|it| it.is_soft())
            || input.policies.affinities.iter().any(|it| it.is_soft())
        {
            return None;
        }
        let project = project_of(wanted)?;
        let mut counts = BTreeMap::new();
        let mut targets = BTreeSet::new();
        for volume in view.cluster.volumes_of_group(project) {
            if let Some(node) = volume.location.bound() {
                *counts.entry(node).or_insert(0_usize) += 1;
            } else if volume.location == VolumeLocation::Unbound
                && volume.spec.kind() == VolumeKind::OneNode
            {
                let mounts = wanted.volumes.iter();
                let mounts = mounts.filter(|it| it.name == volume.spec.name);
                targets.extend(mounts.map(|it| it.target.as_str()));
            }
        }
        let (node, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let follows = !targets.is_empty()
            && view.available(node).memory_bytes >= NOMINAL_REQUEST.memory_bytes
            && !self.has_peer(view, project, &wanted.image, &targets);
        follows.then(|| Pin {
            nodes: BTreeSet::from([node]),
            why: "the other volumes of its project".to_owned(),
        })
    }

    /// Returns true if the project has a container of this image with a volume at one of these paths. Such containers are
    /// probably the members of a replicated database, which are safer on different nodes.
    fn has_peer(
        &self,
        view: &View<'_>,
        project: &str,
        image: &str,
        targets: &BTreeSet<&str>,
    ) -> bool {
        let mut pending = self.pending.of_project(project).map(|(_, it)| it);
        let listed = view.inventory.labelled(COMPOSE_PROJECT, Some(project));
        pending.any(|it| {
            it.image == image && it.volume_targets.iter().any(|it| targets.contains(&**it))
        }) || listed.iter().any(|it| {
            it.image().is_some_and(|(name, _)| name == image) && has_volume_at(it, targets)
        })
    }
}

fn has_volume_at(container: &Container, targets: &BTreeSet<&str>) -> bool {
    let item = container.list_item();
    let mounts = Json::parse(&item).ok().and_then(|item| item.get("Mounts"));
    mounts.iter().flat_map(Json::elements).any(|mount| {
        mount.text_of("Type") == "volume" && targets.contains(&*mount.text_of("Destination"))
    })
}
