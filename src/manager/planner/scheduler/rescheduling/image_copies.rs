//! Chooses the images to copy to a second node: those of reschedulable running containers and their groups. Otherwise
//! the only copy could be lost with the node.
//!
//! **Invariant**: an image that two nodes have is never copied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, NetworkId, Node, NodeId, Placement};

use super::single_host_networks;
use crate::access::dedication::Dedication;
use crate::scheduler::pins;
use crate::scheduler::pull_targets::{PullTo, Receiver, receivers};
use crate::view::{Image, OriginalImage, View, images};

/// A dependency that makes all containers that share it move together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SharedDependency {
    /// Membership in this single-host network.
    Network(NetworkId),
    /// Being this container, or depending on it.
    Container(ContainerId),
}

/// The images of running containers that may move, and of those that leave with them.
#[derive(Debug, Default)]
pub struct ReschedulableImages {
    /// The names that the containers were created from.
    names: BTreeSet<String>,
    /// The name and ID of each image that must stay the same when its container moves.
    originals: BTreeSet<(String, String)>,
}

impl ReschedulableImages {
    /// Adds the images that the containers of these nodes need.
    pub fn add(&mut self, view: &View<'_>, nodes: &[NodeId]) {
        let setting = view.policy().on_node_loss;
        let is_replaceable = |one: &Placement| {
            one.moves(setting) || (one.belongs_to_task() && one.should_be_running())
        };
        let placements = nodes
            .iter()
            .flat_map(|node| view.cluster.placements_on(*node));
        let (mut leaving, others): (Vec<_>, Vec<_>) = placements
            .map(AsRef::as_ref)
            .partition(|one| is_replaceable(one));
        if leaving.is_empty() {
            return;
        }
        let mut tied: BTreeMap<SharedDependency, Vec<&Placement>> = BTreeMap::new();
        for placement in others {
            for tie in shared_dependencies(view, placement) {
                tied.entry(tie).or_default().push(placement);
            }
        }
        while let Some(placement) = leaving.pop() {
            let image = seen(view, placement).and_then(Container::image);
            self.originals
                .extend(image.clone().filter(|_| !placement.belongs_to_task()));
            self.names.extend(image.map(|(name, _)| name));
            let shared_dependencies = shared_dependencies(view, placement).into_iter();
            leaving.extend(
                shared_dependencies
                    .filter_map(|tie| tied.remove(&tie))
                    .flatten(),
            );
        }
    }

    /// Returns the names, followed by the IDs of the images whose names now resolve to others.
    pub fn references(self, view: &View<'_>) -> Vec<String> {
        let by_id = |(name, id): (String, String)| match images::original_image(view, &name, &id) {
            OriginalImage::ById(id) => Some(id),
            OriginalImage::ByName | OriginalImage::Missing => None,
        };
        let ids: BTreeSet<_> = self.originals.into_iter().filter_map(by_id).collect();
        self.names.into_iter().chain(ids).collect()
    }
}

fn seen<'a>(view: &'a View<'a>, placement: &Placement) -> Option<&'a Container> {
    view.inventory.get(&placement.container?).map(AsRef::as_ref)
}

fn shared_dependencies(view: &View<'_>, placement: &Placement) -> Vec<SharedDependency> {
    let networks = single_host_networks(view, placement.networks.iter().copied());
    let details = seen(view, placement).and_then(|seen| seen.details.as_ref());
    let needs = details.into_iter().flat_map(|details| &details.needs);
    let needed = needs.filter_map(|name| Some(pins::needed(view, name).ok()??.id));
    let networks = networks.into_iter().map(SharedDependency::Network);
    let containers = needed
        .chain(placement.container)
        .map(SharedDependency::Container);
    networks.chain(containers).collect()
}

/// Returns the node that should get the second copy of an image, or `None` if none is needed, or no node can take
/// it.
pub fn second_copy_target(view: &View<'_>, reference: &str, image: &Image) -> Option<NodeId> {
    let [holder] = &image.holders[..] else {
        return None;
    };
    let platform = |node| Some(view.cluster.node(node)?.engine.as_ref()?.platform.clone());
    let needed: Vec<_> = platform(*holder).into_iter().collect();
    // Another kind of image store would give the image another ID, and only a tag can record that.
    let store = |node| Some(view.inventory.node(node)?.facts.images_in_containerd);
    let is_by_id = reference.starts_with("sha256:");
    let dedication = Dedication::of(view);
    let takes_it = |node: &&Arc<Node>| {
        node.id != *holder
            && dedication.admits_copy(node.id, None, *holder)
            && node.is_ready()
            && node.is_schedulable()
            && view.is_up(node.id)
            && view.cluster.full_disk(node.id).is_none()
            && (!is_by_id || store(node.id) == store(*holder))
            && platform(node.id).iter().eq(&needed)
    };
    let others = view.cluster.nodes().filter(takes_it);
    let others = others.map(|node| Receiver {
        node: node.id,
        availability: node.availability,
        is_full: false,
        platform: platform(node.id),
    });
    let others: Vec<_> = others.collect();
    let chosen = receivers(PullTo::Nodes(1), &image.id, &needed, &others);
    chosen.first().copied()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::view::testing::{World, network, reservation};
    use flotilla_model::inventory::{Container, Details};
    use flotilla_state::Command;

    #[test]
    fn images_of_the_whole_group_are_copied() {
        check("web!, job", "web");
        check("web! net1, job net1, other net2", "job web");
        check("web! net1, db net1 net2, job net2", "db job web");
        check("web! +db, db", "db web");
        check("web!, job +web", "job web");
        check("job net1, db net1", "");
    }

    /// Checks containers on one node. In `web! net1 +db`, `!` marks a restart policy, followed by networks and
    /// dependencies. Each image is named after its container.
    #[track_caller]
    fn check(containers: &str, expected: &str) {
        let mut world = World::new(2);
        for number in [1, 2] {
            world.apply(Command::AddNetwork {
                network: network(number),
                name: format!("net{number}"),
                spec: "{}".to_owned(),
                group: None,
                node: None,
                overlay: None,
            });
        }
        for (number, text) in (1..).zip(containers.split(", ")) {
            let mut words = text.split(' ');
            let name = words.next().unwrap_or_default();
            let (needs, networks): (Vec<_>, Vec<_>) = words.partition(|word| word.starts_with('+'));
            let networks = networks.iter().map(|word| word[3..].parse());
            let networks: Vec<u8> = networks.collect::<Result<_, _>>().expect("numbers");
            let image = name.trim_end_matches('!');
            let item = json!({ "Image": image, "ImageID": format!("sha256:{image}") });
            let mut reservation = reservation(1, number, image, &networks, &[]);
            reservation.if_lost.restarts = name.ends_with('!');
            let mut seen = Container::clone(&world.starts(reservation, item));
            seen.details = Some(Details {
                needs: needs.iter().map(|word| word[1..].into()).collect(),
                ..Details::default()
            });
            world.inventory.put(seen.into());
        }
        let images = world.view(|view| {
            let mut images = super::ReschedulableImages::default();
            for node in view.cluster.nodes() {
                images.add(view, &[node.id]);
            }
            images.references(view)
        });
        assert_eq!(images.join(" "), expected, "{containers}");
    }
}
