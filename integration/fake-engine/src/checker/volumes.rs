//! Checks the cluster's volumes against the history and the engines. A volume is identified by its name, which can be
//! reused after its removal.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Contents, Operation, containers};

/// A client's request about a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeAction {
    /// Creates a volume unless it exists.
    Create {
        /// Its name.
        name: String,
    },
    /// Removes a volume.
    Remove {
        /// Its name.
        name: String,
    },
}

/// A volume in the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeRecord {
    /// Its name.
    pub name: String,
    /// The node that it is bound to.
    pub node: Option<String>,
    /// True once that node is known to have it.
    pub is_created: bool,
    /// The position in the history at which the cluster last confirmed that. `None` for a stray that was kept.
    pub confirmed: Option<u64>,
}

/// A volume of an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineVolume {
    /// Its name.
    pub name: String,
    /// True if the cluster state ever resolved the name to this instance.
    pub is_tracked: bool,
    /// True if the removal of this instance was acknowledged.
    pub is_removed: bool,
    /// True if a container that mounts it has run.
    pub was_used: bool,
    /// The create requests of the containers that were renamed while they mounted it.
    pub renamed_users: Vec<String>,
    /// The position in the history at which this instance was first seen. Removals that began later did not precede it.
    pub first_seen: u64,
}

/// Returns the violations of the volume invariants. `is_abandoned` tells whether the cluster gave up a create request.
pub fn check(
    history: &[Operation],
    known: &[VolumeRecord],
    engines: &[Contents],
    is_abandoned: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut nodes = BTreeMap::<&str, BTreeSet<&str>>::new();
    let mut taken_into_use = BTreeSet::new();
    let mut leaked = Vec::new();
    for engine in engines {
        // Anonymous volumes belong to their containers.
        for volume in engine.volumes.iter().filter(|it| it.name.len() < 64) {
            let name = volume.name.as_str();
            let node = engine.node.as_str();
            nodes.entry(name).or_default().insert(node);
            if volume.is_tracked {
                continue;
            }
            let mut users = engine.containers.iter();
            // A rename makes the container of an abandoned create a user's, and its volume with it. No other rename does.
            let was_adopted = volume.renamed_users.iter().any(|it| is_abandoned(it));
            if volume.was_used
                || was_adopted
                || users.any(|user| user.volumes.contains(&volume.name))
            {
                taken_into_use.insert(name);
            } else if !may_be_requested(history, name)
                && !took_over_record(history, known, node, volume)
            {
                leaked.push(format!("volume {name} is left over on {node}"));
            }
        }
    }
    let mut violations = acknowledged(history, known, &nodes, &taken_into_use);
    violations.extend(leaked);
    for (name, nodes) in nodes.iter().filter(|(_, nodes)| nodes.len() > 1) {
        let nodes: Vec<_> = nodes.iter().copied().collect();
        violations.push(format!("volume {name} is on {}", nodes.join(" and on ")));
    }
    for engine in engines {
        let back = |volume: &&EngineVolume| volume.is_removed && volume.is_tracked;
        for EngineVolume { name, .. } in engine.volumes.iter().filter(back) {
            let node = &engine.node;
            violations.push(format!(
                "volume {name} was removed, and {node} has its data still"
            ));
        }
    }
    for VolumeRecord {
        name,
        node,
        is_created,
        ..
    } in known
    {
        let Some(node) = node else { continue };
        let is_there = |engine: &Contents| {
            engine.node == *node && engine.volumes.iter().any(|volume| volume.name == *name)
        };
        if *is_created && !engines.iter().any(is_there) {
            violations.push(format!(
                "volume {name} should be on {node} and is not there"
            ));
        }
        for (at, container) in containers(engines).filter(|(at, _)| *at != node) {
            if container.volumes.contains(name) && container.request.is_some() {
                let user = &container.name;
                violations.push(format!(
                    "{user} on {at} mounts volume {name}, which is on {node}"
                ));
            }
        }
    }
    violations
}

/// Returns true if a client's `volume create` may have created a volume of this name.
fn may_be_requested(history: &[Operation], wanted: &str) -> bool {
    history.iter().any(|operation| {
        matches!(&operation.action, Action::Volume(VolumeAction::Create { name }) if name == wanted)
            && operation.may_take_effect()
    })
}

/// Returns true if the node's volume has a record that outlasted a client's removal. The engine removes a volume before
/// its record goes. If a late create brings it back in between, the record stays, and clients can list, mount and
/// remove the volume. The removal must lie between the last confirmation of the record and the creation of this volume.
fn took_over_record(
    history: &[Operation],
    known: &[VolumeRecord],
    node: &str,
    volume: &EngineVolume,
) -> bool {
    let is_record = |it: &&VolumeRecord| {
        it.name == volume.name && it.is_created && it.node.as_deref() == Some(node)
    };
    let Some(confirmed) = known.iter().find(is_record).and_then(|it| it.confirmed) else {
        return false;
    };
    history.iter().any(|operation| {
        matches!(&operation.action, Action::Volume(VolumeAction::Remove { name }) if *name == volume.name)
            && operation.may_take_effect()
            && operation.ended > confirmed
            && operation.begun <= volume.first_seen
    })
}

