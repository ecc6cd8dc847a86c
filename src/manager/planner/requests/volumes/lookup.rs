//! Resolves a reference to a volume: to a record, or to the nodes that list the name.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_model::inventory::Node;
use flotilla_model::{NodeId, Volume, VolumeKind, VolumeLocation};
use flotilla_state::superseded;

use crate::view::{View, volumes};

/// The volume that a reference names.
#[derive(Debug)]
pub struct Found {
    /// The volume's record, if the volume has one.
    pub record: Option<Arc<Volume>>,
    /// The nodes that have the volume, by their lists or by the record. Ready nodes come first.
    pub nodes: Vec<Arc<Node>>,
    /// The volume's name there.
    pub name: String,
    /// True if the reference names one node's part, and other nodes have more of the volume.
    pub is_partial: bool,
}

/// The error for a name that matches different volumes on several nodes.
#[derive(Debug)]
pub struct Ambiguous {
    /// The error for the client.
    pub error: ApiError,
    /// A node whose volume belongs to a Compose project. Compose cannot name a volume by its node.
    pub of_project: Option<NodeId>,
}

impl Found {
    /// Returns true if no such volume exists.
    pub fn is_missing(&self) -> bool {
        self.record.is_none() && self.nodes.is_empty()
    }

    /// Returns true if all its nodes have the same volume, not different ones of one name.
    pub fn is_one_volume(&self) -> bool {
        let is_recorded =
            |record: &Arc<Volume>| !matches!(record.location, VolumeLocation::Unbound);
        self.nodes.len() < 2 || self.record.as_ref().is_some_and(is_recorded)
    }

    /// Returns the IDs of its nodes.
    pub fn node_ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| node.info.id).collect()
    }

    /// Returns the node to query, or `None` if only a record exists. Fails if several nodes have different volumes of
    /// this name, unless their project is on one of them.
    pub fn one(&self, view: &View<'_>, reference: &str) -> Result<Option<NodeId>, Ambiguous> {
        let location = self.record.as_ref().map(|record| &record.location);
        let one = match (location, self.nodes.as_slice()) {
            (Some(VolumeLocation::PerNode { .. }), _) if !self.is_partial => None,
            (Some(VolumeLocation::Shared { .. }), nodes) => nodes.iter().find(|node| node.is_up()),
            (_, [one]) => Some(one),
            (_, []) => None,
            (_, several) => {
                let several: Vec<_> = several.iter().collect();
                let its_own = view.holder_by_project(&self.name, &several);
                Some(its_own.ok_or_else(|| self.is_ambiguous(reference))?)
            }
        };
        Ok(one.map(|node| node.info.id))
    }

    fn is_ambiguous(&self, reference: &str) -> Ambiguous {
        let is_of_project = |node: &&Arc<Node>| node.volumes.group_of(&self.name).is_some();
        let of_project = self.nodes.iter().find(is_of_project);
        Ambiguous {
            error: ambiguous(reference, &self.nodes),
            of_project: of_project.map(|node| node.info.id),
        }
    }
}

/// Finds a volume by a reference: a name, or `node/name`.
pub fn find(view: &View<'_>, reference: &str) -> Found {
    let found = with_name(view, reference);
    if !found.is_missing() {
        return found;
    }
    let by_node = reference.split_once('/');
    let by_node = by_node.map(|(node, name)| on_node(view, node, name));
    // An unknown volume keeps the client's reference as its name.
    by_node
        .filter(|by_node| !by_node.is_missing())
        .unwrap_or(found)
}

fn with_name(view: &View<'_>, name: &str) -> Found {
    let record = view.cluster.volume(name).cloned();
    let holders = || {
        let mut holders: Vec<_> = volumes::volume_holders(view, name)
            .into_iter()
            .cloned()
            .collect();
        holders.sort_by_key(|holder| holder.health.liveness);
        holders
    };
    let nodes = match &record {
        None => holders(),
        Some(record) => match record.location.bound() {
            Some(node) => view.inventory.node(node).cloned().into_iter().collect(),
            None => {
                let mut holders = holders();
                holders.retain(|holder| belongs_to(record, holder));
                with_down_nodes(view, record, holders)
            }
        },
    };
    Found {
        record,
        nodes,
        name: name.to_owned(),
        is_partial: false,
    }
}

/// Returns true if the node's volume of the record's name is part of that volume. An unmanaged volume of another kind
/// may happen to have the same name.
fn belongs_to(record: &Volume, node: &Node) -> bool {
    let is_recorded = record.location.nodes().any(|at| at == node.info.id);
    let kind = record.spec.kind();
    let has_kind = || {
        let listed = node.volumes.spec(&record.spec.name);
        listed.is_some_and(|listed| listed.kind() == kind)
    };
    is_recorded || kind == VolumeKind::OneNode || has_kind()
}

/// Adds recorded nodes that are down and whose lists were never read.
fn with_down_nodes(
    view: &View<'_>,
    record: &Volume,
    mut holders: Vec<Arc<Node>>,
) -> Vec<Arc<Node>> {
    let recorded = record.location.nodes();
    for node in recorded.filter_map(|node| view.inventory.node(node)) {
        let is_listed = holders.iter().any(|holder| holder.info.id == node.info.id);
        if !is_listed && !node.is_up() {
            holders.push(Arc::clone(node));
        }
    }
    holders
}

