//! Plans an image removal: the nodes, their order, and the records to report.
//!
//! An engine refuses to remove an image that its containers use. To avoid a partial removal, the request is rejected if
//! a container on any node uses the image.
//!
//! **Invariant**: an ambiguous name never deletes an image unless a registry has it.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_model::inventory::{Node, tag_name};
use flotilla_model::{NodeId, TeamName};
use flotilla_state::{ImageRemoval, deferred};
use serde::{Deserialize, Serialize};

use crate::access::conflicts;
use crate::access::ownership::team_of;
use crate::view::{View, images};

/// An engine's record of a removed name or image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The removed name.
    #[serde(rename = "Untagged", default, skip_serializing_if = "Option::is_none")]
    pub untagged: Option<String>,
    /// The ID of the deleted image or layer.
    #[serde(rename = "Deleted", default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<String>,
}

impl Record {
    /// Returns true if the removed name or image is still on a node that is up, other than those in `except`.
    pub fn is_left(&self, view: &View<'_>, except: &[NodeId]) -> bool {
        let mut names = self.untagged.iter().chain(&self.deleted);
        names.any(|name| {
            let mut nodes = view.inventory.nodes();
            nodes.any(|node| {
                let counts = node.is_up() && !except.contains(&node.info.id);
                counts && node.images.named(name).is_some()
            })
        })
    }
}

/// The removal of an image, or of one of its names.
#[derive(Debug)]
pub struct Removal {
    /// The name or ID for the engines.
    pub reference: String,
    /// The nodes that have or may have it. Never empty.
    pub targets: Vec<Target>,
}

/// What the reference resolves to on one node.
#[derive(Debug, Clone)]
pub struct Target {
    /// The node.
    pub node: Arc<Node>,
    /// The image's ID there. Empty if the node's images are not known.
    pub id: String,
    /// The name to remove. `None` removes the image with all its names.
    name: Option<String>,
    /// True if that is the image's last name.
    is_last: bool,
    /// The image's digests, each with its repository: `busybox@sha256:…`.
    digests: Vec<String>,
}

impl Removal {
    /// Resolves a name, an ID, or `node/name`. Returns `None` if no node has it.
    pub fn of(view: &View<'_>, name: &str) -> Option<Self> {
        let all = view.inventory.nodes_by_name();
        let everywhere = known_on(&all, name);
        let (reference, mut targets) = if everywhere.is_empty() {
            let (node, rest) = name.split_once('/')?;
            (
                rest,
                known_on(&[view.inventory.node_by_reference(node)?], rest),
            )
        } else {
            (name, everywhere)
        };
        if targets.is_empty() {
            return None;
        }
        targets.extend(unsynced_targets(view, &targets));
        Some(Self {
            reference: reference.to_owned(),
            targets,
        })
    }

    /// Rejects a removal that would delete an unintended image, or one that another node must keep. `team` is the
    /// client's.
    pub fn check(
        &self,
        view: &View<'_>,
        team: Option<&TeamName>,
        removal: ImageRemoval,
    ) -> Result<(), ApiError> {
        self.check_no_image_lost(view)?;
        let mut targets = self.targets.iter();
        targets.try_for_each(|target| target.check_removable(view, team, &self.reference, removal))
    }

    /// Rejects a name or ID prefix that matches different images, if one of them would be lost.
    fn check_no_image_lost(&self, view: &View<'_>) -> Result<(), ApiError> {
        let tag = self.targets.iter().find_map(|target| target.name.as_ref());
        let pointed = tag.and_then(|tag| view.cluster.tag(tag));
        let recorded_ids: Vec<&str> = pointed.into_iter().flat_map(|tag| tag.ids()).collect();
        let known = || self.targets.iter().filter(|target| !target.id.is_empty());
        let copies: Vec<_> = known().map(Copy::of).collect();
        if !would_lose_other_image(&copies, &recorded_ids) {
            return Ok(());
        }
        let reference = &self.reference;
        let nodes: Vec<_> = known()
            .map(|target| target.node.info.name.as_str())
            .collect();
        let alternatives: Vec<_> = nodes
            .iter()
            .map(|node| format!("{node}/{reference}"))
            .collect();
        Err(ApiError::conflict(format!(
            "image {reference} is not the same on {}: use {} or an ID",
            nodes.join(" and "),
            alternatives.join(", ")
        )))
    }
}

/// Returns the nodes that know a name, each with its own image of it. All are removed, even if the images differ.
fn known_on(nodes: &[&Arc<Node>], reference: &str) -> Vec<Target> {
    let known = |node: &&Arc<Node>| {
        let image = node.images.find(reference)?;
        let tag = tag_name(reference).filter(|tag| image.tags.contains(tag));
        Some(Target {
            node: Arc::clone(node),
            id: image.id.clone(),
            is_last: image.tags.len() <= 1,
            digests: image.digests.clone(),
            name: tag.or_else(|| reference.contains('@').then(|| reference.to_owned())),
        })
    };
    nodes.iter().filter_map(known).collect()
}

