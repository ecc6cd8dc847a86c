//! Finds the node of a Compose project that was created on an engine before it joined the cluster.
//!
//! Compose finds the parts of a project by its name. A project that exists on one host continues there. If several
//! hosts have projects of the same name, they are different ones, and a command must say which it means.
//!
//! **Invariant**: the cluster's own containers never make a project ambiguous, however they are spread.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::create::Create;
use api_compat::labels::GROUP;
use flotilla_model::inventory::Node;
use flotilla_model::{NodeId, Realm};

use super::View;

/// The place of a project.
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
    /// The project's node, if it has exactly one.
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Self::Node(node) => Some(*node),
            Self::Anywhere | Self::Several(_) => None,
        }
    }
}

/// The nodes that have parts of a project.
#[derive(Debug, Default)]
struct Traces {
    /// Nodes with unmanaged containers.
    containers: BTreeSet<NodeId>,
    /// Nodes with unmanaged volumes or networks.
    remains: BTreeSet<NodeId>,
    /// Nodes with anything that belongs to the cluster.
    cluster: BTreeSet<NodeId>,
}

/// The nodes whose unmanaged volumes and networks belong to the project, or `None` for all nodes. Projects on other
/// hosts may have had the same name.
fn meant(traces: &Traces) -> Option<BTreeSet<NodeId>> {
    match home(traces) {
        ProjectHome::Node(node) => Some(BTreeSet::from([node])),
        ProjectHome::Anywhere if !traces.cluster.is_empty() => Some(traces.cluster.clone()),
        ProjectHome::Anywhere | ProjectHome::Several(_) => None,
    }
}

/// Decides the place of a project. If a host has only volumes and networks while another has containers, the first is
/// an old remainder. It does not make the project ambiguous.
fn home(traces: &Traces) -> ProjectHome {
    let Traces {
        containers,
        remains,
        cluster,
    } = traces;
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
    /// The place of the Compose project with this name.
    pub fn project_home(&self, project: &str) -> ProjectHome {
        home(&self.traces(project))
    }

    /// The nodes whose unmanaged volumes and networks belong to the project, or `None` for all nodes.
    pub fn project_nodes(&self, project: &str) -> Option<BTreeSet<NodeId>> {
        meant(&self.traces(project))
    }

    fn traces(&self, project: &str) -> Traces {
        let mut traces = Traces::default();
        for container in self.inventory.labelled(GROUP, Some(project)) {
            let nodes = match container.request {
                Some(_) => &mut traces.cluster,
                None => &mut traces.containers,
            };
            nodes.insert(container.host.id);
        }
        let networks = self.cluster.networks_of_group(project);
        let bound = networks.filter_map(|network| network.node());
        traces.cluster.extend(bound);
        for node in self.inventory.nodes() {
            let id = node.info.id;
            if node.networks.has_group(project) {
                traces.remains.insert(id);
            }
            let volumes = node.volumes.of_group(project);
            for volume in volumes.filter(|name| !self.cluster.is_superseded_volume(id, name)) {
                let record = self.cluster.volume(Realm::DEFAULT, volume);
                let is_recorded =
                    record.is_some_and(|record| record.residence.nodes().any(|at| at == id));
                let nodes = match is_recorded {
                    true => &mut traces.cluster,
                    false => &mut traces.remains,
                };
                nodes.insert(id);
            }
        }
        traces
    }

    /// Chooses among nodes that all have a volume of this name: returns the one that the volume's project is on.
    pub fn with_its_project<'n>(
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

/// The Compose project of a create.
pub fn project_of<'a>(wanted: &'a Create<'_>) -> Option<&'a str> {
    let mut labels = wanted.labels.iter();
    let project = labels.find(|(key, _)| key == GROUP);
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
        let told = |nodes: BTreeSet<NodeId>| -> String {
            let nodes = nodes.iter();
            nodes.map(|node| char::from(node.as_bytes()[0])).collect()
        };
        let traces = Traces {
            containers: nodes(containers),
            remains: nodes(remains),
            cluster: nodes(cluster),
        };
        let found = match home(&traces) {
            ProjectHome::Anywhere => "anywhere".to_owned(),
            ProjectHome::Node(node) => format!("on {}", told(BTreeSet::from([node]))),
            ProjectHome::Several(nodes) => format!("several {}", told(nodes)),
        };
        let found = (found, meant(&traces).map_or("all".to_owned(), told));
        assert_eq!(found, (expected.to_owned(), its.to_owned()), "{traces:?}");
    }

    #[test]
    fn a_project_is_where_engines_had_it() {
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
