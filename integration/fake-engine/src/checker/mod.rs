//! Checks cluster invariants by comparing the clients' history, the committed state and the contents of the engines.
//!
//! Each check is a pure function that returns one message per violation. The inputs are plain values, so the simulation
//! and the tests on real engines share the checks. Unless stated otherwise, a check requires a settled cluster, with no
//! operation in progress.

pub mod images;
pub mod names;
pub mod networks;
pub mod overlay;
pub mod rescheduling;
pub mod reservations;
pub mod restarts;
pub mod retention;
pub mod services;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet};

/// A client request and its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The logical time at which the request was sent.
    pub begun: u64,
    /// The logical time at which it finished.
    pub ended: u64,
    /// The request.
    pub action: Action,
    /// The outcome that the client observed.
    pub outcome: Outcome,
}

/// A client request. Containers are identified by their full IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Creates a container.
    Create {
        /// The requested name. If `None`, the cluster generates one.
        name: Option<String>,
        /// True if the container is removed when it exits.
        auto_remove: bool,
        /// Its networks, volumes and image.
        with: CreateOptions,
    },
    /// Removes a container.
    Remove {
        /// The container's ID.
        container: String,
    },
    /// Renames a container.
    Rename {
        /// The container's ID.
        container: String,
        /// The new name.
        new_name: String,
    },
    /// Starts a container.
    Start {
        /// The container's ID.
        container: String,
    },
    /// Stops a container.
    Stop {
        /// The container's ID.
        container: String,
    },
    /// Inspects a container by name.
    LookUp {
        /// The name.
        name: String,
        /// True if the responding manager may still show a removed container.
        may_be_stale: bool,
    },
    /// A request about a network.
    Network(networks::NetworkAction),
    /// A request about a volume.
    Volume(volumes::VolumeAction),
    /// A request about an image tag.
    Image(images::ImageAction),
    /// A request about a service.
    Service(services::ServiceAction),
    /// Any other request that does not create, remove or rename an object.
    Other,
}

/// The networks, volumes and image of a new container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreateOptions {
    /// The names of networks that it joins.
    pub networks: Vec<String>,
    /// The container whose network namespace it shares, as the client referenced it.
    pub needs: Option<String>,
    /// True if it must be restarted after an engine or node failure.
    pub restarts: bool,
    /// The names of volumes that it mounts.
    pub volumes: Vec<String>,
    /// The name of its image.
    pub image: String,
    /// The memory that it requests on the contended node.
    pub memory_gib: u64,
}

/// The outcome of a request, as observed by the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded.
    Done {
        /// The full ID of the new object, if it has one.
        made: Option<String>,
    },
    /// The response was an error.
    Refused {
        /// The HTTP status.
        status: u16,
        /// The error message.
        message: String,
    },
    /// There was no response. The request may have taken effect, or may do so later.
    Unknown,
}

impl Operation {
    fn created_id(&self) -> Option<&str> {
        match (&self.action, &self.outcome) {
            (Action::Create { .. }, Outcome::Done { made }) => made.as_deref(),
            _ => None,
        }
    }

    /// Returns the container IDs that the operation refers to.
    pub fn containers_mut(&mut self) -> Vec<&mut String> {
        match &mut self.action {
            Action::Remove { container }
            | Action::Rename { container, .. }
            | Action::Start { container }
            | Action::Stop { container }
            | Action::Network(networks::NetworkAction::Disconnect { container, .. }) => {
                vec![container]
            }
            Action::Create { with, .. } => {
                let made = match &mut self.outcome {
                    Outcome::Done { made } => made.as_mut(),
                    Outcome::Refused { .. } | Outcome::Unknown => None,
                };
                with.needs.iter_mut().chain(made).collect()
            }
            Action::LookUp { .. } => match &mut self.outcome {
                Outcome::Done { made } => made.as_mut().into_iter().collect(),
                Outcome::Refused { .. } | Outcome::Unknown => Vec::new(),
            },
            Action::Network(_)
            | Action::Volume(_)
            | Action::Image(_)
            | Action::Service(_)
            | Action::Other => Vec::new(),
        }
    }

