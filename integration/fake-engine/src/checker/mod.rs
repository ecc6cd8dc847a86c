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
        with: With,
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
        may_be_late: bool,
    },
    /// A request about a network.
    Network(networks::Asked),
    /// A request about a volume.
    Volume(volumes::Asked),
    /// A request about an image tag.
    Image(images::Asked),
    /// A request about a service.
    Service(services::Asked),
    /// Any other request that does not create, remove or rename an object.
    Other,
}

/// The networks, volumes and image of a new container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct With {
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
    fn made(&self) -> Option<&str> {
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
            | Action::Network(networks::Asked::Disconnect { container, .. }) => vec![container],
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
    fn may_be_done_until(&self) -> u64 {
        match &self.outcome {
            Outcome::Done { .. } => self.ended,
            _ if self.may_be_done() => u64::MAX,
            _ => 0,
        }
    }

    /// Returns true if the operation may have taken effect. A server error does not rule that out.
    fn may_be_done(&self) -> bool {
        match &self.outcome {
            Outcome::Done { .. } | Outcome::Unknown => true,
            Outcome::Refused { status, .. } => *status >= 500,
        }
    }
}

/// A placement of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placed {
    /// Its request id.
    pub request: String,
    /// The container's name.
    pub name: String,
    /// The node's name.
    pub node: String,
    /// The container's full ID, once the placement is bound.
    pub container: Option<String>,
    /// The ids of the networks that it joins.
    pub networks: Vec<String>,
    /// True while it reserves CPU, memory and ports.
    pub holds: bool,
    /// True while a restart by the cluster is pending. The exited container keeps its reservation meanwhile.
    pub waits_for_restart: bool,
}

/// A container of an engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Existing {
    /// Its full ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its request ID, if the cluster created it. Labels copied to an unmanaged container do not count.
    pub request: Option<String>,
    /// Set while it runs.
    pub is_up: bool,
    /// Set if it has run and exited.
    pub has_ended: bool,
    /// The networks that it joins.
    pub networks: Vec<networks::Made>,
    /// The names of the volumes that it mounts.
    pub volumes: Vec<String>,
    /// The id of its image.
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
    pub containers: Vec<Existing>,
    /// Its networks, except the predefined ones.
    pub networks: Vec<networks::Made>,
    /// Its volumes.
    pub volumes: Vec<volumes::Made>,
    /// The running containers in overlay networks.
    pub members: Vec<overlay::Member>,
    /// The overlay switches, which are not included in `containers`.
    pub switches: Vec<overlay::Switch>,
    /// True if the engine has the switch image.
    pub has_switch_image: bool,
}

/// Returns the violations of the container invariants.
pub fn check(history: &[Operation], placements: &[Placed], engines: &[Contents]) -> Vec<String> {
    let mut wrong = contents(engines);
    wrong.extend(promises(placements, engines));
    wrong.extend(acknowledged(history, placements, engines));
    wrong.extend(names_in_turn(history));
    wrong
}

/// Checks that no two containers share a request ID or an overlay address. Valid at any time.
pub fn contents(engines: &[Contents]) -> Vec<String> {
    let mut wrong = overlay::given_twice(engines);
    let mut seen = BTreeMap::new();
    for (node, container) in containers(engines) {
        let Some(request) = &container.request else {
            continue;
        };
        if let Some(other) = seen.insert(request, node) {
            wrong.push(format!(
                "request {request} has a container on {other} and one on {node}"
            ));
        }
    }
    wrong
}

/// Returns every container with the name of its node.
pub fn containers(engines: &[Contents]) -> impl Iterator<Item = (&String, &Existing)> {
    engines.iter().flat_map(|engine| {
        engine
            .containers
            .iter()
            .map(|container| (&engine.node, container))
    })
}

