//! The writes to the volume, and the check that they form one history.
//!
//! **Invariant**: each write continues the previous one, wherever that was. Only a promotion may go back, and then the
//! former data never has a writer again.

use std::fmt;

/// The content of a volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Data {
    /// The number of the last promotion that it descends from.
    generation: u64,
    writes: u64,
}

impl Data {
    /// Reads what [`fmt::Display`] has written. Any other text is an empty volume.
    pub(super) fn parse(text: &str) -> Self {
        let numbers = text.split_once(':');
        let data = numbers.and_then(|(generation, writes)| {
            Some(Self {
                generation: generation.parse().ok()?,
                writes: writes.parse().ok()?,
            })
        });
        data.unwrap_or_default()
    }

    pub(super) fn is_empty(self) -> bool {
        self == Self::default()
    }
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.generation, self.writes)
    }
}

/// The writes on all hosts.
#[derive(Debug, Default)]
pub(crate) struct History {
    latest: Data,
    /// The number of promoted copies.
    pub(crate) promotions: u64,
    /// The number of writes.
    pub(crate) writes: u64,
}

impl History {
    /// Returns the content after a write.
    pub(super) fn write(&mut self, data: Data) -> Data {
        let next = Data {
            writes: data.writes + 1,
            ..data
        };
        if self.is_current(data) {
            self.latest = next;
        }
        self.writes += 1;
        next
    }

    /// Returns the content of a promoted copy, and the number of writes that it lacks.
    pub(super) fn promote(&mut self, copy: Data) -> (Data, u64) {
        self.promotions += 1;
        let promoted = Data {
            generation: self.promotions,
            ..copy
        };
        (promoted, self.latest.writes.saturating_sub(copy.writes))
    }

    /// Returns true if a writer may continue on this content.
    pub(super) fn is_current(&self, data: Data) -> bool {
        data == self.latest || data.generation > self.latest.generation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_promotion_may_lose_writes() {
        let mut history = History::default();
        let copy = history.write(Data::default());
        let former = history.write(copy);
        assert_eq!(Data::parse(&former.to_string()), former);
        let current = [former, copy, Data::default()].map(|it| history.is_current(it));
        assert_eq!(current, [true, false, false]);

        let (promoted, lost) = history.promote(copy);
        assert!(lost == 1 && history.is_current(former) && history.is_current(promoted));
        history.write(promoted);
        assert!(!history.is_current(former) && !history.is_current(promoted));
    }
}
