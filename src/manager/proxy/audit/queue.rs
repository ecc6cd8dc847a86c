//! The audit entries that wait for the disk.
//!
//! **Invariant**: an entry that is not kept is counted in one that is.

use std::collections::BTreeMap;

use flotilla_model::admin_api::{AuditEntry, Verdict};

use super::record::notice;

/// The number of entries that wait for a slow or full disk.
const ENTRIES_MAX: usize = 50_000;
/// The number of unsuccessful requests of one user that are kept per interval. A flood would push out the history.
const FAILURES_MAX: u64 = 120;

#[derive(Debug, Default)]
pub(super) struct Queue {
    entries: Vec<AuditEntry>,
    /// The first entry for which there was no room, and the number of all.
    lost: Option<(AuditEntry, u64)>,
    /// Each user's number of unsuccessful requests in this interval, and the first that was not kept.
    failures: BTreeMap<String, (u64, Option<AuditEntry>)>,
}

impl Queue {
    pub(super) fn add(&mut self, entry: AuditEntry) {
        if matches!(entry.verdict, Verdict::Denied | Verdict::Failed) {
            let (count, first) = self.failures.entry(entry.user.clone()).or_default();
            *count += 1;
            if *count > FAILURES_MAX {
                first.get_or_insert(entry);
                return;
            }
        }
        self.push(entry);
    }

    /// Adds an entry for each user whose unsuccessful requests were only counted.
    pub(super) fn end_interval(&mut self) {
        for (count, first) in std::mem::take(&mut self.failures).into_values() {
            if let Some(mut first) = first {
                first.reason = format!(
                    "this and {} later requests failed or were denied",
                    count - FAILURES_MAX - 1
                );
                self.push(first);
            }
        }
    }

    pub(super) fn take(&mut self) -> Vec<AuditEntry> {
        let mut entries = std::mem::take(&mut self.entries);
        if let Some((first, count)) = self.lost.take() {
            entries.push(notice(
                first.manager,
                first.time,
                "audit.lost",
                format!("{count} entries could not be written"),
            ));
        }
        entries
    }

    /// Returns entries that could not be written to the front.
    pub(super) fn put_back(&mut self, entries: Vec<AuditEntry>) {
        let newer = std::mem::replace(&mut self.entries, entries);
        newer.into_iter().for_each(|entry| self.push(entry));
    }

    fn push(&mut self, entry: AuditEntry) {
        match self.entries.len() < ENTRIES_MAX {
            true => self.entries.push(entry),
            false => self.lost.get_or_insert((entry, 0)).1 += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(user: &str, verdict: Verdict) -> AuditEntry {
        let mut entry = notice(
            "m".into(),
            jiff::Timestamp::UNIX_EPOCH,
            "test",
            String::new(),
        );
        entry.user = user.to_owned();
        entry.verdict = verdict;
        entry
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_hides_nothing_else() {
        let mut queue = Queue::default();
        (0..1000).for_each(|_| queue.add(entry("loud", Verdict::Denied)));
        queue.add(entry("loud", Verdict::Allowed));
        queue.add(entry("quiet", Verdict::Denied));
        queue.end_interval();
        queue.add(entry("loud", Verdict::Denied));
        let entries = queue.take();
        assert_eq!(entries.len(), 124);
        assert_eq!(
            entries[122].reason,
            "this and 879 later requests failed or were denied"
        );
    }

    #[test]
    fn entries_without_room_are_counted() {
        let mut queue = Queue::default();
        (0..ENTRIES_MAX).for_each(|_| queue.add(entry("a", Verdict::Allowed)));
        let unwritten = queue.take();
        (0..3).for_each(|_| queue.add(entry("b", Verdict::Allowed)));
        queue.put_back(unwritten);
        assert_eq!(
            queue.take()[ENTRIES_MAX].reason,
            "3 entries could not be written"
        );
    }
}
