//! The in-memory tail of the log, which implements Raft's `Storage`.
//!
//! It holds the entries after the last snapshot. With several members it also retains some earlier entries, so that a
//! slightly lagging follower does not need a snapshot.
//!
//! **Invariant**: the entries are contiguous.

use std::cell::Cell;
use std::collections::VecDeque;

use raft::eraftpb;
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::log::MemberId;
use crate::membership::{Members, Role};

/// Limits on the entries retained from before the last snapshot.
const RETAINED_ENTRIES: u64 = 5_000;
const RETAINED_BYTES: u64 = 4 << 20;

/// A position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Position {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

pub(crate) struct MemoryLog {
    /// The hard state at startup.
    hard: eraftpb::HardState,
    /// The position of the last snapshot; zeros if there is none.
    snapshot: Position,
    /// The members at the snapshot.
    members: Members,
    /// The position before the first entry.
    start: Position,
    entries: VecDeque<eraftpb::Entry>,
    /// Total size of the entries after the snapshot in bytes.
    bytes: u64,
    /// Total size of the entries from before the snapshot in bytes.
    retained_bytes: u64,
    /// Whether Raft requested a snapshot that does not exist yet.
    snapshot_requested: Cell<bool>,
}

fn size(entry: &eraftpb::Entry) -> u64 {
    entry.data.len() as u64
}

impl MemoryLog {
    pub(crate) fn new(
        hard: eraftpb::HardState,
        snapshot: Position,
        members: Members,
        entries: VecDeque<eraftpb::Entry>,
    ) -> Self {
        Self {
            hard,
            snapshot,
            members,
            start: snapshot,
            bytes: entries.iter().map(size).sum(),
            entries,
            retained_bytes: 0,
            snapshot_requested: Cell::new(false),
        }
    }

    pub(crate) fn last(&self) -> u64 {
        self.start.index + self.entries.len() as u64
    }

    /// Returns the position of the last snapshot.
    pub(crate) fn snapshot(&self) -> Position {
        self.snapshot
    }

    /// Returns the number and total size of the entries after the last snapshot.
    pub(crate) fn size(&self) -> (u64, u64) {
        (self.last() - self.snapshot.index, self.bytes)
    }

    /// Returns true if a member needs a newer snapshot than the last.
    pub(crate) fn wants_snapshot(&self) -> bool {
        self.snapshot_requested.get()
    }

