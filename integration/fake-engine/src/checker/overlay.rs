//! Checks that overlay addresses are unique and that the switches' configurations match the running containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::{Contents, short};

/// A running container in a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The cluster's ID of the network.
    pub network: String,
    /// The container's name.
    pub name: String,
    /// The container's address in the network.
    pub address: Ipv4Addr,
}

/// The switch of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Switch {
    /// The cluster's ID of the network.
    pub network: String,
    /// True while it runs.
    pub is_up: bool,
    /// The names and addresses of the configured members.
    pub known: BTreeSet<(String, Ipv4Addr)>,
    /// The addresses of the containers that it resolves names for.
    pub clients: BTreeSet<Ipv4Addr>,
    /// The nodes that it sends to.
    pub peers: BTreeSet<String>,
}

/// The containers of one network, by their addresses.
type Members<'a> = BTreeMap<Ipv4Addr, Vec<&'a str>>;

/// Reports addresses that are assigned to several containers of a network, on any nodes. Valid at any time.
pub fn duplicate_addresses(engines: &[Contents]) -> Vec<String> {
    let mut violations = Vec::new();
    for (network, members) in by_network(engines) {
        let several = members.iter().filter(|(_, holders)| holders.len() > 1);
        violations.extend(several.map(|(address, holders)| {
            let holders = holders.join(" and ");
            let network = short(network);
            format!("{holders} have address {address} of network {network}")
        }));
    }
    violations
}

/// Returns the overlay violations of a settled cluster.
pub fn check(engines: &[Contents]) -> Vec<String> {
    let mut violations = left_over(engines);
    for (network, members) in by_network(engines) {
        let names = members.iter().flat_map(|(address, holders)| {
            let holders = holders.iter();
            holders.map(|name| ((*name).to_owned(), *address))
        });
        let names = names.collect();
        let messages = engines.iter().filter_map(|engine| {
            let reason = connectivity_problem(engine, engines, network, &names)?;
            let network = short(network);
            let node = &engine.node;
            Some(format!("network {network} on {node}: {reason}"))
        });
        violations.extend(messages);
    }
    violations
}

fn by_network(engines: &[Contents]) -> BTreeMap<&str, Members<'_>> {
    let mut all = BTreeMap::<&str, Members<'_>>::new();
    for member in engines.iter().flat_map(|engine| &engine.members) {
        let network = all.entry(&member.network).or_default();
        let holders = network.entry(member.address).or_default();
        holders.push(&member.name);
    }
    all
}

/// Returns the reason why a node's containers cannot reach all other members of a network, if any.
fn connectivity_problem(
    engine: &Contents,
    others: &[Contents],
    network: &str,
    names: &BTreeSet<(String, Ipv4Addr)>,
) -> Option<String> {
    if !has_members(engine, network) {
        return None;
    }
    let mut switches = engine.switches.iter();
    let switch = switches.find(|switch| switch.network == network);
    let Some(switch) = switch.filter(|switch| switch.is_up) else {
        return Some("no switch runs".to_owned());
    };
    if switch.known != *names {
        let known = &switch.known;
        return Some(format!("its switch knows {known:?}, not {names:?}"));
    }
    let mut here = engine.members.iter().filter(|it| it.network == network);
    if let Some(member) = here.find(|member| !switch.clients.contains(&member.address)) {
        return Some(format!("its switch does not resolve for {}", member.name));
    }
    let mut others = others.iter().filter(|other| other.node != engine.node);
    let is_cut_off =
        |other: &&Contents| has_members(other, network) && !switch.peers.contains(&other.node);
    let cut_off = others.find(is_cut_off)?;
    Some(format!("its switch sends nothing to {}", cut_off.node))
}

fn has_members(engine: &Contents, network: &str) -> bool {
    let mut members = engine.members.iter();
    members.any(|member| member.network == network)
}

/// Reports switches without a network, and switch images on engines without a switch.
fn left_over(engines: &[Contents]) -> Vec<String> {
    let mut violations = Vec::new();
    for engine in engines {
        let is_needed = |switch: &&Switch| {
            let mut networks = engine.networks.iter();
            networks.any(|network| network.id == switch.network)
        };
        let left = engine.switches.iter().filter(|switch| !is_needed(switch));
        violations.extend(left.map(|switch| {
            let network = short(&switch.network);
            format!(
                "the switch of network {network} is left over on {}",
                engine.node
            )
        }));
        if engine.has_switch_image && engine.switches.is_empty() {
            let node = &engine.node;
            violations.push(format!("the switch image is left over on {node}"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::networks;

    /// `engines`: `n1: web=2 sees web=2,db=3 on n2`. Without `sees` there is no switch.
    fn check_that(engines: &str, expected: &str) {
        let read = |text: &str| {
            let (name, number) = text.split_once('=').expect("name=number");
            let number = number.parse().expect("a number");
            (name.to_owned(), Ipv4Addr::new(10, 0, 0, number))
        };
        let network = || "1".to_owned();
        let contents = engines.split("; ").map(|text| {
            let (node, rest) = text.split_once(": ").expect("a node");
            let (members, known) = match rest.split_once(" sees ") {
                Some((members, known)) => (members, Some(known)),
                None => (rest, None),
            };
            let members = members.split(' ').filter(|text| *text != "-").map(read);
            let switch = known.map(|known| {
                let (known, peers) = known.split_once(" on ").unwrap_or((known, ""));
                Switch {
                    network: network(),
                    is_up: true,
                    known: known.split(',').map(read).collect(),
                    clients: known.split(',').map(|text| read(text).1).collect(),
                    peers: peers.split(',').map(str::to_owned).collect(),
                }
            });
            let overlay = networks::EngineNetwork {
                id: network(),
                name: "ov".to_owned(),
                is_managed: true,
                is_overlay: true,
            };
            let members: Vec<_> = members
                .map(|(name, address)| Member {
                    network: network(),
                    name,
                    address,
                })
                .collect();
            Contents {
                node: node.to_owned(),
                networks: members.first().map(|_| overlay).into_iter().collect(),
                members,
                switches: switch.into_iter().collect(),
                ..Contents::default()
            }
        });
        let contents: Vec<_> = contents.collect();
        let violations = [duplicate_addresses(&contents), check(&contents)].concat();
        assert_eq!(violations.join("; "), expected, "{engines}");
    }

    #[test]
    fn switches_match_members_and_addresses_are_unique() {
        let good = "n1: web=2 sees web=2,db=3 on n2; n2: db=3 sees web=2,db=3 on n1";
        check_that(good, "");
        check_that(
            "n1: web=2 sees web=2,db=3 on n2; n2: db=3 sees web=2,db=3",
            "network 1 on n2: its switch sends nothing to n1",
        );
        check_that(
            "n1: web=2 sees web=2,db=2 on n2; n2: db=2 sees web=2,db=2 on n1",
            "web and db have address 10.0.0.2 of network 1",
        );
        check_that("n1: web=2", "network 1 on n1: no switch runs");
        check_that(
            "n1: web=2 sees db=3",
            r#"network 1 on n1: its switch knows {("db", 10.0.0.3)}, not {("web", 10.0.0.2)}"#,
        );
        check_that(
            "n1: - sees web=2",
            "the switch of network 1 is left over on n1",
        );
    }
}