/// Returns the nodes that were down before this manager started: they may have the tag too. Whether a container uses
/// the image there is not known. If one does, its engine keeps the tag.
fn unsynced_targets(view: &View<'_>, targets: &[Target]) -> Vec<Target> {
    let Some(tag) = targets.iter().find_map(|target| target.name.as_ref()) else {
        return Vec::new();
    };
    let is_deferred = |node: &Node| {
        let mut pending = deferred::deferred_images_on(view.cluster, node.info.id);
        pending.any(|(image, _)| image == tag)
    };
    let nodes = view.inventory.nodes_by_name().into_iter();
    nodes
        .filter(|node| !node.is_up() && node.images.all().is_empty() && !is_deferred(node))
        .map(|node| Target {
            node: Arc::clone(node),
            id: String::new(),
            name: Some(tag.clone()),
            is_last: false,
            digests: Vec::new(),
        })
        .collect()
}

impl Target {
    /// Returns the record that an engine would return for the removal.
    fn record(&self) -> Record {
        let deleted = self.name.is_none().then(|| self.id.clone());
        Record {
            untagged: self.name.clone(),
            deleted,
        }
    }

    /// Returns the error that the engine would return for an image in use, before any node removes it.
    fn check_removable(
        &self,
        view: &View<'_>,
        team: Option<&TeamName>,
        reference: &str,
        removal: ImageRemoval,
    ) -> Result<(), ApiError> {
        // One of several names may always be removed.
        if !self.is_last {
            return Ok(());
        }
        let users = images::image_users(view, &self.node, &self.id);
        let running = users.iter().find(|user| user.state.is_up());
        let user = running.or(users.first()).map(|user| {
            conflicts::describe(
                team,
                team_of(view.cluster, user),
                "container",
                short(&user.id.to_string()),
            )
        });
        let image = short(self.id.trim_start_matches("sha256:"));
        let why = match (&self.name, user) {
            (Some(_), Some(user)) if !removal.force => format!(
                "unable to remove repository reference \"{reference}\" (must force) - {user} is using its \
                 referenced image {image}"
            ),
            (None, Some(user)) if running.is_some() => format!(
                "unable to delete {image} (cannot be forced) - image is being used by running {user}"
            ),
            (None, Some(user)) if !removal.force => format!(
                "unable to delete {image} (must be forced) - image is being used by stopped {user}"
            ),
            _ => return Ok(()),
        };
        Err(ApiError::conflict(format!(
            "conflict: {why} on node {}",
            self.node.info.name
        )))
    }
}

fn short(id: &str) -> String {
    id.chars().take(12).collect()
}

/// One node's image under a name that is to be removed.
struct Copy<'a> {
    id: &'a str,
    digests: &'a [String],
    /// True if removing the name deletes the image, and no registry is known to have it.
    can_be_lost: bool,
}

impl<'a> Copy<'a> {
    fn of(target: &'a Target) -> Self {
        // Containerd's store also gives a digest to images that no registry has.
        let is_nowhere_else = target.digests.is_empty() || target.node.facts.images_in_containerd;
        Self {
            id: &target.id,
            digests: &target.digests,
            can_be_lost: (target.is_last || target.name.is_none()) && is_nowhere_else,
        }
    }

    /// Returns true if both copies are the same image. It has several IDs if nodes keep images in different kinds of
    /// stores.
    fn is(&self, other: &Copy<'_>, recorded_ids: &[&str]) -> bool {
        let is_recorded = |id: &str| recorded_ids.contains(&id);
        let mut digests = self.digests.iter();
        self.id == other.id
            || (is_recorded(self.id) && is_recorded(other.id))
            || digests.any(|digest| other.digests.contains(digest))
    }
}

/// Returns true if the copies differ and an unintended one would be lost. `recorded_ids` has the IDs that the cluster has
/// recorded for the name, if any.
fn would_lose_other_image(copies: &[Copy<'_>], recorded_ids: &[&str]) -> bool {
    copies.iter().any(|copy| {
        let differs = |other: &Copy<'_>| !copy.is(other, recorded_ids);
        copy.can_be_lost && !recorded_ids.contains(&copy.id) && copies.iter().any(differs)
    })
}

/// Splits the targets into nodes that use the image, which go first and sequentially, and the rest, which run
/// concurrently. A rejection in the first group therefore loses no image.
pub fn in_order<'a>(view: &View<'_>, targets: &'a [Target]) -> (Vec<&'a Target>, Vec<&'a Target>) {
    let is_used = |target: &&Target| images::is_image_used(view, &target.node, &target.id);
    targets.iter().partition(is_used)
}

