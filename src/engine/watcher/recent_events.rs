//! Recognises events that an engine sends again. A resumed stream starts a second early.
//!
//! **Invariant**: events are the same only if time and content are.

use std::collections::VecDeque;

use api_compat::event::Event;

use crate::stale_images::{Key, key};

/// Nanoseconds for which an event is remembered.
const REMEMBERED: i64 = 2_000_000_000;
/// Limit for the events that are remembered.
const AT_MOST: usize = 4096;

/// The events of the last seconds.
#[derive(Debug, Default)]
pub(super) struct RecentEvents {
    newest: Option<i64>,
    events: VecDeque<Key>,
}

impl RecentEvents {
    /// The engine's time of the newest event, from which a new stream resumes.
    pub(super) fn newest(&self) -> Option<i64> {
        self.newest
    }

    /// The events, in the order in which they came.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Key> {
        self.events.iter()
    }

    /// Notes an event. Returns false if it was noted before.
    pub(super) fn note(&mut self, event: &Event<'_>) -> bool {
        let key = key(event);
        if self.iter().rev().any(|known| *known == key) {
            return false;
        }
        let newest = self.newest.unwrap_or(key.0).max(key.0);
        self.newest = Some(newest);
        self.events.push_back(key);
        let is_old = |first: &Key| first.0 < newest.saturating_sub(REMEMBERED);
        while self.events.len() > AT_MOST || self.events.front().is_some_and(is_old) {
            self.events.pop_front();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_counts_once() {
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
