//! Checks that containers with a restart policy survive node failures, and that exclusive ones never run twice.

use std::collections::BTreeMap;

use super::{Action, Contents, Operation, containers, short};

/// Reports containers with a restart policy that were started and not stopped, but do not run exactly once.
pub fn check(history: &[Operation], engines: &[Contents]) -> Vec<String> {
    let mut violations = Vec::new();
    for create in history {
        let Some(id) = create.created_id().filter(|id| should_run(history, id)) else {
            continue;
        };
        let up = containers(engines).filter(|(_, one)| one.id == id && one.is_up);
        let nodes: Vec<_> = up.map(|(node, _)| node.as_str()).collect();
        let id = short(id);
        match nodes.as_slice() {
            [_] => {}
            [] => violations.push(format!("{id} should be running but is not")),
            nodes => violations.push(format!("{id} runs on {}", nodes.join(" and on "))),
        }
    }
    violations
}

/// Reports exclusive containers that run more than once. Valid at any time.
pub fn exclusive_duplicates(engines: &[Contents]) -> Vec<String> {
    let mut violations = Vec::new();
    let mut seen = BTreeMap::new();
    let exclusive = containers(engines).filter(|(_, one)| one.is_exclusive && one.is_up);
    for (node, one) in exclusive {
        if let Some(other) = seen.insert(&one.id, node) {
            let name = &one.name;
            violations.push(format!(
                "{name} is exclusive but runs on {other} and on {node}"
            ));
        }
    }
    violations
}

fn should_run(history: &[Operation], id: &str) -> bool {
    let restarts = history.iter().any(|create| {
        let Action::Create { with, .. } = &create.action else {
            return false;
        };
        let needs = with.needs.as_deref();
        create.created_id() == Some(id)
            && with.restarts
            && needs.is_none_or(|needed| should_run(history, needed))
    });
    let starts = |one: &&Operation| {
        one.is_done() && matches!(&one.action, Action::Start { container } if container == id)
    };
    let ends = |one: &Operation| match &one.action {
        Action::Stop { container } | Action::Remove { container } => container == id,
        _ => false,
    };
    let last = history.iter().rfind(starts);
    restarts
        && last.is_some_and(|start| {
            let mut all = history.iter();
            !all.any(|one| ends(one) && one.may_take_effect_until() > start.begun)
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{CreateOptions, EngineContainer, Outcome};

    /// `history`: `start`, `stop`, `remove`; `?` marks a missing response. `nodes`: where the container runs.
    #[track_caller]
    fn check_that(history: &str, nodes: &str, expected: &str) {
        let id = "1".to_owned();
        let create = Action::Create {
            name: None,
            auto_remove: false,
            with: CreateOptions {
                restarts: true,
                ..CreateOptions::default()
            },
        };
        let mut operations = vec![Operation {
            begun: 1,
            ended: 2,
            action: create,
            outcome: Outcome::Done {
                made: Some(id.clone()),
            },
        }];
        for (word, order) in history.split_whitespace().zip(2..) {
            let container = id.clone();
            let action = match word.trim_end_matches('?') {
                "start" => Action::Start { container },
                "stop" => Action::Stop { container },
                _ => Action::Remove { container },
            };
            let outcome = match word.ends_with('?') {
                true => Outcome::Unknown,
                false => Outcome::Done { made: None },
            };
            operations.push(Operation {
                begun: 2 * order,
                ended: 2 * order + 1,
                action,
                outcome,
            });
        }
        let engines = nodes.split_whitespace().map(|node| Contents {
            node: node.to_owned(),
            containers: vec![EngineContainer {
                id: id.clone(),
                is_up: true,
                ..EngineContainer::default()
            }],
            ..Contents::default()
        });
        let engines: Vec<_> = engines.collect();
        let violations = check(&operations, &engines).join("; ");
        assert_eq!(violations, expected, "{history} on {nodes}");
    }

    #[test]
    fn duplicate_exclusive_container_is_reported() {
        let check = |exclusive: [bool; 2], up: [bool; 2], expected: usize| {
            let engine = |at: usize| Contents {
                node: format!("n{at}"),
                containers: vec![EngineContainer {
                    id: "1".to_owned(),
                    is_exclusive: exclusive[at],
                    is_up: up[at],
                    ..EngineContainer::default()
                }],
                ..Contents::default()
            };
            assert_eq!(
                exclusive_duplicates(&[engine(0), engine(1)]).len(),
                expected
            );
        };
        check([true, true], [true, true], 1);
        check([true, true], [true, false], 0);
        check([false, false], [true, true], 0);
    }

    #[test]
    fn restartable_container_runs_exactly_once() {
        check_that("start", "n1", "");
        check_that("start", "", "1 should be running but is not");
        check_that("start", "n1 n2", "1 runs on n1 and on n2");
        check_that("", "", "");
        check_that("start?", "", "");
        check_that("start stop", "", "");
        check_that("start stop?", "", "");
        check_that("stop? start", "", "");
        check_that("stop start", "", "1 should be running but is not");
        check_that("start remove", "", "");
    }
}
