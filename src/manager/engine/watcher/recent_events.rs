//! Deduplicates events. A resumed stream overlaps the previous one.
//!
//! **Invariant**: two events are duplicates only if both time and content match.

use std::collections::VecDeque;

use api_compat::system::event::Event;

use crate::stale_images::{EventKey, key};

/// Nanoseconds by which a resumed stream overlaps the previous one, because events may be sent out of order.
pub(super) const OVERLAP_NANOS: i64 = 1_000_000_000;
/// Nanoseconds for which an event is remembered.
const RETENTION_NANOS: i64 = 2_000_000_000;
/// Maximum number of events kept.
const MAX_EVENTS: usize = 4096;

/// The events of the last seconds.
#[derive(Debug, Default)]
pub(super) struct RecentEvents {
    newest: Option<i64>,
    events: VecDeque<EventKey>,
}

impl RecentEvents {
    /// Returns the engine's time of the newest event, from which a new stream resumes.
    pub(super) fn newest(&self) -> Option<i64> {
        self.newest
    }

    /// Returns the events in order of arrival.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &EventKey> {
        self.events.iter()
    }

    /// Records an event. Returns false for a duplicate.
    pub(super) fn note(&mut self, event: &Event<'_>) -> bool {
        let key = key(event);
        if self.iter().rev().any(|known| *known == key) {
            return false;
        }
        let newest = self.newest.unwrap_or(key.0).max(key.0);
        self.newest = Some(newest);
        self.events.push_back(key);
        let is_old = |first: &EventKey| first.0 < newest.saturating_sub(RETENTION_NANOS);
        while self.events.len() > MAX_EVENTS || self.events.front().is_some_and(is_old) {
            self.events.pop_front();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_events_are_ignored() {
        let mut recent = RecentEvents::default();
        let mut check = |action: &str, millis: i64, expected: bool| {
            let line = format!(
                r#"{{"Type":"container","Action":"{action}","Actor":{{"ID":"a"}},"timeNano":{}}}"#,
                millis * 1_000_000
            );
            let event = Event::parse(line.as_bytes()).expect("an event");
            assert_eq!(recent.note(&event), expected, "{action} at {millis}");
        };
        check("start", 1000, true);
        check("start", 1000, false);
        check("die", 1000, true);
        check("start", 1500, true);
        // An engine may send an older event later.
        check("kill", 900, true);
        check("kill", 900, false);
        check("start", 1000, false);
        check("start", 3400, true);
        assert_eq!(recent.newest(), Some(3_400_000_000));
        assert_eq!(recent.iter().count(), 3);
    }
}
