//! Text output of `flotilla rebalance`.

use flotilla_model::admin_api::{Rebalance, Usage};

use crate::node_table::aligned;

/// Maximum number of unmovable containers to list.
const MAX_LISTED: usize = 10;

/// Formats a dry run.
pub(super) fn plan(planned: &Rebalance) -> String {
    if planned.moves.is_empty() {
        return not_now(planned) + &finished(planned);
    }
    let mut text = not_now(planned);
    if let Some(why) = &planned.why {
        text.push_str(&format!("{}:\n", capitalize(why)));
    }
    text.push_str(&moves(planned));
    let mut rows = vec![["NODE", "RESERVED", "CONTAINERS"].map(str::to_owned)];
    let percent = |usage: &Usage| format!("{}%", (usage.reserved_per_mille + 5) / 10);
    rows.extend(planned.nodes.iter().map(|node| {
        let before = &node.before;
        let after = &node.after;
        [
            node.node.clone(),
            format!("{} -> {}", percent(before), percent(after)),
            format!("{} -> {}", before.running, after.running),
        ]
    }));
    text.push('\n');
    text.push_str(&aligned(&rows, &[0, 1, 2]));
    text
}

/// Formats one line per move.
pub(super) fn moves(planned: &Rebalance) -> String {
    let moves = planned.moves.iter().map(|one| {
        let containers = one.containers.join(", ");
        format!("{containers}: {} -> {}\n", one.from, one.to)
    });
    moves.collect()
}

/// Explains why there are no further moves.
pub(super) fn finished(planned: &Rebalance) -> String {
    let Some(left) = &planned.left else {
        return format!("Nothing to move: {}\n", planned.goal);
    };
    let mut text = format!("{}, and no move would help\n", capitalize(left));
    let reasons = planned.stay.iter().take(MAX_LISTED);
    text.extend(reasons.map(|one| format!("  {} stays: {}\n", one.container, one.why)));
    if planned.stay.len() > MAX_LISTED {
        text.push_str(&format!("  and {} more\n", planned.stay.len() - MAX_LISTED));
    }
    text
}

fn not_now(planned: &Rebalance) -> String {
    let why = planned.not_now.as_ref();
    why.map_or_else(String::new, |why| {
        format!("Rebalancing is blocked: {why}\n")
    })
}

fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::admin_api::{Balance, GroupMove, Stranded};

    #[test]
    fn a_plan_has_the_moves_and_the_numbers() {
        let usage = |reserved_per_mille, running| Usage {
            reserved_per_mille,
            running,
        };
        let planned = Rebalance {
            why: Some("node host1 is reserved or used to 80 %, the average is 40 %".to_owned()),
            moves: vec![GroupMove {
                containers: vec!["web".to_owned(), "cache".to_owned()],
                from: "host1".to_owned(),
                to: "host2".to_owned(),
            }],
            nodes: vec![Balance {
                node: "host1".to_owned(),
                before: usage(800, 4),
                after: usage(404, 2),
            }],
            ..Rebalance::default()
        };
        assert_eq!(
            plan(&planned),
            "Node host1 is reserved or used to 80 %, the average is 40 %:\n\
             web, cache: host1 -> host2\n\n\
             NODE    RESERVED     CONTAINERS\n\
             host1   80% -> 40%   4 -> 2\n"
        );
    }

    #[test]
    fn unmovable_containers_are_listed_with_reasons() {
        let planned = Rebalance {
            goal: "all is even".to_owned(),
            ..Rebalance::default()
        };
        assert_eq!(plan(&planned), "Nothing to move: all is even\n");
        let planned = Rebalance {
            left: Some("node host1 is full".to_owned()),
            stay: vec![Stranded {
                container: "db".to_owned(),
                why: "it has volumes".to_owned(),
                is_job: false,
            }],
            ..planned
        };
        assert_eq!(
            plan(&planned),
            "Node host1 is full, and no move would help\n  db stays: it has volumes\n"
        );
    }
}
