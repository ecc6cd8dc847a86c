//! Decides whether a switch is to be told something now, and what follows once it was.
//!
//! **Invariant**: a switch is told one thing at a time, each with a higher revision than the one before. So no answer about one
//! is taken for an answer about the next.

use std::collections::BTreeMap;

use flotilla_model::ContainerId;

/// What switches are known to have, and which of them are being told something.
#[derive(Debug, Default)]
pub(crate) struct SwitchesTold {
    known: BTreeMap<ContainerId, Known>,
    /// True for those that are to be told more afterwards.
    busy: BTreeMap<ContainerId, bool>,
}

/// What a switch is known to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    /// The revision of its configuration.
    pub(crate) revision: u64,
    /// The hash of the rest. `None` if this manager did not send it, or does not know whether it arrived.
    pub(crate) content: Option<u64>,
}

/// What follows after a switch was told something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Nothing, until something changes.
    Rest,
    /// Something has changed meanwhile.
    Tell,
    /// Another attempt after a pause.
    TellLater,
}

impl SwitchesTold {
    /// Begins to tell a switch something, and returns the revision for it. `None` if the switch has it already, or is still
    /// being told something else. `revision` is the lowest that will do.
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

    /// Records what a switch has after it was told something. `None` if another manager tells it by now.
    pub(crate) fn end(&mut self, switch: ContainerId, known: Option<Known>) -> Next {
        let has_more = self.busy.remove(&switch) == Some(true);
        if let Some(known) = known {
            self.known.insert(switch, known);
        }
        match known.and_then(|known| known.content) {
            None => Next::TellLater,
            Some(_) if has_more => Next::Tell,
            Some(_) => Next::Rest,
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
    fn a_switch_is_told_what_it_does_not_have() {
        let mut told = SwitchesTold::default();
        assert_eq!(told.begin(SWITCH, 7, 100), Some(100));
        assert_eq!(told.end(SWITCH, has(100, Some(7))), Next::Rest);
        assert_eq!(told.begin(SWITCH, 7, 105), None);
        // The state is the same, and a container has another address.
        assert_eq!(told.begin(SWITCH, 8, 100), Some(101));
        assert_eq!(told.begin(SWITCH, 9, 100), None);
        assert_eq!(told.end(SWITCH, has(101, Some(8))), Next::Tell);
        assert_eq!(told.begin(SWITCH, 9, 110), Some(110));
    }

    #[test]
    fn a_switch_with_a_later_revision_is_told_again_above_it() {
        let mut told = SwitchesTold::default();
        assert_eq!(told.begin(SWITCH, 7, 100), Some(100));
        assert_eq!(told.end(SWITCH, has(500, None)), Next::TellLater);
        assert_eq!(told.begin(SWITCH, 7, 100), Some(501));
        // Another manager leads.
        assert_eq!(told.end(SWITCH, None), Next::TellLater);
        assert_eq!(told.begin(SWITCH, 7, 100), Some(501));
    }
}
