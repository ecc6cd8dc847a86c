//! Diagnoses an overlay network and suggests a remedy for each problem.
//!
//! | symptom | cause |
//! | --- | --- |
//! | A peer does not reply, and receives no probes | the outbound link is blocked |
//! | A peer does not reply, but receives probes | the return link is blocked; this is reported for the peer |
//! | Only small packets get replies | the path MTU is too small |
//!
//! **Invariant**: each fault is reported once. Links to a failed switch are not reported.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::admin_api::{
    NetworkCheck, NetworkNode, NetworkPath, NetworkProblem, SwitchState,
};
use flotilla_protocol::configuration::Condition;
use flotilla_protocol::tunnel;

use super::links::{Link, phrases};

/// Encapsulation overhead per packet, in bytes.
const OVERHEAD_BYTES: u32 = 50;
/// Maximum number of containers named in a message.
const MAX_NAMES: usize = 5;
/// Maximum number of problems listed per network in `docker info`.
const MAX_WARNINGS: usize = 3;

/// Records that a node is up but its switch could not be queried, which is no fault of the switch.
pub fn mark_unreachable(check: &mut NetworkCheck, node: &str, error: String) {
    if let Some(entry) = check.nodes.iter_mut().find(|one| one.node == node) {
        entry.state = SwitchState::NodeDown;
        entry.message = error;
    }
}

/// Returns all problems of a network.
pub fn problems(check: &NetworkCheck) -> Vec<NetworkProblem> {
    let mut problems: Vec<_> = check.nodes.iter().filter_map(node_problem).collect();
    problems.extend(link_problems(check));
    problems.extend(dns_problem(check));
    problems
}

/// Returns a short list of problems for `docker info`, which reports down nodes separately.
pub fn warnings(check: &NetworkCheck) -> Vec<String> {
    let down = check
        .nodes
        .iter()
        .filter(|one| one.state == SwitchState::NodeDown && one.message.is_empty());
    let down: Vec<_> = down.filter_map(node_problem).collect();
    let problems: Vec<_> = check
        .problems
        .iter()
        .filter(|it| !down.contains(it))
        .collect();
    let name = &check.name;
    let mut warnings: Vec<_> = problems
        .iter()
        .take(MAX_WARNINGS)
        .map(|one| format!("network {name}: {}", one.problem))
        .collect();
    let more = problems.len().saturating_sub(MAX_WARNINGS);
    if more > 0 {
        warnings.push(format!("network {name}: {more} more problems"));
    }
    warnings
}

pub(crate) fn problem(problem: impl Into<String>, to_do: impl Into<String>) -> NetworkProblem {
    NetworkProblem {
        problem: problem.into(),
        to_do: to_do.into(),
    }
}

fn node_problem(one: &NetworkNode) -> Option<NetworkProblem> {
    let NetworkNode {
        node,
        switch,
        message,
        ..
    } = one;
    Some(match one.state {
        SwitchState::Connected => return None,
        SwitchState::NodeDown if !message.is_empty() => problem(
            format!("the switch on {node} cannot be queried: {message}"),
            "fix the connection to that engine, and check again",
        ),
        SwitchState::NodeDown => problem(
            format!("node {node} cannot be reached"),
            "see `flotilla node ls`",
        ),
        SwitchState::Stopped if switch.is_empty() => problem(
            format!("node {node} has no switch"),
            "the cluster creates it; if that takes more than a few seconds, see the manager's log",
        ),
        SwitchState::Stopped => problem(
            format!("the switch on {node} does not run"),
            format!(
                "the cluster starts it; if that takes more than a few seconds, see `docker logs {switch}` on {node}"
            ),
        ),
        SwitchState::Silent => problem(
            format!("the switch on {node} does not respond"),
            format!("`docker rm -f {switch}` on {node}: the cluster recreates it"),
        ),
        SwitchState::NotConnected => problem(
            format!("the switch on {node} is not connected: {message}"),
            "it recovers within 30 seconds once the cause is fixed",
        ),
    })
}