/// Checks that placements and managed containers match one to one, and that their names are unique.
fn promises(placements: &[Placed], engines: &[Contents]) -> Vec<String> {
    let mut wrong = Vec::new();
    let by_request: BTreeMap<_, _> = placements.iter().map(|p| (&p.request, p)).collect();
    let mut names = BTreeMap::new();
    for (node, container) in containers(engines) {
        let Some(request) = &container.request else {
            continue;
        };
        let (id, name) = (short(&container.id), &container.name);
        if let Some(other) = names.insert(name, id) {
            wrong.push(format!("{other} and {id} are both called {name}"));
        }
        match by_request.get(request) {
            None => wrong.push(format!("{name} ({id}) on {node} was promised to nobody")),
            Some(placed) if placed.container.as_ref() != Some(&container.id) => {
                wrong.push(format!(
                    "the promise of {name} is not bound to {id} on {node}"
                ));
            }
            Some(placed) if placed.node != *node => {
                wrong.push(format!(
                    "{name} ({id}) is on {node} and promised on {}",
                    placed.node
                ));
            }
            Some(placed) if placed.name != *name => {
                wrong.push(format!(
                    "{id} is called {name} and promised as {}",
                    placed.name
                ));
            }
            Some(_) => {}
        }
    }
    let existing: BTreeSet<_> = containers(engines).map(|(_, c)| &c.id).collect();
    for placed in placements {
        match &placed.container {
            None => wrong.push(format!("{} is reserved, and nobody makes it", placed.name)),
            Some(id) if !existing.contains(id) => {
                let (name, id) = (&placed.name, short(id));
                wrong.push(format!("{name} is bound to {id}, which does not exist"));
            }
            Some(_) => {}
        }
    }
    wrong
}

/// Checks that running containers hold their resources and exited ones hold none.
pub fn held(placements: &[Placed], engines: &[Contents]) -> Vec<String> {
    let mut wrong = Vec::new();
    for placed in placements {
        let mut all = containers(engines).map(|(_, container)| container);
        let container = all.find(|container| placed.container.as_ref() == Some(&container.id));
        let Some(container) = container else { continue };
        let name = &placed.name;
        if placed.holds && container.has_ended && !placed.waits_for_restart {
            wrong.push(format!("{name} has ended and holds CPU, memory and ports"));
        }
        if !placed.holds && container.is_up {
            wrong.push(format!("{name} runs and holds nothing"));
        }
    }
    wrong
}

/// Checks that acknowledged creates and removals have taken effect.
fn acknowledged(history: &[Operation], placements: &[Placed], engines: &[Contents]) -> Vec<String> {
    let mut wrong = Vec::new();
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
        let Some(id) = create.made() else { continue };
        let Action::Create {
            name, auto_remove, ..
        } = &create.action
        else {
            continue;
        };
        let (found, removals) = (found(id), removals.get(id).map_or(&[][..], Vec::as_slice));
        let shown = name.as_deref().unwrap_or("a container without a name");
        if removals.iter().any(|removal| removal.is_done()) {
            if !found.is_empty()
                || placements
                    .iter()
                    .any(|p| p.container.as_deref() == Some(id))
            {
                wrong.push(format!("{shown} ({}) was removed and is there", short(id)));
            }
            continue;
        }
        let may_be_gone = *auto_remove || removals.iter().any(|removal| removal.may_be_done());
        match found.as_slice() {
            [] if may_be_gone => {}
            [] => wrong.push(format!("{shown} ({}) was made and is not there", short(id))),
            [container] => {
                let renamed = history.iter().filter(|operation| operation.may_be_done());
                let renamed = renamed.filter_map(|operation| match &operation.action {
                    Action::Rename {
                        container,
                        new_name,
                    } if container == id => Some(new_name),
                    _ => None,
                });
                let known: BTreeSet<_> = name.iter().chain(renamed).collect();
                if name.is_some() && !known.contains(&container.name) {
                    wrong.push(format!(
                        "{shown} ({}) is called {}",
                        short(id),
                        container.name
                    ));
                }
            }
            _ => wrong.push(format!(
                "{shown} ({}) is there {} times",
                short(id),
                found.len()
            )),
        }
    }
    wrong
}

