//! Text output of `flotilla plan`.

use std::collections::BTreeMap;

use flotilla_model::admin_api::{Loss, Plan, VolumeStatus};

use crate::decision_text;

/// Formats a plan. `count` is the requested number of containers.
pub(super) fn text(plan: &Plan, count: u32) -> String {
    let mut text = String::new();
    let mut line = |words: String| {
        text.push_str(&words);
        text.push('\n');
    };
    if let Some(decision) = &plan.decision {
        let mut by_node: BTreeMap<&str, usize> = BTreeMap::new();
        for node in &plan.placed {
            *by_node.entry(node).or_default() += 1;
        }
        let by_node: Vec<_> = by_node
            .iter()
            .map(|(node, count)| format!("{node} {count}"))
            .collect();
        let nodes = if by_node.is_empty() {
            String::new()
        } else {
            format!(": {}", by_node.join(", "))
        };
        line(format!("{} of {count} would fit{nodes}", plan.placed.len()));
        line(match &decision.refusal {
            Some(refusal) => format!("The next one would not: {refusal}"),
            None => format!(
                "The last one:\n{}",
                decision_text::text(decision).trim_end()
            ),
        });
        if let Some(warning) = &plan.warning {
            line(format!("With a warning: {warning}"));
        }
    }
    if let Some(loss) = &plan.loss {
        lost(loss, &mut line);
    }
    text
}

/// Describes the standby copies of a node's volumes.
pub(super) fn copies(node: &str, volumes: &[VolumeStatus]) -> String {
    let replicated = volumes
        .iter()
        .filter(|it| it.node.as_deref() == Some(node) && it.standby.is_some());
    let lines: Vec<_> = replicated
        .map(|it| format!("  {} on {}\n", it.name, it.copy_text()))
        .collect();
    match lines.is_empty() {
        true => String::new(),
        false => format!("Standby copies:\n{}", lines.concat()),
    }
}

fn lost(loss: &Loss, line: &mut impl FnMut(String)) {
    if let Some(warning) = &loss.warning {
        line(warning.clone());
    }
    let all = loss.movable.len() + loss.stranded.len();
    line(format!(
        "Without {}, {} of its {all} containers could run elsewhere",
        loss.node,
        loss.movable.len()
    ));
    for moved in &loss.movable {
        let volumes = match moved.volumes.as_slice() {
            [] => String::new(),
            [volume] => format!(", with volume {volume}"),
            volumes => format!(", with volumes {}", volumes.join(", ")),
        };
        let without = moved.without.as_ref();
        let without = without.map_or_else(String::new, |it| format!(", without the data of {it}"));
        line(format!(
            "  {} on {}{volumes}{without}",
            moved.container, moved.node
        ));
    }
    if !loss.stranded.is_empty() {
        line("These could no longer run:".to_owned());
    }
    for stranded in &loss.stranded {
        line(format!("  {}: {}", stranded.container, stranded.why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::admin_api::{Moved, Stranded};

    #[test]
    fn formats_node_loss() {
        let plan = Plan {
            loss: Some(Loss {
                node: "host1".to_owned(),
                movable: vec![Moved {
                    container: "a".to_owned(),
                    node: "host2".to_owned(),
                    volumes: vec!["log".to_owned()],
                    without: Some("volume cache".to_owned()),
                }],
                stranded: vec![Stranded {
                    container: "b".to_owned(),
                    why: "volume data is on that node only".to_owned(),
                    is_job: false,
                }],
                warning: None,
            }),
            ..Plan::default()
        };
        assert_eq!(
            text(&plan, 1),
            "Without host1, 1 of its 2 containers could run elsewhere\n  a on host2, with volume log, without the data of volume cache\n\
             These could no longer run:\n  b: volume data is on that node only\n"
        );
    }
}
