//! Plans the socket agent of each node that has a container with a scoped socket.

use std::collections::BTreeMap;

use flotilla_model::NodeId;
use flotilla_protocol::sockets;
use flotilla_state::Cluster;

use super::{AgentPlan, Configuration};

/// Returns the plan.
pub fn plan(cluster: &Cluster) -> AgentPlan {
    let mut nodes = BTreeMap::<_, sockets::Configuration>::new();
    for (node, scope) in cluster.scoped_sockets() {
        nodes.entry(*node).or_default().scopes.insert(scope.name());
    }
    nodes
        .into_iter()
        .map(|(node, own)| (node, Configuration::Sockets(own)))
        .collect()
}

/// Returns true if a node needs a socket that its planned configuration lacks. Applying it could close that socket.
pub fn is_outdated(cluster: &Cluster, node: NodeId, planned: Option<&Configuration>) -> bool {
    cluster.scoped_sockets_on(node).any(|scope| {
        !matches!(planned, Some(Configuration::Sockets(planned)) if planned.scopes.contains(&scope.name()))
    })
}
