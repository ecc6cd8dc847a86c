//! A human-readable log of recent placements, moves, updates and node losses, with their reasons.
//!
//! Most entries are derived from the difference between two states ([`changes`]), so every manager has them. The
//! control layer adds the rest.
//!
//! **Invariant**: the history is bounded and kept only in memory. No decision depends on it.

mod changes;
mod services;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jiff::Timestamp;

pub use changes::changes;

/// Maximum number of entries per kind, so that a flood of creates cannot evict a node loss.
const MAX_ENTRIES: usize = 1000;
/// Maximum length of a text. A refusal may list a thousand nodes.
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
    /// A node was added, removed or changed.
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

    /// Returns the kind in one word.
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

/// The object that an entry refers to. Identified by name, because a rescheduled container gets a new ID.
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
    /// Returns the subject for a container. A task shares it with the tasks that it replaces.
    pub fn container(name: &str, is_task: bool) -> Self {
        let slot = name.rsplit_once('.').filter(|_| is_task);
        Self::Container(slot.map_or(name, |(slot, _)| slot).to_owned())
    }

    /// Returns the subject's name.
    pub fn name(&self) -> &str {
        let (Self::Container(name) | Self::Service(name) | Self::Node(name)) = self;
        name
    }
}

/// One event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The time.
    pub at: Timestamp,
    /// The kind.
    pub kind: Kind,
    /// The event: "web moved from alpha to beta".
    pub what: String,
    /// The reason, such as "alpha was lost". Empty if it is unknown or a user requested the change.
    pub why: String,
    /// The objects whose pages show this entry.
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
    /// Adds an entry, evicting the oldest of its kind if necessary.
    pub fn add(&mut self, entry: Entry) {
        let entries = self.kinds.entry(entry.kind).or_default();
        if entries.len() == MAX_ENTRIES {
            entries.pop_front();
        }
        self.added += 1;
        entries.push_back((self.added, Arc::new(entry)));
    }

    /// Returns the matching entries, newest first.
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