    fn is_done(&self) -> bool {
        matches!(self.outcome, Outcome::Done { .. })
    }

    /// Returns the latest time at which the operation may take effect, or 0 if it cannot. There is no bound after a
    /// server error or a missing response.
    fn may_take_effect_until(&self) -> u64 {
        match &self.outcome {
            Outcome::Done { .. } => self.ended,
            _ if self.may_take_effect() => u64::MAX,
            _ => 0,
        }
    }

    /// Returns true if the operation may have taken effect. A server error does not rule that out.
    fn may_take_effect(&self) -> bool {
        match &self.outcome {
            Outcome::Done { .. } | Outcome::Unknown => true,
            Outcome::Refused { status, .. } => *status >= 500,
        }
    }
}

/// A placement of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementRecord {
    /// Its request ID.
    pub request: String,
    /// The container's name.
    pub name: String,
    /// The node's name.
    pub node: String,
    /// The container's full ID, once the placement is bound.
    pub container: Option<String>,
    /// The IDs of the networks that it joins.
    pub networks: Vec<String>,
    /// True while it reserves CPU, memory and ports.
    pub holds: bool,
    /// True while a restart by the cluster is pending. The exited container keeps its reservation meanwhile.
    pub waits_for_restart: bool,
}

/// A container of an engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EngineContainer {
    /// Its full ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its request ID, if the cluster created it. Labels copied to an unmanaged container do not count.
    pub request: Option<String>,
    /// True while it runs.
    pub is_up: bool,
    /// True if it has run and exited.
    pub has_ended: bool,
    /// The networks that it joins.
    pub networks: Vec<networks::EngineNetwork>,
    /// The names of the volumes that it mounts.
    pub volumes: Vec<String>,
    /// The ID of its image.
    pub image: String,
    /// True if at most one instance may run.
    pub is_exclusive: bool,
    /// Its task, if it belongs to a service.
    pub run: Option<services::Run>,
}

/// The objects on one engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contents {
    /// The node's name.
    pub node: String,
    /// All its containers.
    pub containers: Vec<EngineContainer>,
    /// Its networks, except the predefined ones.
    pub networks: Vec<networks::EngineNetwork>,
    /// Its volumes.
    pub volumes: Vec<volumes::EngineVolume>,
    /// The running containers in overlay networks.
    pub members: Vec<overlay::Member>,
    /// The overlay switches, which are not included in `containers`.
    pub switches: Vec<overlay::Switch>,
    /// True if the engine has the switch image.
    pub has_switch_image: bool,
}

/// Returns the violations of the container invariants.
pub fn check(
    history: &[Operation],
    placements: &[PlacementRecord],
    engines: &[Contents],
) -> Vec<String> {
    let mut violations = contents(engines);
    violations.extend(check_placements(placements, engines));
    violations.extend(acknowledged(history, placements, engines));
    violations.extend(check_name_reuse(history));
    violations
}

/// Checks that no two containers share a request ID or an overlay address. Valid at any time.
pub fn contents(engines: &[Contents]) -> Vec<String> {
    let mut violations = overlay::duplicate_addresses(engines);
    let mut seen = BTreeMap::new();
    for (node, container) in containers(engines) {
        let Some(request) = &container.request else {
            continue;
        };
        if let Some(other) = seen.insert(request, node) {
            violations.push(format!(
                "request {request} has a container on {other} and one on {node}"
            ));
        }
    }
    violations
}

/// Returns every container with the name of its node.
pub fn containers(engines: &[Contents]) -> impl Iterator<Item = (&String, &EngineContainer)> {
    engines.iter().flat_map(|engine| {
        engine
            .containers
            .iter()
            .map(|container| (&engine.node, container))
    })
}