/// A name goes to a second container only after the first one may have released it.
///
/// The history is indexed first, because the crash test checks a long one after each kill.
fn names_in_turn(history: &[Operation]) -> Vec<String> {
    let mut first_release = BTreeMap::<&str, u64>::new();
    let mut creates_by_name = BTreeMap::<&str, Vec<(&Operation, &str, bool)>>::new();
    for operation in history.iter().filter(|operation| operation.may_be_done()) {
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
                let create = operation.made().map(|id| (operation, id, *auto_remove));
                creates_by_name.entry(name).or_default().extend(create);
            }
            _ => {}
        }
    }
    let mut wrong = Vec::new();
    for (name, creates) in &creates_by_name {
        for (first, id, _) in creates.iter().filter(|(.., auto_remove)| !auto_remove) {
            let held_until = first_release.get(id).copied().unwrap_or(u64::MAX);
            for (second, other, _) in creates {
                if second.begun > first.ended && second.ended <= held_until && other != id {
                    let (id, other) = (short(id), short(other));
                    wrong.push(format!("{name} was given to {other} while {id} had it"));
                }
            }
        }
    }
    wrong
}

fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `history`: `create web=1`, `remove 1`, `rename 1 site`, each followed by `!` if refused, `?` if unknown or `5` for a
    /// server's error; `placements` and `engines`: `web=1@n1`, with `web=-@n1` for a reservation.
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
            Placed {
                request: format!("r{}", if id == "-" { name } else { id }),
                name: name.to_owned(),
                node: node.to_owned(),
                container: (id != "-").then(|| id.to_owned()),
                ..Placed::default()
            }
        };
        let placements: Vec<_> = placements.split_whitespace().map(placed).collect();
        let mut contents = BTreeMap::<String, Vec<Existing>>::new();
        for found in engines.split_whitespace().map(placed) {
            contents.entry(found.node).or_default().push(Existing {
                id: found.container.expect("an id"),
                name: found.name,
                request: Some(found.request),
                ..Existing::default()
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
            ["create", made] | ["run", made] => {
                let (name, id) = made.split_once('=').expect("name=id");
                let action = Action::Create {
                    name: Some(name.to_owned()),
                    auto_remove: words[0] == "run",
                    with: With::default(),
                };
                (action, Some(id.to_owned()))
            }
            ["remove", id] => {
                let container = (*id).to_owned();
                (Action::Remove { container }, None)
            }
            ["rename", id, new_name] => {
                let (container, new_name) = ((*id).to_owned(), (*new_name).to_owned());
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
    fn what_was_made_is_there_until_it_may_have_been_removed() {
        check_that("create web=1", "web=1@n1", "web=1@n1", "");
        check_that("create web=1", "", "", "web (1) was made and is not there");
        check_that("create web=1?", "", "", "");
        check_that("create web=1, remove 1", "", "", "");
        check_that("create web=1, remove 1?", "", "", "");
        check_that("create web=1, remove 15", "", "", "");
        check_that(
            "create web=1, remove 1!",
            "",
            "",
            "web (1) was made and is not there",
        );
        check_that("run web=1", "", "", "");
        check_that(
            "create web=1, remove 1",
            "web=1@n1",
            "web=1@n1",
            "web (1) was removed and is there",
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
    fn promises_and_containers_belong_together() {
        check_that("", "web=-@n1", "", "web is reserved, and nobody makes it");
        check_that(
            "",
            "web=1@n1",
            "",
            "web is bound to 1, which does not exist",
        );
        check_that("", "", "web=1@n1", "web (1) on n1 was promised to nobody");
        check_that(
            "",
            "web=1@n2",
            "web=1@n1",
            "web (1) is on n1 and promised on n2",
        );
        check_that(
            "",
            "site=1@n1",
            "web=1@n1",
            "1 is called web and promised as site",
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
            "request r1 has a container on n1 and one on n2; site (1) is on n2 and promised on n1",
        );
    }

    #[test]
    fn what_has_ended_holds_nothing() {
        let check = |holds: bool, is_up: bool, has_ended: bool, expected: &str| {
            let placed = Placed {
                name: "web".to_owned(),
                container: Some("1".to_owned()),
                holds,
                ..Placed::default()
            };
            let container = Existing {
                id: "1".to_owned(),
                is_up,
                has_ended,
                ..Existing::default()
            };
            let contents = Contents {
                containers: vec![container],
                ..Contents::default()
            };
            assert_eq!(held(&[placed], &[contents]).join("; "), expected);
        };
        check(true, true, false, "");
        check(true, false, false, "");
        check(false, false, true, "");
        check(
            true,
            false,
            true,
            "web has ended and holds CPU, memory and ports",
        );
        check(false, true, false, "web runs and holds nothing");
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
