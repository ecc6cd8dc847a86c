//! Finds the node of a Compose project that was created on an engine before it joined the cluster.
//!
//! Compose finds the parts of a project by its name. A project that exists on one host continues there. If several
//! hosts have projects of the same name, they are different ones, and a command must say which it means.
//!
//! **Invariant**: the cluster's own containers never make a project ambiguous, however they are spread.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::containers::create::Create;
use api_compat::extensions::labels::COMPOSE_PROJECT;
use flotilla_model::NodeId;
use flotilla_model::inventory::Node;
use flotilla_state::superseded;

use super::View;

/// The location of a project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProjectHome {
    /// The project may run on any node, since no engine has unmanaged containers of it.
    Anywhere,
    /// The project is on this node, which has unmanaged containers of it.
    Node(NodeId),
    /// Each of these nodes has a different project of this name.
    Several(BTreeSet<NodeId>),
}

impl ProjectHome {
    /// Returns the project's node, if it has exactly one.
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Self::Node(node) => Some(*node),
            Self::Anywhere | Self::Several(_) => None,
        }
    }
}

/// The nodes that have parts of a project.
#[derive(Debug, Default)]
struct Footprint {
    /// Nodes with unmanaged containers.
    containers: BTreeSet<NodeId>,
    /// Nodes with unmanaged volumes or networks.
    remains: BTreeSet<NodeId>,
    /// Nodes with anything that belongs to the cluster.
    cluster: BTreeSet<NodeId>,
}

/// Returns the nodes whose unmanaged volumes and networks belong to the project, or `None` for all nodes. Projects on
/// other hosts may have had the same name.
fn owning_nodes(footprint: &Footprint) -> Option<BTreeSet<NodeId>> {
    match home(footprint) {
        ProjectHome::Node(node) => Some(BTreeSet::from([node])),
        ProjectHome::Anywhere if !footprint.cluster.is_empty() => Some(footprint.cluster.clone()),
        ProjectHome::Anywhere | ProjectHome::Several(_) => None,
    }
}

/// Locates a project. If one host has only volumes and networks while another has containers, the former are leftovers
/// and cause no ambiguity.
fn home(footprint: &Footprint) -> ProjectHome {
    let Footprint {
        containers,
        remains,
        cluster,
    } = footprint;
    let nodes = if !containers.is_empty() {
        containers | cluster
    } else if cluster.is_empty() && remains.len() > 1 {
        remains.clone()
    } else {
        return ProjectHome::Anywhere;
    };
    match nodes.first() {
        Some(only) if nodes.len() == 1 => ProjectHome::Node(*only),
        _ => ProjectHome::Several(nodes),
    }
}

impl View<'_> {
    /// Locates the Compose project with this name.
    pub fn project_home(&self, project: &str) -> ProjectHome {
        home(&footprint(self, project))
    }

    /// Returns the nodes whose unmanaged volumes and networks belong to the project, or `None` for all nodes.
    pub fn project_nodes(&self, project: &str) -> Option<BTreeSet<NodeId>> {
        owning_nodes(&footprint(self, project))
    }

    /// Chooses among nodes that all have a volume of this name: returns the one that the volume's project is on.
    pub fn holder_by_project<'n>(
        &self,
        volume: &str,
        holders: &[&'n Arc<Node>],
    ) -> Option<&'n Arc<Node>> {
        let projects: BTreeSet<_> = holders
            .iter()
            .map(|holder| holder.volumes.group_of(volume))
            .collect();
        let project = projects.first().filter(|_| projects.len() == 1)?.as_ref()?;
        let home = self.project_home(project).node()?;
        let mut holders = holders.iter();
        holders.find(|holder| holder.info.id == home).copied()
    }
}

fn footprint(view: &View<'_>, project: &str) -> Footprint {
    let mut footprint = Footprint::default();
    for container in view.inventory.labelled(COMPOSE_PROJECT, Some(project)) {
        let nodes = match container.request {
            Some(_) => &mut footprint.cluster,
            None => &mut footprint.containers,
        };
        nodes.insert(container.host.id);
    }
    let networks = view.cluster.networks_of_group(project);
    let bound = networks.filter_map(|network| network.node());
    footprint.cluster.extend(bound);
    for node in view.inventory.nodes() {
        let id = node.info.id;
        if node.networks.has_group(project) {
            footprint.remains.insert(id);
        }
        let volumes = node.volumes.of_group(project);
        for volume in
            volumes.filter(|name| !superseded::is_superseded_volume(view.cluster, id, name))
        {
            let record = view.cluster.volume(volume);
            let is_recorded =
                record.is_some_and(|record| record.location.nodes().any(|at| at == id));
            let nodes = match is_recorded {
                true => &mut footprint.cluster,
                false => &mut footprint.remains,
            };
            nodes.insert(id);
        }
    }
    footprint
}

/// Returns the Compose project of a create.
pub fn project_of<'a>(wanted: &'a Create<'_>) -> Option<&'a str> {
    let mut labels = wanted.labels.iter();
    let project = labels.find(|(key, _)| key == COMPOSE_PROJECT);
    project.map(|(_, project)| &**project)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each argument has one digit per node. `its` are the nodes whose volumes and networks belong to the project.
    #[track_caller]
    fn check(containers: &str, remains: &str, cluster: &str, expected: &str, its: &str) {
        let nodes = |text: &str| {
            let digits = text.bytes();
            digits
                .map(|digit| NodeId::from_bytes([digit; 16]))
                .collect()
        };
        let render = |nodes: BTreeSet<NodeId>| -> String {
            let nodes = nodes.iter();
            nodes.map(|node| char::from(node.as_bytes()[0])).collect()
        };
        let footprint = Footprint {
            containers: nodes(containers),
            remains: nodes(remains),
            cluster: nodes(cluster),
        };
        let found = match home(&footprint) {
            ProjectHome::Anywhere => "anywhere".to_owned(),
            ProjectHome::Node(node) => format!("on {}", render(BTreeSet::from([node]))),
            ProjectHome::Several(nodes) => format!("several {}", render(nodes)),
        };
        let found = (
            found,
            owning_nodes(&footprint).map_or("all".to_owned(), render),
        );
        assert_eq!(
            found,
            (expected.to_owned(), its.to_owned()),
            "{footprint:?}"
        );
    }

    #[test]
    fn existing_project_stays_on_its_node() {
        check("", "", "", "anywhere", "all");
        // The project continues on its node. Containers that the cluster adds there change nothing.
        check("1", "1", "", "on 1", "1");
        check("1", "1", "1", "on 1", "1");
        // The remains of an older project on another node are ignored and stay untouched.
        check("1", "12", "", "on 1", "1");
        check("12", "12", "", "several 12", "all");
        check("1", "", "2", "several 12", "all");
        // The cluster's own containers may be spread.
        check("", "", "123", "anywhere", "123");
        check("", "2", "1", "anywhere", "1");
        // Only volumes are left on several nodes, so it is unclear which ones are meant.
        check("", "1", "", "anywhere", "all");
        check("", "12", "", "several 12", "all");
    }
}
