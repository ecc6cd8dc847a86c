//! Decides which engines a starting manager contacts: the nodes of the state, and new engines from the configuration.
//!
//! The state wins. `--engine` adds missing engines, with the name and address given there. It does not change
//! existing nodes, except for the paths of their TLS files, and it does not bring back engines that an operator
//! removed.
//!
//! **Invariant**: the manager reports every setting that has no effect, with advice on what would work.

use flotilla_model::{Endpoint, Node, NodeId};
use flotilla_state::Cluster;

use crate::requests::nodes::admission::DesiredNode;

/// An engine to contact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// The engine's node, or `None` if it has not joined.
    pub node: Option<NodeId>,
    /// The engine's endpoint, name and address.
    pub member: DesiredNode,
}

/// Combines the nodes of the state with the engines of the configuration. The second value has one sentence for each
/// setting without effect.
pub fn contacts(cluster: &Cluster, given: Vec<DesiredNode>) -> (Vec<Contact>, Vec<String>) {
    let mut contacts = Vec::new();
    let mut notices = Vec::new();
    let mut nodes: Vec<_> = cluster.nodes().collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    for node in nodes {
        match node.endpoint.parse::<Endpoint>() {
            Ok(endpoint) => contacts.push(Contact {
                node: Some(node.id),
                member: DesiredNode {
                    endpoint,
                    name: Some(node.name.clone()),
                    address: node.address.clone(),
                    assumed: false,
                },
            }),
            Err(error) => notices.push(format!("node {} cannot be reached: {error}", node.name)),
        }
    }
    for member in given {
        let endpoint = member.endpoint.to_string();
        let existing = contacts
            .iter_mut()
            .find(|contact| contact.member.endpoint.shown() == member.endpoint.shown());
        if let Some(existing) = existing
            && let Some(node) = existing.node.and_then(|id| cluster.node(id))
        {
            notices.extend(without_effect(node, &member));
            // The paths of TLS files belong to this manager and not to the replicated state.
            if matches!(member.endpoint, Endpoint::Tcp { tls: Some(_), .. }) {
                existing.member.endpoint = member.endpoint;
            }
        } else if let Some(node) = cluster
            .retired(&endpoint)
            .and_then(|it| cluster.node(it.moved?))
        {
            notices.extend((!member.assumed).then(|| {
                format!(
                    "engine {endpoint} is ignored: node {} is at {} now. Change the settings, or take the engine out of them",
                    node.name, node.endpoint
                )
            }));
        } else if let Some(retired) = cluster.retired(&endpoint) {
            let name = retired.name.as_ref();
            let named = name.map_or_else(
                || "before it had joined".to_owned(),
                |name| format!("as node {name}"),
            );
            // Without `--engine`, the local engine is only a default, so it needs no notice.
            notices.extend((!member.assumed).then(|| {
                format!(
                    "engine {endpoint} stays out: it was removed {named}. `flotilla node add {endpoint}` brings it back; \
                     else take it out of the settings"
                )
            }));
        } else {
            contacts.push(Contact { node: None, member });
        }
    }
    (contacts, notices)
}