/// Returns the problems of links between working switches.
fn link_problems(check: &NetworkCheck) -> Vec<NetworkProblem> {
    let works = |one: &&NetworkNode| one.state == SwitchState::Connected;
    let working = check.nodes.iter().filter(works);
    let nodes: BTreeMap<&str, &str> = working.map(|one| (&*one.node, &*one.address)).collect();
    let known =
        |path: &&NetworkPath| nodes.contains_key(&*path.from) && nodes.contains_key(&*path.to);
    let paths = check.paths.iter().filter(known);
    let paths: BTreeMap<Link<'_>, &NetworkPath> =
        paths.map(|path| ((&*path.from, &*path.to), path)).collect();
    let all = |is_wanted: &dyn Fn(&Link<'_>, &NetworkPath) -> bool| -> BTreeSet<Link<'_>> {
        let wanted = paths.iter().filter(|(link, path)| is_wanted(link, path));
        wanted.map(|(link, _)| *link).collect()
    };
    let closed = all(&|(from, to), path| {
        let is_heard = paths.get(&(*to, *from)).is_none_or(|back| back.hears);
        path.condition == Condition::Silent && !is_heard
    });
    let small = all(&|_, path| path.condition == Condition::SmallOnly);
    // Both ends see real loss in either direction. If only one does, the other switch was briefly down.
    let lossy = all(&|(from, to), path| {
        let back = paths.get(&(*to, *from));
        let is_seen_there = back.is_some_and(|back| back.condition == Condition::Lossy);
        path.condition == Condition::Lossy && is_seen_there
    });

    let NetworkCheck { port, mtu, .. } = check;
    let closed = phrases(closed, nodes.len()).into_iter().map(|phrase| {
        let to_do = match phrase.one_way {
            Some((from, to)) => {
                let from: Vec<_> = from.iter().map(|name| nodes[name]).collect();
                format!("let {} receive it from {}", to.join(", "), from.join(", "))
            }
            None => "open it between them, in both directions".to_owned(),
        };
        problem(
            format!("no connectivity {}: UDP port {port} is closed", phrase.text),
            match *port == tunnel::PORT {
                true => format!("{to_do}, {}", tunnel::WITHOUT_ENCRYPTION),
                false => to_do,
            },
        )
    });
    let small = phrases(small, nodes.len()).into_iter().map(|phrase| {
        let needed = mtu + OVERHEAD_BYTES;
        problem(
            format!("packets of {mtu} bytes are lost {}", phrase.text),
            format!(
                "the MTU of the host network is below {needed} bytes: recreate this network with `--opt \
                 com.docker.network.driver.mtu=` set to that MTU minus {OVERHEAD_BYTES}"
            ),
        )
    });
    let lossy = phrases(lossy, nodes.len()).into_iter().map(|phrase| {
        problem(
            format!("some packets are lost {}", phrase.text),
            "check the host network: `ping` between the hosts should also show loss",
        )
    });
    closed.chain(small).chain(lossy).collect()
}

/// Reports containers that cannot resolve remote names, if the network has more than one node.
fn dns_problem(check: &NetworkCheck) -> Option<NetworkProblem> {
    let without = &check.without_names;
    let names = without.iter().take(MAX_NAMES).map(|one| &*one.container);
    let names = names.collect::<Vec<_>>().join(", ");
    let more = match without.len().saturating_sub(MAX_NAMES) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!without.is_empty() && check.nodes.len() > 1).then(|| {
        problem(
            format!("names on other hosts do not resolve for {names}{more}: their resolv.conf could not be updated"),
            "the manager's log has the reason; recreate them in this network, for example with `docker compose up --force-recreate`",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::admin_api::MemberWithoutNames;

    /// Builds a check from switch states and faulty links. `a>b silent deaf` is a link from `a` to `b` on which `a`
    /// receives no packets from `b`.
    fn check(nodes: &str, links: &str) -> NetworkCheck {
        let node = |text: &str| {
            let (name, state) = text.split_once('=').unwrap_or((text, "connected"));
            NetworkNode {
                node: name.to_owned(),
                address: format!("address-of-{name}"),
                switch: "flotilla-switch-1".to_owned(),
                state: serde_json::from_value(state.into()).expect("a state"),
                message: match state {
                    "not_connected" => "port in use".to_owned(),
                    _ => String::new(),
                },
            }
        };
        let nodes: Vec<_> = nodes.split(' ').map(node).collect();
        let others: BTreeMap<&str, (&str, bool)> = links
            .split(", ")
            .filter_map(|link| {
                let mut words = link.split(' ');
                let link = words.next().filter(|link| !link.is_empty())?;
                Some((link, (words.next()?, words.next() != Some("deaf"))))
            })
            .collect();
        let mut paths = Vec::new();
        for from in &nodes {
            for to in nodes.iter().filter(|to| to.node != from.node) {
                let link = format!("{}>{}", from.node, to.node);
                let (condition, hears) = others.get(&*link).copied().unwrap_or(("good", true));
                paths.push(NetworkPath {
                    from: from.node.clone(),
                    to: to.node.clone(),
                    condition: serde_json::from_value(condition.into()).expect("a condition"),
                    loss_percent: 0,
                    round_trip_micros: None,
                    hears,
                });
            }
        }
        NetworkCheck {
            id: "1".to_owned(),
            name: "shop".to_owned(),
            port: 4793,
            mtu: 1450,
            nodes,
            paths,
            without_names: Vec::new(),
            problems: Vec::new(),
        }
    }

    fn messages(check: &NetworkCheck) -> Vec<String> {
        let problems = problems(check).into_iter();
        problems
            .map(|one| format!("{} | {}", one.problem, one.to_do))
            .collect()
    }

    #[test]
    fn each_fault_is_reported_once_with_a_remedy() {
        let table = |nodes: &str, links: &str, expected: &[&str]| {
            let messages = messages(&check(nodes, links));
            assert_eq!(messages.len(), expected.len(), "{links}: {messages:#?}");
            for (messages, expected) in messages.iter().zip(expected) {
                assert!(messages.starts_with(expected), "{links}: {messages}");
            }
        };
        table("a b c", "", &[]);
        table(
            "a b c",
            "a>b silent, b>a silent deaf",
            &[
                "no connectivity from a to b: UDP port 4793 is closed | let b receive it from address-of-a",
            ],
        );
        table(
            "a b c",
            "a>b silent deaf, b>a silent deaf",
            &["no connectivity between a and b: UDP port 4793 is closed | open it between them"],
        );
        table(
            "a b c",
            "a>b silent deaf, b>a silent deaf, c>b silent deaf, b>c silent deaf",
            &["no connectivity between b and all other nodes: UDP port 4793 is closed"],
        );
        // The fault is new, so its direction is still unknown.
        table("a b", "a>b silent, b>a silent", &[]);
        table(
            "a b c",
            "a>b small_only",
            &[
                "packets of 1450 bytes are lost from a to b | the MTU of the host network is below 1500 bytes",
            ],
        );
        table(
            "a b",
            "a>b lossy, b>a lossy",
            &["some packets are lost between a and b"],
        );
        // The switch on b has just started again.
        table("a b", "a>b lossy", &[]);
        table(
            "a b=stopped c=silent d=not_connected e=node_down",
            "a>b silent deaf, a>c silent deaf, a>d silent deaf, a>e silent deaf",
            &[
                "the switch on b does not run | the cluster starts it",
                "the switch on c does not respond | `docker rm -f flotilla-switch-1` on c",
                "the switch on d is not connected: port in use",
                "node e cannot be reached | see `flotilla node ls`",
            ],
        );
    }

    #[test]
    fn a_failed_connection_is_not_blamed_on_the_switch() {
        let mut check = check("a b=silent", "");
        mark_unreachable(&mut check, "b", "connection refused".into());
        check.problems = problems(&check);
        assert_eq!(
            warnings(&check),
            ["network shop: the switch on b cannot be queried: connection refused"]
        );
    }

    #[test]
    fn dns_problems_are_reported_together() {
        let mut check = check("a b", "");
        let member = |number| MemberWithoutNames {
            container: format!("c{number}"),
            node: "a".to_owned(),
        };
        check.without_names = (1..=7).map(member).collect();
        let messages = messages(&check);
        let expected = "names on other hosts do not resolve for c1, c2, c3, c4, c5 and 2 more: their resolv.conf could not";
        assert!(messages[0].starts_with(expected), "{messages:?}");
        assert_eq!(messages.len(), 1);
    }

    #[test]
    fn warnings_are_limited_and_omit_down_nodes() {
        let warnings = |check: &NetworkCheck| {
            warnings(&NetworkCheck {
                problems: problems(check),
                ..check.clone()
            })
        };
        let messages = warnings(&check("a b=node_down c=stopped", ""));
        assert_eq!(messages, ["network shop: the switch on c does not run"]);
        let messages = warnings(&check("a=silent b=silent c=silent d=silent e=silent", ""));
        assert_eq!(messages.len(), 4);
        assert_eq!(messages[3], "network shop: 2 more problems");
    }
}
