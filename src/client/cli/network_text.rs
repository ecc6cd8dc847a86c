//! Text output of `flotilla network check`.

use flotilla_model::admin_api::{NetworkCheck, NetworkNode, NetworkPath, SwitchState};
use flotilla_protocol::configuration::Condition;

use crate::node_table::aligned;

/// Maximum number of nodes in the matrix. Larger networks list only their unhealthy links.
const COLUMNS: usize = 10;

/// Formats all checks.
pub(super) fn text(checks: &[NetworkCheck]) -> String {
    if checks.is_empty() {
        return "No overlay networks\n".to_owned();
    }
    let texts: Vec<_> = checks.iter().map(one).collect();
    texts.join("\n")
}

fn one(check: &NetworkCheck) -> String {
    let NetworkCheck {
        name, port, mtu, ..
    } = check;
    let mut text = format!("{name}: UDP port {port}, packets of up to {mtu} bytes\n");
    match check.nodes.len() {
        0 => text.push_str("No containers\n"),
        1..=COLUMNS => text.push_str(&table(check)),
        _ => text.push_str(&list(check)),
    }
    if check.problems.is_empty() {
        text.push_str("No problems found\n");
    }
    let problems = check.problems.iter();
    text.extend(problems.map(|one| format!("- {}; {}\n", one.problem, one.to_do)));
    text
}

/// Formats a matrix with a row and a column per node.
fn table(check: &NetworkCheck) -> String {
    let names = check.nodes.iter().map(|one| one.node.clone());
    let header = std::iter::once("FROM \\ TO".to_owned()).chain(names);
    let mut rows: Vec<Vec<String>> = vec![header.chain(["SWITCH".to_owned()]).collect()];
    for from in &check.nodes {
        let cells = check.nodes.iter().map(|to| {
            let mut paths = check.paths.iter();
            let path = paths.find(|path| path.from == from.node && path.to == to.node);
            path.map_or_else(|| "-".to_owned(), cell)
        });
        let name = std::iter::once(from.node.clone());
        rows.push(name.chain(cells).chain([switch(from)]).collect());
    }
    let columns: Vec<_> = (0..check.nodes.len() + 2).collect();
    aligned(&rows, &columns)
}

/// Formats a summary and a row per unhealthy link.
fn list(check: &NetworkCheck) -> String {
    let is_good = |path: &&NetworkPath| path.condition == Condition::Good;
    let (good, others): (Vec<_>, Vec<_>) = check.paths.iter().partition(is_good);
    let slowest = good.iter().filter_map(|path| path.round_trip_micros).max();
    let slowest = slowest.map_or_else(String::new, |micros| {
        format!(", the slowest with {} round trip", time(micros))
    });
    let count = good.len();
    let mut text = format!(
        "{} nodes, {count} healthy links{slowest}\n",
        check.nodes.len()
    );
    let mut rows = vec![["FROM", "TO", "LOSS, ROUND TRIP"].map(str::to_owned)];
    rows.extend(
        others
            .iter()
            .map(|path| [path.from.clone(), path.to.clone(), cell(path)]),
    );
    if !others.is_empty() {
        text.push_str(&aligned(&rows, &[0, 1, 2]));
    }
    text
}

fn cell(path: &NetworkPath) -> String {
    let loss = match path.condition {
        Condition::Unknown => return "?".to_owned(),
        // The link is down now, so its earlier loss rate is irrelevant.
        Condition::Silent => return "100%".to_owned(),
        Condition::Good | Condition::Lossy | Condition::SmallOnly => path.loss_percent,
    };
    let time = path.round_trip_micros.map(time).unwrap_or_default();
    format!("{loss}% {time}").trim_end().to_owned()
}

fn time(micros: u64) -> String {
    match micros {
        0..10_000 => format!("{}.{}ms", micros / 1000, micros % 1000 / 100),
        _ => format!("{}ms", micros / 1000),
    }
}

fn switch(node: &NetworkNode) -> String {
    let state = match node.state {
        SwitchState::Connected => "connected",
        SwitchState::NotConnected => "not connected",
        SwitchState::Silent => "does not respond",
        SwitchState::Stopped => "does not run",
        SwitchState::NodeDown => "node unreachable",
    };
    format!("{} {state}", node.switch).trim_start().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::admin_api::NetworkProblem;

    fn check(nodes: usize) -> NetworkCheck {
        let node = |number: usize| NetworkNode {
            node: format!("host{number}"),
            address: String::new(),
            switch: "flotilla-switch-1".to_owned(),
            state: SwitchState::Connected,
            message: String::new(),
        };
        let all = (1..=nodes).flat_map(|from| (1..=nodes).map(move |to| (from, to)));
        let paths = all.filter(|(from, to)| from != to).map(|(from, to)| {
            let is_silent = (from, to) == (2, 1);
            NetworkPath {
                from: format!("host{from}"),
                to: format!("host{to}"),
                condition: match is_silent {
                    true => Condition::Silent,
                    false => Condition::Good,
                },
                loss_percent: 0,
                round_trip_micros: Some(230),
                hears: true,
            }
        });
        NetworkCheck {
            id: "1".to_owned(),
            name: "shop".to_owned(),
            port: 4793,
            mtu: 1450,
            nodes: (1..=nodes).map(node).collect(),
            paths: paths.collect(),
            without_names: Vec::new(),
            problems: Vec::new(),
        }
    }

    #[test]
    fn a_small_network_is_a_table_of_nodes_by_nodes() {
        let mut check = check(2);
        check.problems.push(NetworkProblem {
            problem: "no connectivity from host2 to host1: UDP port 4793 is closed".to_owned(),
            to_do: "open it".to_owned(),
        });
        assert_eq!(
            text(&[check]),
            "shop: UDP port 4793, packets of up to 1450 bytes\n\
             FROM \\ TO   host1   host2      SWITCH\n\
             host1       -       0% 0.2ms   flotilla-switch-1 connected\n\
             host2       100%    -          flotilla-switch-1 connected\n\
             - no connectivity from host2 to host1: UDP port 4793 is closed; open it\n"
        );
        assert_eq!(text(&[]), "No overlay networks\n");
    }

    #[test]
    fn large_network_lists_only_unhealthy_links() {
        assert_eq!(
            text(&[check(50)]),
            "shop: UDP port 4793, packets of up to 1450 bytes\n\
             50 nodes, 2449 healthy links, the slowest with 0.2ms round trip\n\
             FROM    TO      LOSS, ROUND TRIP\n\
             host2   host1   100%\n\
             No problems found\n"
        );
    }
}