fn without_effect(node: &Node, member: &DesiredNode) -> Option<String> {
    let name = member.name.as_ref().filter(|name| **name != node.name);
    let address = member
        .address
        .as_ref()
        .filter(|address| node.address.as_ref() != Some(address));
    match (name, address) {
        (Some(name), _) => Some(format!(
            "engine {} stays node {}, though the settings call it {name}: to rename it, `flotilla node rm` it and add it again",
            member.endpoint.shown(),
            node.name
        )),
        (None, Some(address)) => Some(format!(
            "node {} keeps the address {}, though the settings have {address}: `flotilla node update {} --address {address}` \
             changes it",
            node.name,
            node.address.as_deref().unwrap_or("(none)"),
            node.name
        )),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jiff::Timestamp;

    use super::*;
    use flotilla_model::Policy;
    use flotilla_model::{Caller, ClusterId, RequestId};
    use flotilla_state::{Command, Envelope, Settings};

    fn cluster(commands: impl IntoIterator<Item = Command>) -> Cluster {
        let mut cluster = Cluster::new();
        let found = Command::InitCluster {
            cluster: ClusterId::from_bytes([1; 16]),
            settings: Settings {
                name: "test".to_owned(),
                policy: Policy::default(),
            },
        };
        for command in std::iter::once(found).chain(commands) {
            let request = RequestId::from_bytes([2; 16]);
            let envelope = Envelope::new(request, Caller::local(), Timestamp::UNIX_EPOCH, command);
            cluster.apply(envelope).expect("is applied");
        }
        cluster
    }

    fn add(number: u8, name: &str) -> Command {
        Command::AddNode {
            node: NodeId::from_bytes([number; 16]),
            name: name.parse().expect("a name"),
            endpoint: format!("tcp://10.0.0.{number}:2375"),
            address: Some(format!("10.0.0.{number}")),
            labels: BTreeMap::new(),
        }
    }

    fn given(text: &str, address: Option<&str>) -> DesiredNode {
        let (name, endpoint) = match text.split_once('=') {
            Some((name, endpoint)) => (Some(name.parse().expect("a name")), endpoint),
            None => (None, text),
        };
        DesiredNode {
            endpoint: endpoint.parse().expect("an endpoint"),
            name,
            address: address.map(str::to_owned),
            assumed: false,
        }
    }

    fn check(cluster: &Cluster, given: Vec<DesiredNode>, expected: &[&str], notices: &[&str]) {
        let (contacts, reported) = contacts(cluster, given);
        let shown: Vec<_> = contacts
            .iter()
            .map(|contact| {
                let name = contact.member.name.as_ref();
                let name = name.map_or("?", |name| name.as_str());
                let known = if contact.node.is_some() { "" } else { " new" };
                format!("{name} {}{known}", contact.member.endpoint)
            })
            .collect();
        assert_eq!(shown, expected);
        assert_eq!(reported.len(), notices.len(), "{reported:?}");
        for (reported, part) in reported.iter().zip(notices) {
            assert!(reported.contains(part), "{reported}");
        }
    }

    #[test]
    fn settings_add_what_is_missing_and_change_nothing_else() {
        let cluster = cluster([add(2, "beta"), add(1, "alpha")]);
        let known = ["alpha tcp://10.0.0.1:2375", "beta tcp://10.0.0.2:2375"];
        check(&cluster, vec![], &known, &[]);
        check(
            &cluster,
            vec![given("tcp://10.0.0.1:2375", None)],
            &known,
            &[],
        );
        check(
            &cluster,
            vec![given("other=tcp://10.0.0.1:2375", None)],
            &known,
            &["stays node alpha, though the settings call it other"],
        );
        check(
            &cluster,
            vec![given("tcp://10.0.0.1:2375", Some("192.0.2.1"))],
            &known,
            &["node alpha keeps the address 10.0.0.1"],
        );
        let more = [known[0], known[1], "gamma tcp://10.0.0.3:2375 new"];
        check(
            &cluster,
            vec![given("gamma=tcp://10.0.0.3:2375", None)],
            &more,
            &[],
        );
    }

    #[test]
    fn settings_override_tls_paths() {
        let mut by_tls = add(1, "alpha");
        if let Command::AddNode { endpoint, .. } = &mut by_tls {
            endpoint.push_str("?tls=/old");
        }
        let moved = given("alpha=tcp://10.0.0.1:2375?tls=/new", None);
        let silent = given("alpha=tcp://10.0.0.1:2375", None);
        let old = "alpha tcp://10.0.0.1:2375?tls=/old";
        let new = "alpha tcp://10.0.0.1:2375?tls=/new";
        let cluster_of = |command| cluster([command]);
        check(&cluster_of(by_tls.clone()), vec![], &[old], &[]);
        check(&cluster_of(by_tls.clone()), vec![silent], &[old], &[]);
        check(&cluster_of(by_tls), vec![moved.clone()], &[new], &[]);
        check(&cluster_of(add(1, "alpha")), vec![moved], &[new], &[]);
    }

    #[test]
    fn the_former_endpoint_of_a_node_is_ignored() {
        let move_to = |number: u8| Command::SetNodeEndpoint {
            node: NodeId::from_bytes([1; 16]),
            endpoint: format!("tcp://10.0.0.{number}:2375"),
            address: None,
        };
        let level = flotilla_state::FEATURE_LEVEL;
        let moved = [
            Command::RaiseFeatureLevel { level },
            add(1, "alpha"),
            move_to(7),
        ];
        let given = || vec![given("alpha=tcp://10.0.0.1:2375", None)];
        check(
            &cluster(moved.clone()),
            given(),
            &["alpha tcp://10.0.0.7:2375"],
            &["node alpha is at tcp://10.0.0.7:2375 now"],
        );
        let back = cluster(moved.into_iter().chain([move_to(1), move_to(1)]));
        check(&back, given(), &["alpha tcp://10.0.0.1:2375"], &[]);
        assert!(flotilla_state::audit(&back).is_empty());
    }

    #[test]
    fn removed_engine_is_excluded_until_added_again() {
        let remove = Command::RemoveNode {
            node: NodeId::from_bytes([1; 16]),
            force: false,
        };
        let given = || vec![given("alpha=tcp://10.0.0.1:2375", None)];
        let removed = cluster([add(1, "alpha"), remove.clone()]);
        check(
            &removed,
            given(),
            &[],
            &["`flotilla node add tcp://10.0.0.1:2375` brings it back"],
        );
        let again = Command::AddNode {
            node: NodeId::from_bytes([9; 16]),
            name: "alpha".parse().expect("a name"),
            endpoint: "tcp://10.0.0.1:2375".to_owned(),
            address: None,
            labels: BTreeMap::new(),
        };
        let added = cluster([add(1, "alpha"), remove, again]);
        check(&added, given(), &["alpha tcp://10.0.0.1:2375"], &[]);
        let retire = Command::RetireEngine {
            endpoint: "tcp://10.0.0.1:2375".to_owned(),
        };
        check(
            &cluster([retire]),
            given(),
            &[],
            &["it was removed before it had joined"],
        );
    }
}