/// Returns the removals to defer until nodes are back, each with its nodes.
pub fn deferred(lost: &[Target]) -> BTreeMap<String, Vec<NodeId>> {
    let mut by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for target in lost {
        let name = target.name.as_ref().unwrap_or(&target.id);
        let nodes = by_name.entry(name.clone()).or_default();
        nodes.push(target.node.info.id);
    }
    by_name
}

/// Returns the deduplicated records that hold cluster-wide. `removed` has each engine's records. The deferred removals
/// in `lost` are reported only if there are no others.
pub fn gone(view: &View<'_>, removed: Vec<Vec<Record>>, lost: &[Target]) -> Vec<Record> {
    let lost_nodes: Vec<_> = lost.iter().map(|target| target.node.info.id).collect();
    let mut all = Vec::new();
    for records in removed {
        for record in cluster_wide_records(records, |record| record.is_left(view, &lost_nodes)) {
            if !all.contains(&record) {
                all.push(record);
            }
        }
    }
    if all.is_empty() {
        all.extend(lost.first().map(Target::record));
    }
    all
}

/// Returns the records of one engine that hold for the whole cluster. An engine lists an image's layers after the
/// image. If the image is still on another node, so are they.
fn cluster_wide_records(
    mut records: Vec<Record>,
    is_left: impl Fn(&Record) -> bool,
) -> Vec<Record> {
    let stays = |record: &Record| record.deleted.is_some() && is_left(record);
    if let Some(at) = records.iter().position(stays) {
        records.truncate(at);
    }
    records.retain(|record| !is_left(record));
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::testing::{World, node};
    use flotilla_state::Command;

    const FORCE: ImageRemoval = ImageRemoval {
        force: true,
        noprune: false,
    };
    const PLAIN: ImageRemoval = ImageRemoval {
        force: false,
        noprune: false,
    };

    fn found(world: &World, name: &str) -> Option<Removal> {
        world.view(|view| Removal::of(view, name))
    }

    /// Returns the records of a removal, and the nodes: `host1=record`.
    fn describe(removal: &Removal) -> String {
        let each = removal.targets.iter().map(|target| {
            let Record { untagged, deleted } = target.record();
            let what = untagged.or(deleted).unwrap_or_default();
            format!("{}={what}", target.node.info.name)
        });
        each.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn removal_targets_holders_and_unsynced_nodes() {
        let mut world = World::with_images(&["aa=it:1,it:2", "aa=it:1", "bb=other:1"]);
        let check = |world: &World, name: &str, reference: &str, expected: &str| {
            let removal = found(world, name).expect("known");
            assert_eq!(
                (&*removal.reference, &*describe(&removal)),
                (reference, expected)
            );
        };
        check(&world, "it:1", "it:1", "host1=it:1 host2=it:1");
        check(&world, "host2/it:1", "it:1", "host2=it:1");
        check(&world, "aa", "aa", "host1=sha256:aa host2=sha256:aa");
        assert!(found(&world, "none").is_none() && found(&world, "host1/other:1").is_none());
        // The images of a node that was down from the beginning are not known.
        world.lists_images(3, "");
        world.loses(3);
        check(&world, "it:1", "it:1", "host1=it:1 host2=it:1 host3=it:1");
        check(&world, "aa", "aa", "host1=sha256:aa host2=sha256:aa");
        world.apply(Command::DeferImageRemoval {
            image: "it:1".to_owned(),
            nodes: vec![node(3)],
            removal: PLAIN,
        });
        check(&world, "it:1", "it:1", "host1=it:1 host2=it:1");
    }

    #[test]
    fn an_image_that_a_container_uses_stays_on_all_nodes() {
        let mut world = World::with_images(&["aa=it:1", "aa=it:1"]);
        let check = |world: &World, name: &str, removal: ImageRemoval, expected: &str| {
            let outcome = world.view(|view| {
                Removal::of(view, name)
                    .expect("known")
                    .check(view, None, removal)
            });
            let why = outcome.err().map(|error| error.message).unwrap_or_default();
            assert!(
                why.contains(expected) && why.is_empty() == expected.is_empty(),
                "{why}"
            );
        };
        check(&world, "it:1", PLAIN, "");
        world.runs(2, 7, "aa", "exited");
        check(
            &world,
            "it:1",
            PLAIN,
            "(must force) - container 070707070707 is using",
        );
        check(&world, "it:1", FORCE, "");
        check(
            &world,
            "aa",
            PLAIN,
            "(must be forced) - image is being used by stopped container",
        );
        check(&world, "aa", FORCE, "");
        world.runs(2, 8, "aa", "running");
        check(
            &world,
            "aa",
            FORCE,
            "running container 080808080808 on node host2",
        );
        // One of several names.
        world.lists_images(2, "aa=it:1,it:2");
        check(&world, "it:1", PLAIN, "");
        world.lists_images(1, "bb=it:1");
        let alternatives =
            "image it:1 is not the same on host1 and host2: use host1/it:1, host2/it:1 or an ID";
        check(&world, "it:1", FORCE, alternatives);
    }

    #[test]
    fn nodes_using_the_image_go_first() {
        let mut world = World::with_images(&["aa=it:1", "aa=it:1", "aa=it:1"]);
        world.runs(2, 7, "aa", "exited");
        let removal = found(&world, "it:1").expect("known");
        let (first, rest) = world.view(|view| in_order(view, &removal.targets));
        let nodes = |targets: Vec<&Target>| -> Vec<_> {
            targets.iter().map(|target| target.node.info.id).collect()
        };
        assert_eq!(
            (nodes(first), nodes(rest)),
            (vec![node(2)], vec![node(1), node(3)])
        );
    }

    #[test]
    fn deferred_removals_are_reported_once() {
        let mut world = World::with_images(&["aa=it:1", "aa=it:1"]);
        let removal = found(&world, "it:1").expect("known");
        let by_name = BTreeMap::from([("it:1".to_owned(), vec![node(1), node(2)])]);
        assert_eq!(deferred(&removal.targets), by_name);
        let untagged = || vec![removal.targets[0].record()];
        let reported = |world: &World, removed, lost| world.view(|view| gone(view, removed, lost));
        assert_eq!(reported(&world, Vec::new(), &removal.targets), untagged());
        world.lists_images(1, "");
        assert_eq!(
            reported(&world, vec![untagged()], &removal.targets[1..]),
            untagged()
        );
        assert_eq!(reported(&world, vec![untagged(), untagged()], &[]), []);
        world.lists_images(2, "");
        assert_eq!(
            reported(&world, vec![untagged(), untagged()], &[]),
            untagged()
        );
    }

    /// Each word is one node's copy: the image's ID, `@` and its digest if it has one, `!` if it would be lost.
    #[track_caller]
    fn check_loss(copies: &str, recorded_ids: &[&str], is_refused: bool) {
        let read = |word: &str| {
            let image = word.trim_end_matches('!');
            let lost = word.ends_with('!');
            let (id, digest) = image.split_once('@').unwrap_or((image, ""));
            let digests: Vec<_> = digest.split_terminator(',').map(str::to_owned).collect();
            (id.to_owned(), digests, lost)
        };
        let read: Vec<_> = copies.split_whitespace().map(read).collect();
        let copies: Vec<_> = read
            .iter()
            .map(|(id, digests, can_be_lost)| Copy {
                id,
                digests,
                can_be_lost: *can_be_lost,
            })
            .collect();
        assert_eq!(
            would_lose_other_image(&copies, recorded_ids),
            is_refused,
            "{read:?}"
        );
    }

    #[test]
    fn ambiguous_name_does_not_delete_an_image() {
        check_loss("a!", &[], false);
        check_loss("a! a!", &[], false);
        check_loss("a! b!", &[], true);
        // The cluster has recorded one image for the name. The other was built directly on its node.
        check_loss("a! b!", &["a"], true);
        check_loss("a! b", &["a"], false);
        // A registry has the image, or it has another name.
        check_loss("a@1 b@2", &[], false);
        check_loss("a@1 b@2!", &[], true);
        // The same image in two kinds of stores.
        check_loss("a@1 b@1!", &[], false);
        check_loss("a! b!", &["a", "b"], false);
    }

    #[test]
    fn only_cluster_wide_removals_are_reported() {
        // `-name` was untagged, `!id` deleted.
        let check = |removed: &str, left: &str, wanted: &str| {
            let record = |word: &str| Record {
                untagged: word.strip_prefix('-').map(str::to_owned),
                deleted: word.strip_prefix('!').map(str::to_owned),
            };
            let records = |text: &str| text.split_whitespace().map(record).collect::<Vec<_>>();
            let left = records(left);
            let reported = cluster_wide_records(records(removed), |record| left.contains(record));
            assert_eq!(reported, records(wanted), "{removed} but {left:?}");
        };
        check("-it:1 !image !layer", "", "-it:1 !image !layer");
        check("-it:1 !image !layer", "!image", "-it:1");
        check("-it:1 !image !layer", "-it:1", "!image !layer");
        check("-it:1 -it:2 !image", "-it:1 !image", "-it:2");
        check("", "!image", "");
    }
}
