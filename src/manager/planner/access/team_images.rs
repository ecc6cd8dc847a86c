//! Finds the images that belong in a team's list.
//!
//! **Invariant**: nodes are searched by name and by ID, so other owners' images add no cost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::inventory::{Image, Images};
use flotilla_model::{Grant, Tag, Team};
use flotilla_state::ImageIds;

use super::images::may_use_name;
use crate::view::View;

/// The images that have a name which a team may use.
#[derive(Debug)]
pub struct TeamImages {
    /// Their IDs in all image stores.
    pub ids: BTreeSet<String>,
    /// The records of their tags.
    pub tags: Vec<Arc<Tag>>,
    /// The IDs that denote the same image.
    pub alternates: ImageIds,
}

impl TeamImages {
    /// Returns `None` for a team that may use all images.
    pub fn find(view: &View<'_>, team: &Team) -> Option<Self> {
        if team.has(&Grant::Builds) {
            return None;
        }
        let nodes: Vec<_> = view.inventory.nodes().collect();
        let named: BTreeSet<&str> = nodes
            .iter()
            .flat_map(|node| with_usable_name(view, team, &node.images))
            .map(|image| image.id.as_str())
            .collect();
        // Another owner's tag can decide which of an image's IDs is shown.
        let tags: BTreeMap<_, _> = nodes
            .iter()
            .flat_map(|node| named.iter().filter_map(|id| node.images.with_id(id)))
            .flat_map(|image| &image.tags)
            .filter_map(|name| Some((name, view.cluster.tag(name)?)))
            .collect();
        let tags: Vec<_> = tags.into_values().cloned().collect();
        // The image that a tag was pointed at need not have that tag on any node.
        let pointed = tags.iter().map(|tag| tag.image.as_str());
        let wanted = pointed.chain(named.iter().copied());
        let alternates = view.image_ids_of(wanted.clone());
        let ids = wanted
            .flat_map(|id| alternates.all(id))
            .map(str::to_owned)
            .collect();
        Some(Self {
            ids,
            tags,
            alternates,
        })
    }

    /// Returns those that one engine lists.
    pub fn among<'a>(&self, images: &'a Images) -> impl Iterator<Item = &'a Image> {
        self.ids.iter().filter_map(|id| images.listed_with_id(id))
    }
}

fn with_usable_name<'a>(view: &View<'a>, team: &Team, images: &'a Images) -> Vec<&'a Image> {
    let namespace = format!("{}/", team.name);
    let mut candidates: Vec<_> = images.with_prefix(&namespace).collect();
    for grant in &team.grants {
        if let Grant::Image(repository) = grant {
            candidates.extend(images.with_prefix(repository));
        }
    }
    let pulled = view.cluster.pulled_by(&team.name);
    candidates.extend(pulled.filter_map(|name| Some((name.as_str(), images.named(name)?))));
    candidates
        .into_iter()
        .filter(|(name, _)| may_use_name(view.cluster, team, name))
        .map(|(_, image)| image)
        .collect()
}

#[cfg(test)]
mod tests {
    use flotilla_state::{Command, TeamStep};

    use super::*;
    use crate::view::testing::World;

    #[test]
    fn a_team_has_its_own_granted_and_pulled_images() {
        let mut world = World::with_teams(2);
        world.lists_images(
            1,
            "a1=shop/a:1 b1=blog/a:1 b2=shopping/a:1 a2=nginx:1 b3=nginx:2",
        );
        world.lists_images(2, "a3=base:1 a4=base/go:1 b4=basement:1 a5=other:1");
        world.points("shop/a:1", "a5");
        let mut team = Team::new("shop".parse().unwrap());
        team.grants.insert(Grant::Image("base".to_owned()));
        let step = TeamStep::Pulled(team.name.clone(), "nginx:1".to_owned());
        world.apply(Command::StepTeam { step });

        let found = world.view(|view| TeamImages::find(view, &team)).unwrap();
        let expected = ["a1", "a2", "a3", "a4", "a5"].map(|id| format!("sha256:{id}"));
        assert_eq!(found.ids, BTreeSet::from(expected));

        team.grants.insert(Grant::Builds);
        assert!(world.view(|view| TeamImages::find(view, &team)).is_none());
    }
}
