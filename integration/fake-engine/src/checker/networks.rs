//! Checks the cluster's networks against the history, the placements and the engines.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Contents, Operation, Outcome, PlacementRecord, containers, short};

/// A client's request about a network. Networks and containers are identified by their full IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkAction {
    /// Creates a network.
    Create {
        /// Its name.
        name: String,
    },
    /// Removes a network.
    Remove {
        /// The network's ID.
        network: String,
    },
    /// Disconnects a container, with or without force.
    Disconnect {
        /// The container.
        container: String,
        /// The network's name.
        network: String,
    },
}

/// A network in the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkRecord {
    /// Its ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The node that it is bound to.
    pub node: Option<String>,
}

/// A network on an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineNetwork {
    /// The cluster's ID for a managed network, otherwise the engine's.
    pub id: String,
    /// Its name.
    pub name: String,
    /// True if the cluster created it.
    pub is_managed: bool,
    /// True for an overlay network.
    pub is_overlay: bool,
}

/// Returns the violations of the network invariants.
pub fn check(
    history: &[Operation],
    known: &[NetworkRecord],
    placements: &[PlacementRecord],
    engines: &[Contents],
) -> Vec<String> {
    let mut violations = acknowledged(history, known, engines);
    violations.extend(left_over(known, engines));
    violations.extend(on_two_nodes(engines));
    violations.extend(joined(history, placements, engines));
    violations
}

/// Checks that each network exists until a client removes it, and no longer.
fn acknowledged(
    history: &[Operation],
    known: &[NetworkRecord],
    engines: &[Contents],
) -> Vec<String> {
    let mut violations = Vec::new();
    for create in history {
        let (Action::Network(NetworkAction::Create { name }), Outcome::Done { made: Some(id) }) =
            (&create.action, &create.outcome)
        else {
            continue;
        };
        let is_removal = |operation: &&Operation| matches!(&operation.action, Action::Network(NetworkAction::Remove { network }) if network == id);
        let removals = || history.iter().filter(is_removal);
        let mut having = engines.iter().filter(|engine| {
            let mut networks = engine.networks.iter();
            networks.any(|network| network.id == *id)
        });
        let is_known = known.iter().any(|network| network.id == *id);
        let label = format!("network {name} ({})", short(id));
        if removals().any(Operation::is_done) {
            if is_known {
                violations.push(format!("{label} was removed and is known"));
            } else if let Some(engine) = having.next() {
                violations.push(format!("{label} was removed and is on {}", engine.node));
            }
        } else if !removals().any(Operation::may_take_effect)
            && !is_known
            && having.next().is_none()
        {
            violations.push(format!("{label} was created but is missing"));
        }
    }
    violations
}

/// Checks that engines have only those networks of the cluster that they need.
fn left_over(known: &[NetworkRecord], engines: &[Contents]) -> Vec<String> {
    let mut violations = Vec::new();
    for engine in engines {
        for created in engine.networks.iter().filter(|network| network.is_managed) {
            let record = known.iter().find(|network| network.id == created.id);
            let bound = record.and_then(|record| record.node.as_ref());
            let mut members = engine.containers.iter().filter(|container| {
                let mut joined = container.networks.iter();
                joined.any(|network| network.id == created.id)
            });
            let is_needed = members.any(|container| record.is_some() || container.is_up);
            if bound != Some(&engine.node) && !is_needed {
                violations.push(format!(
                    "network {} is left over on {}",
                    created.name, engine.node
                ));
            }
        }
    }
    violations
}

/// Checks that all containers of a managed non-overlay network are on one node.
fn on_two_nodes(engines: &[Contents]) -> Vec<String> {
    let mut nodes = BTreeMap::<_, BTreeSet<_>>::new();
    for (node, container) in containers(engines) {
        let bound = container.networks.iter();
        for network in bound.filter(|network| network.is_managed && !network.is_overlay) {
            let of = nodes.entry((&network.id, &network.name));
            of.or_default().insert(node.as_str());
        }
    }
    let several = nodes.into_iter().filter(|(_, nodes)| nodes.len() > 1);
    let messages = several.map(|((_, name), nodes)| {
        let nodes: Vec<_> = nodes.into_iter().collect();
        format!("network {name} has containers on {}", nodes.join(" and "))
    });
    messages.collect()
}

