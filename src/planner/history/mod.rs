//! The cluster's recent past in words: decisions, moves, updates and losses, each with its reason.
//!
//! Most entries follow from the difference between two states ([`changes`]), so each manager has them. Other code adds its own
//! with [`Manager::record`](flotilla_control::Manager::record).
//!
//! **Invariant**: the history is in memory only and has a limit. Nothing is decided from it.

mod changes;
mod services;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jiff::Timestamp;

pub use changes::changes;

/// The number of entries that are kept of each kind. So a flood of creates does not push out the loss of a node.
const KEPT: usize = 1000;
/// Limit for one text. A refusal may name a thousand nodes.
const TEXT_BYTES: usize = 600;

/// The kind of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A container was placed, renamed or removed.
    Container,
    /// A create was refused, or a task or a move failed.
    Failure,
    /// A container, task or volume left its node.
    Move,
    /// A service was created, scaled, updated or removed.
    Service,
    /// A node came, went or was changed.
    Node,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 5] = [
        Self::Node,
        Self::Move,
        Self::Service,
        Self::Failure,
        Self::Container,
    ];

    /// The kind in one word.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Failure => "failure",
            Self::Move => "move",
            Self::Service => "service",
            Self::Node => "node",
        }
    }
}

/// Something that an entry is about. It goes by name, since a container that moves gets a new id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A container, or all tasks of one slot, such as `web.1`.
    Container(String),
    /// A service.
    Service(String),
    /// A node.
    Node(String),
}

impl Subject {
    /// The subject for a container. A task shares it with the tasks that it replaces.
    pub fn container(name: &str, is_task: bool) -> Self {
        let slot = name.rsplit_once('.').filter(|_| is_task);
        Self::Container(slot.map_or(name, |(slot, _)| slot).to_owned())
    }

    /// The subject's name.
    pub fn name(&self) -> &str {
        let (Self::Container(name) | Self::Service(name) | Self::Node(name)) = self;
        name
    }
}

/// One thing that has happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The time.
    pub at: Timestamp,
    /// The kind.
    pub kind: Kind,
    /// The event: "web moved from alpha to beta".
    pub what: String,
    /// The reason: "alpha was lost". Empty if a user asked for it, or if it is not known.
    pub why: String,
    /// The things on whose pages it is shown.
    pub subjects: Vec<Subject>,
}

impl Entry {
    /// Creates an entry without a reason and without subjects.
    pub fn new(at: Timestamp, kind: Kind, what: &str) -> Self {
        Self {
            at,
            kind,
            what: shortened(what),
            why: String::new(),
            subjects: Vec::new(),
        }
    }

    /// Sets the reason.
    #[must_use]
    pub fn because(mut self, why: &str) -> Self {
        self.why = shortened(why);
        self
    }

    /// Adds subjects.
    #[must_use]
    pub fn about(mut self, subjects: impl IntoIterator<Item = Subject>) -> Self {
        let subjects = subjects.into_iter();
        self.subjects
            .extend(subjects.filter(|one| one.name().len() <= TEXT_BYTES));
        self
    }
}

/// The latest entries.
#[derive(Debug, Default)]
pub struct History {
    /// The entries with their numbers, oldest first.
    kinds: BTreeMap<Kind, VecDeque<(u64, Arc<Entry>)>>,
    added: u64,
}

impl History {
    /// Adds an entry. The oldest of its kind may make room for it.
    pub fn add(&mut self, entry: Entry) {
        let entries = self.kinds.entry(entry.kind).or_default();
        if entries.len() == KEPT {
            entries.pop_front();
        }
        self.added += 1;
        entries.push_back((self.added, Arc::new(entry)));
    }

    /// The wanted entries, newest first.
    pub fn newest(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Arc<Entry>> {
        let all = self.kinds.values().flatten();
        let mut found: Vec<_> = all.filter(|(_, entry)| is_wanted(entry)).collect();
        found.sort_by_key(|(number, _)| Reverse(*number));
        found.iter().map(|(_, entry)| Arc::clone(entry)).collect()
    }
}

fn shortened(text: &str) -> String {
    match text.len() > TEXT_BYTES {
        true => format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES)]),
        false => text.to_owned(),
    }
}
