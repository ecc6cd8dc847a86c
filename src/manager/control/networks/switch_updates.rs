//! Tracks the configuration of each switch, and decides when to send an update.
//!
//! **Invariant**: a switch receives one update at a time, with increasing revisions, so a response is never attributed
//! to the wrong update.

use std::collections::BTreeMap;

use flotilla_model::ContainerId;

/// The known configurations of switches, and the updates in progress.
#[derive(Debug, Default)]
pub(crate) struct UpdateTracker {
    known: BTreeMap<ContainerId, Known>,
    /// Switches with an update in progress. The value is true if another update is pending.
    busy: BTreeMap<ContainerId, bool>,
}

/// A switch's last known configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    /// The revision of its configuration.
    pub(crate) revision: u64,
    /// The hash of the rest. `None` if this manager did not send it, or does not know whether it arrived.
    pub(crate) content: Option<u64>,
}

/// The next step after an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Nothing, until something changes.
    Idle,
    /// Something has changed meanwhile.
    SendAgain,
    /// Another attempt after a pause.
    RetryLater,
}

impl UpdateTracker {
    /// Begins an update and returns its revision, which is at least `revision`. Returns `None` if the switch is up to
    /// date or another update is in progress.
    pub(crate) fn begin(
        &mut self,
        switch: ContainerId,
        content: u64,
        revision: u64,
    ) -> Option<u64> {
        if let Some(has_more) = self.busy.get_mut(&switch) {
            *has_more = true;
            return None;
        }
        let known = self.known.get(&switch);
        if known.is_some_and(|known| known.content == Some(content)) {
            return None;
        }
        self.busy.insert(switch, false);
        let above = known.map_or(0, |known| known.revision.saturating_add(1));
        Some(revision.max(above))
    }

    /// Records a switch's configuration after an update. `known` is `None` if another leader has taken over.
    pub(crate) fn end(&mut self, switch: ContainerId, known: Option<Known>) -> Next {
        let has_more = self.busy.remove(&switch) == Some(true);
        if let Some(known) = known {
            self.known.insert(switch, known);
        }
        match known.and_then(|known| known.content) {
            None => Next::RetryLater,
            Some(_) if has_more => Next::SendAgain,
            Some(_) => Next::Idle,
        }
    }

    /// Forgets switches that are gone.
    pub(crate) fn retain(&mut self, is_there: impl Fn(&ContainerId) -> bool) {
        self.known.retain(|switch, _| is_there(switch));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SWITCH: ContainerId = ContainerId::from_bytes([1; 32]);

    fn has(revision: u64, content: Option<u64>) -> Option<Known> {
        Some(Known { revision, content })
    }

    #[test]
    fn only_changed_configurations_are_sent() {
        let mut tracker = UpdateTracker::default();
        assert_eq!(tracker.begin(SWITCH, 7, 100), Some(100));
        assert_eq!(tracker.end(SWITCH, has(100, Some(7))), Next::Idle);
        assert_eq!(tracker.begin(SWITCH, 7, 105), None);
        // The state is the same, and a container has another address.
        assert_eq!(tracker.begin(SWITCH, 8, 100), Some(101));
        assert_eq!(tracker.begin(SWITCH, 9, 100), None);
        assert_eq!(tracker.end(SWITCH, has(101, Some(8))), Next::SendAgain);
        assert_eq!(tracker.begin(SWITCH, 9, 110), Some(110));
    }

    #[test]
    fn update_is_resent_above_a_newer_revision() {
        let mut tracker = UpdateTracker::default();
        assert_eq!(tracker.begin(SWITCH, 7, 100), Some(100));
        assert_eq!(tracker.end(SWITCH, has(500, None)), Next::RetryLater);
        assert_eq!(tracker.begin(SWITCH, 7, 100), Some(501));
        // Another manager leads.
        assert_eq!(tracker.end(SWITCH, None), Next::RetryLater);
        assert_eq!(tracker.begin(SWITCH, 7, 100), Some(501));
    }
}
