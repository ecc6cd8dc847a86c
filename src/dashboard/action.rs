//! What buttons do, and who may press them.
//!
//! **Invariant**: a button is shown by the same rule by which its request is allowed.

use askama::Template;

use crate::{Cell, Role};

/// A change that a form asks for. Its field `name` says of what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Makes a service or a container.
    Create,
    /// Sets the number of a service's replicas.
    Scale,
    /// Replaces all tasks of a service, as an update does.
    RestartService,
    /// Gives a service its previous spec.
    RollBack,
    /// Removes a service.
    RemoveService,
    /// Restarts all that runs of a project or a stack.
    RestartProject,
    /// Restarts or starts a container.
    RestartContainer,
    /// Stops a container.
    StopContainer,
    /// Removes a container.
    RemoveContainer,
    /// Moves everything off a node.
    Drain,
    /// Has a node take work again.
    Activate,
}

/// The address of each action, the words on its button, and the role that it needs.
const ALL: [(Action, &str, &str, Role); 11] = [
    (Action::Create, "create", "Create", Role::All),
    (Action::Scale, "scale", "Scale", Role::Operate),
    (
        Action::RestartService,
        "restart-service",
        "Restart",
        Role::Operate,
    ),
    (Action::RollBack, "roll-back", "Roll back", Role::Operate),
    (Action::RemoveService, "remove-service", "Remove", Role::All),
    (
        Action::RestartProject,
        "restart-project",
        "Restart",
        Role::Operate,
    ),
    (
        Action::RestartContainer,
        "restart-container",
        "Restart",
        Role::Operate,
    ),
    (Action::StopContainer, "stop-container", "Stop", Role::All),
    (
        Action::RemoveContainer,
        "remove-container",
        "Remove",
        Role::All,
    ),
    (Action::Drain, "drain", "Drain", Role::All),
    (Action::Activate, "activate", "Take work again", Role::All),
];

/// The buttons and links of one object.
#[derive(Debug, Template)]
#[template(path = "buttons.html")]
pub(super) struct Buttons<'a> {
    name: &'a str,
    actions: Vec<(Action, &'static str, &'static str)>,
    /// The number in the field for scaling.
    pub(super) replicas: u64,
    pub(super) links: Vec<Cell>,
}

impl Action {
    /// The action at an address, and the role that it needs.
    pub fn at(address: &str) -> Option<(Self, Role)> {
        let found = ALL.iter().find(|(_, known, ..)| *known == address);
        found.map(|(action, .., role)| (*action, *role))
    }

    /// Returns true if a second click is asked for.
    fn is_final(self) -> bool {
        matches!(self, Self::RemoveService | Self::RemoveContainer)
    }
}

impl<'a> Buttons<'a> {
    /// The buttons for those of `wanted` that the role allows.
    pub(super) fn new(name: &'a str, wanted: &[Action], role: Role) -> Self {
        let allowed = ALL
            .into_iter()
            .filter(|(action, .., needs)| wanted.contains(action) && role >= *needs);
        let actions = allowed.map(|(action, address, words, _)| (action, address, words));
        Self {
            name,
            actions: actions.collect(),
            replicas: 0,
            links: Vec::new(),
        }
    }
}