/// Checks that each running container is in the networks of its create request and its placement, and in no other
/// managed network.
fn joined(
    history: &[Operation],
    placements: &[PlacementRecord],
    engines: &[Contents],
) -> Vec<String> {
    let mut violations = Vec::new();
    for (_, container) in containers(engines).filter(|(_, container)| container.is_up) {
        let id = &container.id;
        let name = &container.name;
        let placed = placements
            .iter()
            .find(|placed| placed.container.as_ref() == Some(id));
        if let Some(placed) = placed {
            let managed = container
                .networks
                .iter()
                .filter(|network| network.is_managed);
            let seen: BTreeSet<_> = managed.map(|network| &network.id).collect();
            let committed: BTreeSet<_> = placed.networks.iter().collect();
            if seen != committed {
                let short = |ids: &BTreeSet<&String>| {
                    let ids: Vec<_> = ids.iter().map(|id| short(id)).collect();
                    ids.join(" ")
                };
                let committed = short(&committed);
                let seen = short(&seen);
                violations.push(format!(
                    "{name} has the committed networks [{committed}] and is in [{seen}]"
                ));
            }
        }
        let create = history
            .iter()
            .find(|operation| operation.created_id() == Some(id));
        let Some(Action::Create { with, .. }) = create.map(|create| &create.action) else {
            continue;
        };
        for network in &with.networks {
            let is_cut_off = |operation: &Operation| {
                let of = matches!(&operation.action, Action::Network(NetworkAction::Disconnect { container, network: left }) if container == id && left == network);
                of && operation.may_take_effect()
            };
            let is_in = container
                .networks
                .iter()
                .any(|joined| joined.name == *network);
            if !is_in && !history.iter().any(is_cut_off) {
                violations.push(format!("{name} should be in network {network} and is not"));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{CreateOptions, EngineContainer};

    /// `history`: `create front=1`, `remove 1`, `run web front`, `leave web front`; `?` marks a missing response.
    /// `known`: `front=1@n1`, or `@-` if unbound. `engines`: `n1: front=1 web+1 db-1`, with `+` for a running member
    /// and `-` for a stopped one. `placements`: `web+1`.
    fn check_that(history: &str, known: &str, placements: &str, engines: &str, expected: &str) {
        let texts = history.split(", ").filter(|text| !text.is_empty());
        let operations = texts.enumerate().map(|(at, text)| {
            let (text, is_known) = match text.strip_suffix('?') {
                Some(text) => (text, false),
                None => (text, true),
            };
            let words: Vec<_> = text.split(' ').map(str::to_owned).collect();
            let (action, made) = match words[0].as_str() {
                "create" => {
                    let (name, id) = words[1].split_once('=').expect("name=id");
                    let name = name.to_owned();
                    (
                        Action::Network(NetworkAction::Create { name }),
                        Some(id.to_owned()),
                    )
                }
                "remove" => {
                    let network = words[1].clone();
                    (Action::Network(NetworkAction::Remove { network }), None)
                }
                "run" => {
                    let with = CreateOptions {
                        networks: vec![words[2].clone()],
                        ..CreateOptions::default()
                    };
                    let name = Some(words[1].clone());
                    let action = Action::Create {
                        name,
                        auto_remove: false,
                        with,
                    };
                    (action, Some(words[1].clone()))
                }
                _ => {
                    let container = words[1].clone();
                    let network = words[2].clone();
                    (
                        Action::Network(NetworkAction::Disconnect { container, network }),
                        None,
                    )
                }
            };
            Operation {
                begun: 2 * at as u64,
                ended: 2 * at as u64 + 1,
                action,
                outcome: match is_known {
                    true => Outcome::Done { made },
                    false => Outcome::Unknown,
                },
            }
        });
        let parse_network = |text: &str| {
            let (name, id) = text.split_once('=').expect("name=id");
            EngineNetwork {
                id: id.to_owned(),
                name: name.to_owned(),
                is_managed: true,
                is_overlay: false,
            }
        };
        let records = known.split_whitespace().map(|text| {
            let (network, node) = text.split_once('@').expect("@node");
            let EngineNetwork { id, name, .. } = parse_network(network);
            let node = Some(node.to_owned()).filter(|node| node != "-");
            NetworkRecord { id, name, node }
        });
        let records: Vec<_> = records.collect();
        let name_of = |id: &str| {
            let known = records.iter().find(|network| network.id == id);
            known.map_or("gone", |network| &network.name).to_owned()
        };
        let contents = engines
            .split("; ")
            .filter(|text| !text.is_empty())
            .map(|text| {
                let (node, rest) = text.split_once(": ").expect("a node");
                let (networks, members): (Vec<_>, Vec<_>) =
                    rest.split(' ').partition(|text| text.contains('='));
                let members = members.into_iter().map(|text| {
                    let (name, id) = text.split_once(['+', '-']).expect("+ or -");
                    let network = EngineNetwork {
                        id: id.to_owned(),
                        name: name_of(id),
                        is_managed: true,
                        is_overlay: false,
                    };
                    EngineContainer {
                        id: name.to_owned(),
                        name: name.to_owned(),
                        is_up: text.contains('+'),
                        networks: Some(network)
                            .into_iter()
                            .filter(|n| !n.id.is_empty())
                            .collect(),
                        ..EngineContainer::default()
                    }
                });
                Contents {
                    node: node.to_owned(),
                    containers: members.collect(),
                    networks: networks.into_iter().map(parse_network).collect(),
                    ..Contents::default()
                }
            });
        let placed = placements.split_whitespace().map(|text| {
            let (name, id) = text.split_once('+').expect("+");
            PlacementRecord {
                name: name.to_owned(),
                container: Some(name.to_owned()),
                networks: vec![id.to_owned()],
                ..PlacementRecord::default()
            }
        });
        let operations: Vec<_> = operations.collect();
        let contents: Vec<_> = contents.collect();
        let placed: Vec<_> = placed.collect();
        let violations = check(&operations, &records, &placed, &contents).join("; ");
        assert_eq!(violations, expected, "{history} | {known} | {engines}");
    }

    #[test]
    fn network_exists_until_removed() {
        let created = "create front=1";
        check_that(created, "front=1@-", "", "", "");
        check_that(
            created,
            "",
            "",
            "",
            "network front (1) was created but is missing",
        );
        check_that("create front=1, remove 1?", "", "", "", "");
        check_that("create front=1, remove 1", "", "", "", "");
        let removed = "network front (1) was removed and is known";
        check_that("create front=1, remove 1", "front=1@-", "", "", removed);
        check_that(
            "create front=1, remove 1",
            "",
            "",
            "n1: front=1 web+1",
            "network front (1) was removed and is on n1",
        );
    }

    #[test]
    fn network_exists_only_where_needed() {
        let left_over = "network front is left over on n1";
        check_that("", "front=1@n1", "", "n1: front=1 web+1", "");
        check_that("", "front=1@-", "", "n1: front=1 web-1", "");
        check_that("", "front=1@-", "", "n1: front=1", left_over);
        check_that("", "front=1@n2", "", "n1: front=1", left_over);
        check_that("", "", "", "n1: front=1 web-1", left_over);
        check_that(
            "",
            "front=1@n1",
            "",
            "n1: front=1 web+1; n2: db-1",
            "network front has containers on n1 and n2",
        );
    }

    #[test]
    fn container_joins_its_committed_networks() {
        let known = "front=1@n1";
        check_that("run web front", known, "web+1", "n1: front=1 web+1", "");
        check_that("run web front", known, "web+1", "n1: front=1 web-", "");
        check_that(
            "",
            known,
            "web+1",
            "n1: front=1 web+",
            "web has the committed networks [1] and is in []",
        );
        let missing = "web should be in network front and is not";
        check_that("run web front", known, "", "n1: front=1 web+", missing);
        check_that(
            "run web front, leave web front?",
            known,
            "",
            "n1: front=1 web+",
            "",
        );
    }
}