/// Checks that each volume exists until a client removes it, and no longer. `taken_into_use` names the volumes of late
/// creates whose containers a client has used. These hold new data, which an earlier removal does not cover.
fn acknowledged(
    history: &[Operation],
    known: &[VolumeRecord],
    nodes: &BTreeMap<&str, BTreeSet<&str>>,
    taken_into_use: &BTreeSet<&str>,
) -> Vec<String> {
    let creates = |operation: &Operation, wanted: &str| match &operation.action {
        Action::Volume(VolumeAction::Create { name }) => name == wanted,
        Action::Create { with, .. } => with.volumes.iter().any(|name| name == wanted),
        _ => false,
    };
    let removes = |operation: &Operation, wanted: &str| matches!(&operation.action, Action::Volume(VolumeAction::Remove { name }) if name == wanted);
    let names = history
        .iter()
        .flat_map(|operation| match &operation.action {
            Action::Volume(VolumeAction::Create { name } | VolumeAction::Remove { name }) => {
                vec![name]
            }
            Action::Create { with, .. } => with.volumes.iter().collect(),
            _ => Vec::new(),
        });
    let mut violations = Vec::new();
    for name in names.collect::<BTreeSet<_>>() {
        let is_known = known.iter().any(|volume| volume.name == *name);
        let is_there = is_known || nodes.contains_key(name.as_str());
        // An operation is final if no concurrent or later one may have undone it.
        let is_final = |done: &Operation, undoes: &dyn Fn(&Operation) -> bool| {
            let is_later = |other: &Operation| other.may_take_effect_until() > done.begun;
            done.is_done() && !history.iter().any(|other| undoes(other) && is_later(other))
        };
        let by = |does: &dyn Fn(&Operation) -> bool, undoes: &dyn Fn(&Operation) -> bool| {
            let mut all = history.iter();
            all.any(|operation| does(operation) && is_final(operation, undoes))
        };
        let creates = |o: &Operation| creates(o, name);
        let removes = |o: &Operation| removes(o, name);
        if !is_there && by(&creates, &removes) {
            violations.push(format!("volume {name} was created but is missing"));
        }
        if is_there && !taken_into_use.contains(name.as_str()) && by(&removes, &creates) {
            let nodes = nodes.get(name.as_str()).into_iter().flatten();
            let nodes: Vec<_> = nodes.copied().collect();
            let nodes = match nodes.as_slice() {
                [] => "known".to_owned(),
                nodes => format!("on {}", nodes.join(" and ")),
            };
            violations.push(format!("volume {name} was removed and is {nodes}"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{CreateOptions, EngineContainer, Outcome};

    /// `history`: `create data`, `remove data`, `run web data`; `?` marks a missing response, `5` a server error, and
    /// `&` joins concurrent requests. `known`: `data@n1`, `data@-`, with `?` if not created yet. `engines`: `n1: data
    /// web+data`, with `data!` for an untracked volume, `data*` for an untracked one that was used, and `data-` for a
    /// removed one. `data~` is untracked, and the container of an abandoned create was renamed with it; `data^` is the
    /// same for any other container. The first `run` confirms the records, and volumes appear after the second step.
    fn check_that(history: &str, known: &str, engines: &str, expected: &str) {
        let mut order = 0;
        let mut operations = Vec::new();
        for together in history.split(", ").filter(|text| !text.is_empty()) {
            order += 2;
            for text in together.split(" & ") {
                let outcome = match text.chars().last() {
                    Some('?') => Outcome::Unknown,
                    Some('5') => Outcome::Refused {
                        status: 503,
                        message: String::new(),
                    },
                    _ => Outcome::Done { made: None },
                };
                let words: Vec<_> = text.trim_end_matches(['?', '5']).split(' ').collect();
                let name = words[words.len() - 1].to_owned();
                let action = match words[0] {
                    "create" => Action::Volume(VolumeAction::Create { name }),
                    "remove" => Action::Volume(VolumeAction::Remove { name }),
                    _ => Action::Create {
                        name: Some(words[1].to_owned()),
                        auto_remove: false,
                        with: CreateOptions {
                            volumes: vec![name],
                            ..CreateOptions::default()
                        },
                    },
                };
                operations.push(Operation {
                    begun: order,
                    ended: order + 1,
                    action,
                    outcome,
                });
            }
        }
        let mut runs = operations
            .iter()
            .filter(|it| matches!(it.action, Action::Create { .. }));
        let confirmed = runs.next().map(|run| run.ended);
        let records = known.split_whitespace().map(|text| {
            let (name, node) = text.split_once('@').expect("@node");
            let (node, is_created) = match node.strip_suffix('?') {
                Some(node) => (node, false),
                None => (node, true),
            };
            VolumeRecord {
                name: name.to_owned(),
                node: Some(node.to_owned()).filter(|node| node != "-"),
                is_created,
                confirmed,
            }
        });
        let contents = engines
            .split("; ")
            .filter(|text| !text.is_empty())
            .map(|text| {
                let (node, rest) = text.split_once(": ").expect("a node");
                let (volumes, users): (Vec<_>, Vec<_>) =
                    rest.split(' ').partition(|text| !text.contains('+'));
                let users = users.into_iter().map(|text| {
                    let (name, volume) = text.split_once('+').expect("+");
                    EngineContainer {
                        name: name.to_owned(),
                        request: Some(name.to_owned()),
                        volumes: vec![volume.to_owned()],
                        ..EngineContainer::default()
                    }
                });
                Contents {
                    node: node.to_owned(),
                    containers: users.collect(),
                    volumes: volumes
                        .into_iter()
                        .map(|name| EngineVolume {
                            name: name.trim_end_matches(['!', '*', '-', '~', '^']).to_owned(),
                            is_tracked: !name.ends_with(['!', '*', '~', '^']),
                            renamed_users: name.matches(['~', '^']).map(str::to_owned).collect(),
                            was_used: name.ends_with('*'),
                            is_removed: name.ends_with('-'),
                            first_seen: 5,
                        })
                        .collect(),
                    ..Contents::default()
                }
            });
        let records: Vec<_> = records.collect();
        let contents: Vec<_> = contents.collect();
        let violations = check(&operations, &records, &contents, |it| it == "~").join("; ");
        assert_eq!(violations, expected, "{history} | {known} | {engines}");
    }

    #[test]
    fn volume_exists_until_removed() {
        let lost = "volume data was created but is missing";
        check_that("create data", "data@-", "", "");
        check_that("create data", "", "", lost);
        check_that("run web data", "", "", lost);
        check_that("create data?", "", "", "");
        check_that("create data, remove data", "", "", "");
        check_that("create data & remove data", "", "", "");
        check_that("remove data, create data", "", "", lost);
        let kept = "volume data was removed and is on n1";
        check_that("create data, remove data", "", "n1: data", kept);
        check_that(
            "create data, remove data, run web data?",
            "",
            "n1: data",
            "",
        );
        check_that("create data & remove data", "data@-", "", "");
        check_that("create data5, remove data", "data@-", "", "");
        let back = "volume data was removed, and n1 has its data still";
        check_that(
            "remove data, run web data",
            "data@n1",
            "n1: data- web+data",
            back,
        );
    }

    #[test]
    fn an_abandoned_create_leaves_no_volume_unless_it_was_used() {
        let leaked = "volume data is left over on n2";
        check_that("run web data5", "", "n2: data!", leaked);
        check_that("run web data5", "", "n2: data*", "");
        check_that("create data", "", "n2: data!", "");
        check_that("run web data5, remove data5", "data@n2", "n2: data!", "");
        check_that("run web data5, remove data5", "", "n2: data!", leaked);
        check_that("run web data5", "data@n2", "n2: data!", leaked);
        check_that(
            "remove data5, run web data5",
            "data@n2",
            "n2: data!",
            leaked,
        );
        let afterwards = "run web data5, run db data5, remove data5";
        check_that(afterwards, "data@n2", "n2: data!", leaked);
        let twice = "volume data is on n1 and on n2";
        check_that("create data", "data@n1", "n1: data; n2: data!", twice);
        check_that("", "data@n1", "n1: data; n2: data*", twice);
        let back = "volume data was removed and is on n2";
        check_that("create data, remove data", "", "n2: data!", back);
        check_that("create data, remove data", "", "n2: data*", "");
    }

    #[test]
    fn only_the_rename_of_an_abandoned_container_excuses_its_volume() {
        let leaked = "volume data is left over on n2";
        check_that("run web data5", "", "n2: data~", "");
        check_that("run web data5", "", "n2: data^", leaked);
        let back = "volume data was removed and is on n2";
        check_that("create data, remove data", "", "n2: data~", "");
        check_that("create data, remove data", "", "n2: data^", back);
    }

    #[test]
    fn volume_and_its_containers_share_one_node() {
        check_that("", "data@n1", "n1: data web+data", "");
        check_that("", "data@n1?", "n1: web", "");
        check_that(
            "",
            "data@n1",
            "n1: web",
            "volume data should be on n1 and is not there",
        );
        check_that(
            "",
            "",
            "n1: data; n2: data",
            "volume data is on n1 and on n2",
        );
        check_that(
            "",
            "data@n1",
            "n1: data; n2: web+data",
            "web on n2 mounts volume data, which is on n1",
        );
    }
}