/// Finds the volume that a node has under this name, or will have.
fn on_node(view: &View<'_>, node: &str, name: &str) -> Found {
    let record = view.cluster.volume(name).cloned();
    let is_there = |node: &&Arc<Node>| {
        let id = node.info.id;
        let by_record = record.as_ref().is_some_and(|record| {
            record.location.bound() == Some(id)
                || (!node.is_up() && record.location.nodes().any(|at| at == id))
        });
        by_record || volumes::has_volume(view, id, name)
    };
    let node = view.inventory.node_by_reference(node).filter(is_there);
    let record = record.filter(|record| {
        node.is_some_and(|node| {
            let id = node.info.id;
            let bound = record.location.bound();
            bound.is_none_or(|bound| bound == id)
                && !superseded::is_superseded_volume(view.cluster, id, name)
        })
    });
    let location = record.as_ref().map(|record| &record.location);
    let is_partial = !matches!(location, Some(VolumeLocation::On { .. }));
    Found {
        record,
        nodes: node.cloned().into_iter().collect(),
        name: name.to_owned(),
        is_partial,
    }
}

/// Returns the error for a name that matches different volumes on several nodes.
pub fn ambiguous(name: &str, nodes: &[Arc<Node>]) -> ApiError {
    let nodes: Vec<_> = nodes.iter().map(|node| node.info.name.as_str()).collect();
    let alternatives: Vec<_> = nodes.iter().map(|node| format!("{node}/{name}")).collect();
    ApiError::bad_parameter(format!(
        "volume {name} exists on {}: use {}",
        nodes.join(" and "),
        alternatives.join(" or ")
    ))
}

/// Returns true if no node has the volume yet.
pub fn is_unbound(volume: &Volume) -> bool {
    volume.location.nodes().next().is_none()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, node};
    use flotilla_model::{KIND_LABEL, VolumeSpec};
    use flotilla_state::Command;

    /// Three nodes that all list `own`. Host3 is down, and so is not listed for the shared volume `nfs` that it has.
    fn world() -> World {
        let mut world = World::new(3);
        let own = json!({"Name": "own", "Driver": "local"});
        let data = json!({"Name": "data", "Driver": "local"});
        let nfs = json!({"Name": "nfs", "Driver": "local", "Labels": {KIND_LABEL: "shared"}});
        world.lists_volumes(1, &json!([own, data]));
        world.lists_volumes(2, &json!([own, data, nfs]));
        world.lists_volumes(3, &json!([own]));
        let record = |name: &str, on: Option<u8>, kind: Option<&str>| Command::AddVolume {
            spec: VolumeSpec {
                labels: kind.map(|kind| [(KIND_LABEL.to_owned(), kind.to_owned())].into()),
                ..VolumeSpec::plain(name)
            },
            on: on.map(node),
            is_created: true,
        };
        world.apply(record("data", Some(2), None));
        world.apply(record("late", None, None));
        world.apply(record("nfs", Some(2), Some("shared")));
        world.apply(record("nfs", Some(3), Some("shared")));
        world.loses(3);
        world
    }

    #[test]
    fn reference_resolves_to_a_record_or_listed_volumes() {
        let world = world();
        let check = |reference: &str, expected: &str| {
            let found = world.view(|view| find(view, reference));
            let nodes = found.nodes.iter().map(|node| node.info.name.as_str());
            let nodes = nodes.collect::<Vec<_>>().join(" ");
            let record = if found.record.is_some() {
                "record"
            } else {
                "-"
            };
            let part = if found.is_partial { " in part" } else { "" };
            let actual = format!("{} {record} [{nodes}]{part}", found.name);
            assert_eq!(actual, expected, "{reference}");
        };
        check("own", "own - [host1 host2 host3]");
        check("host1/own", "own - [host1] in part");
        check("data", "data record [host2]");
        check("host2/data", "data record [host2]");
        // An unmanaged volume of the same name.
        check("host1/data", "data - [host1] in part");
        check("late", "late record []");
        check("nfs", "nfs record [host2 host3]");
        check("host3/nfs", "nfs record [host3] in part");
        check("host1/nfs", "host1/nfs - []");
        check("none", "none - []");
    }

    #[test]
    fn volume_resolves_to_one_node() {
        let mut world = world();
        let check = |world: &World, reference: &str, expected: &str| {
            let one = world.view(|view| find(view, reference).one(view, reference));
            let actual = match one {
                Ok(Some(node)) => world.view(|view| view.node_name(node)),
                Ok(None) => "nobody".to_owned(),
                Err(ambiguous) => {
                    let of_project = ambiguous.of_project.is_some();
                    format!("{} {of_project}", ambiguous.error.message)
                }
            };
            assert_eq!(actual, expected, "{reference}");
        };
        check(&world, "data", "host2");
        check(&world, "late", "nobody");
        check(&world, "nfs", "host2");
        let three = "volume own exists on host1 and host2 and host3: use host1/own or host2/own or host3/own";
        check(&world, "own", &format!("{three} false"));
        // The name resolves to the volume on the Compose project's node.
        let project = json!({"com.docker.compose.project": "app"});
        let own = json!({"Name": "own", "Driver": "local", "Labels": project});
        (1..=3).for_each(|number| world.lists_volumes(number, &json!([own])));
        check(&world, "own", &format!("{three} true"));
        world.lists_container(
            2,
            &json!({"Id": "c".repeat(64), "Names": ["/a"], "Labels": project}),
        );
        check(&world, "own", "host2");
    }

    #[test]
    fn same_named_unmanaged_volumes_are_distinct() {
        let world = world();
        let is_one = |name: &str| world.view(|view| find(view, name)).is_one_volume();
        assert!(!is_one("own"));
        assert!(is_one("nfs"));
        assert!(is_one("data"));
        assert!(is_one("late"));
    }
}