/// Checks that placements and managed containers match one to one, and that their names are unique.
fn check_placements(placements: &[PlacementRecord], engines: &[Contents]) -> Vec<String> {
    let mut violations = Vec::new();
    let by_request: BTreeMap<_, _> = placements.iter().map(|p| (&p.request, p)).collect();
    let mut names = BTreeMap::new();
    for (node, container) in containers(engines) {
        let Some(request) = &container.request else {
            continue;
        };
        let id = short(&container.id);
        let name = &container.name;
        if let Some(other) = names.insert(name, id) {
            violations.push(format!("{other} and {id} are both called {name}"));
        }
        match by_request.get(request) {
            None => violations.push(format!("{name} ({id}) on {node} has no placement")),
            Some(placed) if placed.container.as_ref() != Some(&container.id) => {
                violations.push(format!(
                    "the placement of {name} is not bound to {id} on {node}"
                ));
            }
            Some(placed) if placed.node != *node => {
                violations.push(format!(
                    "{name} ({id}) is on {node} but placed on {}",
                    placed.node
                ));
            }
            Some(placed) if placed.name != *name => {
                violations.push(format!(
                    "{id} is called {name} but committed as {}",
                    placed.name
                ));
            }
            Some(_) => {}
        }
    }
    let existing: BTreeSet<_> = containers(engines).map(|(_, c)| &c.id).collect();
    for placed in placements {
        match &placed.container {
            None => violations.push(format!(
                "{} is reserved but is not being created",
                placed.name
            )),
            Some(id) if !existing.contains(id) => {
                let name = &placed.name;
                let id = short(id);
                violations.push(format!("{name} is bound to {id}, which does not exist"));
            }
            Some(_) => {}
        }
    }
    violations
}

/// Checks that running containers hold their resources and exited ones hold none.
pub fn check_held_resources(placements: &[PlacementRecord], engines: &[Contents]) -> Vec<String> {
    let mut violations = Vec::new();
    for placed in placements {
        let mut all = containers(engines).map(|(_, container)| container);
        let container = all.find(|container| placed.container.as_ref() == Some(&container.id));
        let Some(container) = container else { continue };
        let name = &placed.name;
        if placed.holds && container.has_ended && !placed.waits_for_restart {
            violations.push(format!(
                "{name} has exited but still reserves CPU, memory and ports"
            ));
        }
        if !placed.holds && container.is_up {
            violations.push(format!("{name} runs without a reservation"));
        }
    }
    violations
}

/// Checks that acknowledged creates and removals have taken effect.
fn acknowledged(
    history: &[Operation],
    placements: &[PlacementRecord],
    engines: &[Contents],
) -> Vec<String> {
    let mut violations = Vec::new();
    let found = |id: &str| {
        containers(engines)
            .filter(|(_, container)| container.id == id)
            .map(|(_, container)| container)
            .collect::<Vec<_>>()
    };
    let mut removals = BTreeMap::<&str, Vec<&Operation>>::new();
    for operation in history {
        if let Action::Remove { container } = &operation.action {
            removals.entry(container).or_default().push(operation);
        }
    }
    for create in history {
        let Some(id) = create.created_id() else {
            continue;
        };
        let Action::Create {
            name, auto_remove, ..
        } = &create.action
        else {
            continue;
        };
        let found = found(id);
        let removals = removals.get(id).map_or(&[][..], Vec::as_slice);
        let label = name.as_deref().unwrap_or("a container without a name");
        if removals.iter().any(|removal| removal.is_done()) {
            if !found.is_empty()
                || placements
                    .iter()
                    .any(|p| p.container.as_deref() == Some(id))
            {
                violations.push(format!(
                    "{label} ({}) was removed but still exists",
                    short(id)
                ));
            }
            continue;
        }
        let may_be_gone = *auto_remove || removals.iter().any(|removal| removal.may_take_effect());
        match found.as_slice() {
            [] if may_be_gone => {}
            [] => violations.push(format!(
                "{label} ({}) was created but is missing",
                short(id)
            )),
            [container] => {
                let renamed = history
                    .iter()
                    .filter(|operation| operation.may_take_effect());
                let renamed = renamed.filter_map(|operation| match &operation.action {
                    Action::Rename {
                        container,
                        new_name,
                    } if container == id => Some(new_name),
                    _ => None,
                });
                let known: BTreeSet<_> = name.iter().chain(renamed).collect();
                if name.is_some() && !known.contains(&container.name) {
                    violations.push(format!(
                        "{label} ({}) is called {}",
                        short(id),
                        container.name
                    ));
                }
            }
            _ => violations.push(format!(
                "{label} ({}) exists {} times",
                short(id),
                found.len()
            )),
        }
    }
    violations
}