    pub(crate) fn append(&mut self, entries: &[eraftpb::Entry]) {
        let Some(first) = entries.first() else { return };
        while self.last() >= first.index {
            let dropped = self.entries.pop_back().expect("a log that is not empty");
            self.bytes -= size(&dropped);
        }
        assert_eq!(self.last() + 1, first.index, "a gap in the log");
        self.bytes += entries.iter().map(size).sum::<u64>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Resets the log to a snapshot from another member.
    pub(crate) fn restore(&mut self, snapshot: Position, members: Members) {
        let hard = std::mem::take(&mut self.hard);
        *self = Self::new(hard, snapshot, members, VecDeque::new());
    }

    /// Compacts the log up to `snapshot`. Retains some earlier entries if `has_peers`.
    pub(crate) fn compact(&mut self, snapshot: Position, members: Members, has_peers: bool) {
        if snapshot.index <= self.snapshot.index {
            return;
        }
        let between = self.offset(self.snapshot.index + 1)..self.offset(snapshot.index + 1);
        let between = self.entries.range(between).map(size).sum::<u64>();
        self.bytes -= between;
        self.retained_bytes += between;
        self.snapshot = snapshot;
        self.members = members;
        self.snapshot_requested.set(false);
        while self.start.index < snapshot.index {
            let fits = snapshot.index - self.start.index <= RETAINED_ENTRIES
                && self.retained_bytes <= RETAINED_BYTES;
            if has_peers && fits {
                break;
            }
            let dropped = self.entries.pop_front().expect("a snapshot of the log");
            self.retained_bytes -= size(&dropped);
            self.start = Position {
                index: dropped.index,
                term: dropped.term,
            };
        }
    }

    fn offset(&self, index: u64) -> usize {
        usize::try_from(index - self.start.index - 1).unwrap_or(usize::MAX)
    }
}

/// Converts the membership to Raft's representation.
fn conf_state(members: &Members) -> eraftpb::ConfState {
    let numbers = |role| {
        let members = members.with_role(role);
        members.map(MemberId::raft_id).collect::<Vec<_>>()
    };
    eraftpb::ConfState {
        voters: numbers(Role::Voter),
        learners: numbers(Role::Learner),
        ..Default::default()
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard.clone(), conf_state(&self.members)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.start.index {
            return Err(StorageError::Compacted.into());
        }
        assert!(high <= self.last() + 1, "raft reads beyond its log");
        let mut budget = max_size.into().unwrap_or(u64::MAX);
        let mut first = true;
        let fits = |entry: &&eraftpb::Entry| {
            let fits = first || size(entry) <= budget;
            first = false;
            budget = budget.saturating_sub(size(entry));
            fits
        };
        let range = self.entries.range(self.offset(low)..self.offset(high));
        Ok(range.take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.start.index {
            // A new member must start from a snapshot, because the log does not record the initial membership. So
            // report the start of the log as compacted.
            if index == 0 && !self.entries.is_empty() {
                return Err(StorageError::Compacted.into());
            }
            return Ok(self.start.term);
        }
        if index < self.start.index {
            return Err(StorageError::Compacted.into());
        }
        match self.entries.get(self.offset(index)) {
            Some(entry) => Ok(entry.term),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the last snapshot without its data, which the receiver fetches separately. A member only accepts a
    /// snapshot whose membership includes it.
    fn snapshot(&self, _: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        let mut members = self.members.list().keys();
        if self.snapshot.index == 0 || members.all(|member| member.raft_id() != to) {
            self.snapshot_requested.set(true);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let mut snapshot = eraftpb::Snapshot::new();
        snapshot.set_data(self.members.encode());
        let metadata = snapshot.mut_metadata();
        metadata.set_conf_state(conf_state(&self.members));
        metadata.index = self.snapshot.index;
        metadata.term = self.snapshot.term;
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn entry(index: u64, term: u64) -> eraftpb::Entry {
        eraftpb::Entry {
            index,
            term,
            data: Bytes::from(vec![0; 1000]),
            ..Default::default()
        }
    }

    fn log(last: u64) -> MemoryLog {
        let members = Members::single(MemberId([1; 16]));
        let hard = eraftpb::HardState::default();
        let mut log = MemoryLog::new(hard, Position::default(), members, VecDeque::new());
        log.append(&(1..=last).map(|index| entry(index, 1)).collect::<Vec<_>>());
        log
    }

    fn compact(log: &mut MemoryLog, index: u64, has_peers: bool) {
        let members = log.members.clone();
        log.compact(Position { index, term: 1 }, members, has_peers);
    }

    #[test]
    fn compaction_retains_entries_for_lagging_followers() {
        let mut single = log(10);
        compact(&mut single, 8, false);
        assert_eq!(single.size(), (2, 2000));
        assert_eq!(single.first_index(), Ok(9));

        let mut log = log(9_000);
        compact(&mut log, 8, true);
        assert_eq!(log.size(), (8_992, 8_992_000));
        assert_eq!(log.first_index(), Ok(1));
        compact(&mut log, 8_990, true);
        assert_eq!(log.size(), (10, 10_000));
        let first = log.first_index().expect("known");
        assert_eq!(
            8_991 - first,
            RETAINED_BYTES / 1000,
            "4 MB are reached first"
        );
        compact(&mut log, 5, true);
        assert_eq!(log.size(), (10, 10_000), "an older snapshot");
        log.append(&[entry(8_995, 2)]);
        assert_eq!(log.size(), (5, 5_000));
        assert_eq!(log.term(8_995), Ok(2));
    }

    #[test]
    fn new_member_needs_a_snapshot_that_includes_it() {
        let new = 7;
        let unavailable = StorageError::SnapshotTemporarilyUnavailable;
        let mut log = log(9);
        assert_eq!(log.term(0), Err(StorageError::Compacted.into()));
        assert_eq!(Storage::snapshot(&log, 0, new), Err(unavailable.into()));
        assert!(log.wants_snapshot());
        compact(&mut log, 9, true);
        assert!(!log.wants_snapshot());
        let unavailable = StorageError::SnapshotTemporarilyUnavailable;
        assert_eq!(Storage::snapshot(&log, 0, new), Err(unavailable.into()));
        let known = MemberId([1; 16]).raft_id();
        let snapshot = Storage::snapshot(&log, 0, known).expect("there is one");
        assert_eq!(snapshot.get_metadata().index, 9);
        assert_eq!(Members::decode(snapshot.data), Some(log.members));
    }
}
