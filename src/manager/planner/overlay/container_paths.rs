//! Tests the paths between the containers of an overlay network.
//!
//! The switches' own probes do not cross the hosts' bridges, where a firewall may drop the traffic of containers. So a helper
//! joins the network namespace of one container on each node, and connects to the others. A refusal shows the path as well
//! as a connection does.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddrV4};

use api_compat::extensions::internal_objects::SWITCH_NAME_PREFIX;
use api_compat::extensions::labels;
use flotilla_model::admin_api::NetworkProblem;
use flotilla_model::{ContainerId, NetworkId, NodeId};
use flotilla_protocol::port_check::{COMMAND, Request, Response, Setup};
use serde_json::{Value, json};

use super::links::phrases;
use super::problem;
use crate::view::{View, overlay};

/// The value of [`labels::SWITCH`] on a helper.
const HELPER: &str = "network-check";
/// The echo port, on which containers rarely listen.
const PORT: u16 = 7;
/// Each container connects to this many others, so that the work grows linearly.
const MAX_TARGETS: usize = 16;

/// The container that stands for its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// Its node.
    pub node: NodeId,
    /// Its ID.
    pub container: ContainerId,
    node_name: String,
    address: Ipv4Addr,
}

/// Returns the running containers of a network.
pub fn members(view: &View<'_>, network: NetworkId) -> Vec<Sample> {
    let all = overlay::running_in(view, network).filter_map(|container| {
        let mut memberships = container.overlay_memberships.iter();
        Some(Sample {
            node: container.host.id,
            container: container.id,
            node_name: container.host.name.to_string(),
            address: memberships.find(|it| it.network == network)?.address?,
        })
    });
    all.collect()
}

/// Chooses one container on each node, or none if they all are on one node.
pub fn samples(members: Vec<Sample>) -> Vec<Sample> {
    let by_node: BTreeMap<_, _> = members.into_iter().map(|it| (it.node, it)).collect();
    match by_node.len() {
        1 => Vec::new(),
        _ => by_node.into_values().collect(),
    }
}

impl Sample {
    /// Returns the create body of its helper. That exits by itself, and no cluster takes it for its own.
    pub fn helper_body(&self, image: &str) -> Value {
        json!({
            "Image": image,
            "Cmd": [COMMAND, json!(Setup::default()).to_string()],
            "Labels": {labels::SWITCH: HELPER},
            "OpenStdin": true,
            "HostConfig": {
                "NetworkMode": format!("container:{}", self.container),
                "AutoRemove": true,
                "CapDrop": ["ALL"],
                "UsernsMode": "host",
                "SecurityOpt": ["no-new-privileges"],
                "LogConfig": {"Type": "none"},
            },
        })
    }

    /// Returns the request for the containers that it has not reached yet.
    pub fn request(&self, all: &[Self], observed: &Response) -> Request {
        Request {
            connect_to: self.missed(all, observed).map(Self::target).collect(),
            ..Request::default()
        }
    }

    fn missed<'a>(&self, all: &'a [Self], observed: &Response) -> impl Iterator<Item = &'a Self> {
        let after = all.iter().position(|it| it == self).map_or(0, |at| at + 1);
        let others = all.iter().cycle().skip(after);
        let targets = others.take(MAX_TARGETS.min(all.len().saturating_sub(1)));
        targets.filter(|it| {
            !observed.connected.contains(&it.target()) && !observed.refused.contains(&it.target())
        })
    }

    const fn target(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, PORT)
    }
}

/// Returns the name of a helper.
pub fn helper_name(random: u64) -> String {
    format!("{SWITCH_NAME_PREFIX}{HELPER}-{random:016x}")
}

/// Returns the problems in the results, which are in the order of `all`. Only the containers in `running` count, since the others have
/// stopped during the test.
pub fn problems(
    all: &[Sample],
    results: &[Result<Response, impl Display>],
    running: &[Sample],
) -> Vec<NetworkProblem> {
    let mut found = Vec::new();
    let mut broken = BTreeSet::new();
    for (from, result) in all
        .iter()
        .zip(results)
        .filter(|(it, _)| running.contains(it))
    {
        match result {
            Ok(observed) => {
                let missed = from.missed(all, observed).filter(|it| running.contains(it));
                broken.extend(missed.map(|to| (&*from.node_name, &*to.node_name)));
            }
            Err(why) => found.push(problem(
                format!(
                    "the containers on {} were not tested: {why}",
                    from.node_name
                ),
                "run the check again",
            )),
        }
    }
    found.extend(phrases(broken, all.len()).into_iter().map(|phrase| {
        problem(
            format!("containers have no connectivity {}", phrase.text),
            "let the hosts' firewalls pass traffic within the network's bridge: see `iptables -vS FORWARD; iptables -vS DOCKER-USER`",
        )
    }));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(number: u8) -> Sample {
        Sample {
            node: NodeId::from_bytes([number; 16]),
            container: ContainerId::from_bytes([number; 32]),
            node_name: format!("n{number}"),
            address: Ipv4Addr::new(10, 99, number, 2),
        }
    }

    #[test]
    fn only_silence_between_running_containers_is_a_problem() {
        let all = [sample(1), sample(2)];
        let refused = Ok(Response {
            refused: all.iter().map(Sample::target).collect(),
            ..Response::default()
        });
        let silent = Ok(Response::default());
        let failed = Err("no image");
        for (results, running, expected) in [
            ([&refused, &refused], 2, ""),
            (
                [&silent, &silent],
                2,
                "containers have no connectivity between n1 and n2",
            ),
            (
                [&refused, &silent],
                2,
                "containers have no connectivity from n2 to n1",
            ),
            (
                [&refused, &failed],
                2,
                "the containers on n2 were not tested: no image",
            ),
            ([&silent, &failed], 1, ""),
        ] {
            let found = problems(&all, &results.map(Clone::clone), &all[..running]);
            let texts: String = found.into_iter().map(|it| it.problem).collect();
            assert_eq!(texts, expected);
        }
    }

    #[test]
    fn each_container_connects_to_a_limited_number_of_others() {
        let all = samples((0..50).map(sample).collect());
        let targets = all[49].request(&all, &Response::default()).connect_to;
        assert_eq!((targets.len(), targets[0]), (MAX_TARGETS, all[0].target()));
        assert!(samples(vec![sample(1), sample(1)]).is_empty());
    }
}
