//! The record of what has happened in the cluster, and why.
//!
//! **Invariant**: it is bounded, and no decision depends on it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use api_compat::protocol::hidden::without_values;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::admin_api::Decision;
use crate::{RequestId, Task};

/// Maximum number of entries per kind, so that a flood of creates cannot evict a node loss.
const MAX_ENTRIES: usize = 1000;
/// Maximum length of a text. A refusal may list a thousand nodes.
const TEXT_BYTES: usize = 600;

/// The kind of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A container was placed, renamed or removed.
    Container,
    /// A create was refused, or a task or a move failed.
    Failure,
    /// A container, task or volume left its node.
    Move,
    /// A service was created, updated or removed.
    Service,
    /// The number of a service's replicas was changed, or autoscaling was held back.
    Scaling,
    /// A node was added, removed or changed.
    Node,
    /// An alert began or ended.
    Alert,
}

impl Kind {
    /// Returns the kind in one word.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Failure => "failure",
            Self::Move => "move",
            Self::Service => "service",
            Self::Scaling => "scaling",
            Self::Node => "node",
            Self::Alert => "alert",
        }
    }
}

/// The object that an entry refers to. Identified by name, because a rescheduled container gets a new ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The time.
    pub at: Timestamp,
    /// The kind.
    pub kind: Kind,
    /// The event: "web moved from alpha to beta".
    pub what: String,
    /// The reason, such as "alpha was lost". Empty if it is unknown or a user requested the change.
    #[serde(deserialize_with = "crate::stored_error::read")]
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
        self.why = shortened(&without_values(why));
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
#[derive(Debug, Clone, Default)]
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

    /// Returns all entries in the order in which they were added.
    pub fn oldest_first(&self) -> Vec<Entry> {
        let all = self.newest(|_| true).into_iter().rev();
        all.map(Arc::unwrap_or_clone).collect()
    }

    /// Returns the matching entries, newest first.
    pub fn newest(&self, is_wanted: impl Fn(&Entry) -> bool) -> Vec<Arc<Entry>> {
        let all = self.kinds.values().flatten();
        let mut found: Vec<_> = all.filter(|(_, entry)| is_wanted(entry)).collect();
        found.sort_by_key(|(number, _)| Reverse(*number));
        found.iter().map(|(_, entry)| Arc::clone(entry)).collect()
    }
}

/// The numbers of the entries are not stored, so they do not count.
impl PartialEq for History {
    fn eq(&self, other: &Self) -> bool {
        self.newest(|_| true) == other.newest(|_| true)
    }
}

impl Extend<Entry> for History {
    fn extend<I: IntoIterator<Item = Entry>>(&mut self, entries: I) {
        entries.into_iter().for_each(|entry| self.add(entry));
    }
}

/// A scheduling decision, with the request that it was made for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredDecision {
    /// The request of the container's placement.
    pub request: RequestId,
    /// The decision.
    pub decision: Decision,
}

/// The end of a failed task's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedTask {
    /// The task, as it was when it had failed.
    pub task: Task,
    /// The lines, as engines send them with timestamps and details.
    pub lines: Vec<LogLine>,
}

/// A line of a log. Bytes that are not UTF-8 are replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// True if it was written to standard error.
    pub is_stderr: bool,
    /// The timestamp, the details and the text, separated by spaces.
    pub raw: String,
}

impl FailedTask {
    /// Returns the size of the log.
    pub fn bytes(&self) -> usize {
        self.lines.iter().map(|line| line.raw.len()).sum()
    }

    /// Returns the log without timestamps and details.
    pub fn text(&self) -> String {
        self.lines.iter().map(LogLine::text).collect()
    }
}

impl LogLine {
    /// Returns what the task has written.
    pub fn text(&self) -> &str {
        self.raw.splitn(3, ' ').last().unwrap_or_default()
    }
}

/// Cuts a text to the length of an entry.
pub fn shortened(text: &str) -> String {
    match text.len() > TEXT_BYTES {
        true => format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES)]),
        false => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_evicted_per_kind() {
        let mut history = History::default();
        let at = Timestamp::UNIX_EPOCH;
        history.add(Entry::new(at, Kind::Node, "lost"));
        for number in 0..3000 {
            history.add(
                Entry::new(at, Kind::Container, &number.to_string()).because(&"a€".repeat(999)),
            );
        }
        let all = history.newest(|_| true);
        assert_eq!(
            (all.len(), &*all[0].what, &*all[MAX_ENTRIES].what),
            (MAX_ENTRIES + 1, "2999", "lost")
        );
        assert!(all[0].why.len() <= TEXT_BYTES + "…".len());
    }
}