/// A name goes to a second container only after the first one may have released it.
///
/// The history is indexed first, because the crash test checks a long one after each kill.
fn check_name_reuse(history: &[Operation]) -> Vec<String> {
    let mut first_release = BTreeMap::<&str, u64>::new();
    let mut creates_by_name = BTreeMap::<&str, Vec<(&Operation, &str, bool)>>::new();
    for operation in history
        .iter()
        .filter(|operation| operation.may_take_effect())
    {
        match &operation.action {
            Action::Remove { container } | Action::Rename { container, .. } => {
                let release = first_release.entry(container).or_insert(u64::MAX);
                *release = operation.begun.min(*release);
            }
            Action::Create {
                name: Some(name),
                auto_remove,
                ..
            } => {
                let create = operation
                    .created_id()
                    .map(|id| (operation, id, *auto_remove));
                creates_by_name.entry(name).or_default().extend(create);
            }
            _ => {}
        }
    }
    let mut violations = Vec::new();
    for (name, creates) in &creates_by_name {
        for (first, id, _) in creates.iter().filter(|(.., auto_remove)| !auto_remove) {
            let held_until = first_release.get(id).copied().unwrap_or(u64::MAX);
            for (second, other, _) in creates {
                if second.begun > first.ended && second.ended <= held_until && other != id {
                    let id = short(id);
                    let other = short(other);
                    violations.push(format!("{name} was given to {other} while {id} had it"));
                }
            }
        }
    }
    violations
}

fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `history`: `create web=1`, `remove 1`, `rename 1 site`, each followed by `!` if refused, `?` if unknown or `5`
    /// for a server's error; `placements` and `engines`: `web=1@n1`, with `web=-@n1` for a reservation.
    fn verdict(history: &str, placements: &str, engines: &str) -> String {
        let mut order = 0;
        let operations: Vec<_> = history
            .split(", ")
            .filter(|text| !text.is_empty())
            .map(|text| {
                order += 2;
                operation(text, order)
            })
            .collect();
        let placed = |text: &str| {
            let (name, rest) = text.split_once('=').expect("name=");
            let (id, node) = rest.split_once('@').expect("@node");
            PlacementRecord {
                request: format!("r{}", if id == "-" { name } else { id }),
                name: name.to_owned(),
                node: node.to_owned(),
                container: (id != "-").then(|| id.to_owned()),
                ..PlacementRecord::default()
            }
        };
        let placements: Vec<_> = placements.split_whitespace().map(placed).collect();
        let mut contents = BTreeMap::<String, Vec<EngineContainer>>::new();
        for found in engines.split_whitespace().map(placed) {
            contents
                .entry(found.node)
                .or_default()
                .push(EngineContainer {
                    id: found.container.expect("an id"),
                    name: found.name,
                    request: Some(found.request),
                    ..EngineContainer::default()
                });
        }
        let engines: Vec<_> = contents
            .into_iter()
            .map(|(node, containers)| Contents {
                node,
                containers,
                ..Contents::default()
            })
            .collect();
        check(&operations, &placements, &engines).join("; ")
    }

    fn operation(text: &str, begun: u64) -> Operation {
        let (text, outcome) = match text.strip_suffix(['!', '?', '5']) {
            Some(rest) if text.ends_with('?') => (rest, Some(Outcome::Unknown)),
            Some(rest) => {
                let status = if text.ends_with('5') { 503 } else { 409 };
                let message = String::new();
                (rest, Some(Outcome::Refused { status, message }))
            }
            None => (text, None),
        };
        let words: Vec<_> = text.split(' ').collect();
        let (action, made) = match words.as_slice() {
            ["create", spec] | ["run", spec] => {
                let (name, id) = spec.split_once('=').expect("name=id");
                let action = Action::Create {
                    name: Some(name.to_owned()),
                    auto_remove: words[0] == "run",
                    with: CreateOptions::default(),
                };
                (action, Some(id.to_owned()))
            }
            ["remove", id] => {
                let container = (*id).to_owned();
                (Action::Remove { container }, None)
            }
            ["rename", id, new_name] => {
                let container = (*id).to_owned();
                let new_name = (*new_name).to_owned();
                (
                    Action::Rename {
                        container,
                        new_name,
                    },
                    None,
                )
            }
            other => panic!("no such operation: {other:?}"),
        };
        Operation {
            begun,
            ended: begun + 1,
            action,
            outcome: outcome.unwrap_or(Outcome::Done { made }),
        }
    }

    fn check_that(history: &str, placements: &str, engines: &str, expected: &str) {
        assert_eq!(verdict(history, placements, engines), expected, "{history}");
    }

    #[test]
    fn created_container_exists_until_removed() {
        check_that("create web=1", "web=1@n1", "web=1@n1", "");
        check_that("create web=1", "", "", "web (1) was created but is missing");
        check_that("create web=1?", "", "", "");
        check_that("create web=1, remove 1", "", "", "");
        check_that("create web=1, remove 1?", "", "", "");
        check_that("create web=1, remove 15", "", "", "");
        check_that(
            "create web=1, remove 1!",
            "",
            "",
            "web (1) was created but is missing",
        );
        check_that("run web=1", "", "", "");
        check_that(
            "create web=1, remove 1",
            "web=1@n1",
            "web=1@n1",
            "web (1) was removed but still exists",
        );
        check_that("create web=1, rename 1 site", "site=1@n1", "site=1@n1", "");
        check_that(
            "create web=1, rename 1 site!",
            "site=1@n1",
            "site=1@n1",
            "web (1) is called site",
        );
    }

    #[test]
    fn placements_match_containers() {
        check_that(
            "",
            "web=-@n1",
            "",
            "web is reserved but is not being created",
        );
        check_that(
            "",
            "web=1@n1",
            "",
            "web is bound to 1, which does not exist",
        );
        check_that("", "", "web=1@n1", "web (1) on n1 has no placement");
        check_that(
            "",
            "web=1@n2",
            "web=1@n1",
            "web (1) is on n1 but placed on n2",
        );
        check_that(
            "",
            "site=1@n1",
            "web=1@n1",
            "1 is called web but committed as site",
        );
        check_that(
            "",
            "web=1@n1 web=2@n2",
            "web=1@n1 web=2@n2",
            "1 and 2 are both called web",
        );
        check_that(
            "",
            "web=1@n1",
            "web=1@n1 site=1@n2",
            "request r1 has a container on n1 and one on n2; site (1) is on n2 but placed on n1",
        );
    }

    #[test]
    fn exited_container_reserves_nothing() {
        let check = |holds: bool, is_up: bool, has_ended: bool, expected: &str| {
            let placed = PlacementRecord {
                name: "web".to_owned(),
                container: Some("1".to_owned()),
                holds,
                ..PlacementRecord::default()
            };
            let container = EngineContainer {
                id: "1".to_owned(),
                is_up,
                has_ended,
                ..EngineContainer::default()
            };
            let contents = Contents {
                containers: vec![container],
                ..Contents::default()
            };
            assert_eq!(
                check_held_resources(&[placed], &[contents]).join("; "),
                expected
            );
        };
        check(true, true, false, "");
        check(true, false, false, "");
        check(false, false, true, "");
        check(
            true,
            false,
            true,
            "web has exited but still reserves CPU, memory and ports",
        );
        check(false, true, false, "web runs without a reservation");
    }

    #[test]
    fn a_name_has_one_holder_at_a_time() {
        let both = ("web=2@n1", "web=2@n1");
        check_that("create web=1, remove 1, create web=2", both.0, both.1, "");
        check_that("create web=1, remove 1?, create web=2", both.0, both.1, "");
        check_that("run web=1, create web=2", both.0, both.1, "");
        let retried = "create web=1, remove 1?, create web=2, remove 1";
        check_that(retried, both.0, both.1, "");
        check_that(
            "create web=1, create web=2, remove 1",
            both.0,
            both.1,
            "web was given to 2 while 1 had it",
        );
    }
}
