//! Path MTU discovery with padded probes, so that it does not depend on ICMP. Sizes are those of containers' packets.
//!
//! A round is a few large probes and a small one. It counts only if the small one returns, so an outage does not lower
//! the MTU. Once the MTU is known, each round tests it and one byte more, which detects changes in both directions.

/// The size that every path is assumed to carry: it fits into 576 bytes, even through a relay.
pub(crate) const FLOOR: u16 = 472;
const PROBES_PER_ROUND: u16 = 8;
/// The number of consecutive failed rounds that start a new search.
const MAX_MISSES: u8 = 3;

#[derive(Debug)]
pub(crate) struct Discovery {
    /// The largest size of interest.
    ceiling: u16,
    /// The largest size that is known to pass.
    low: u16,
    /// The largest size that may pass.
    high: u16,
    measured: Option<u16>,
    misses: u8,
    round: u8,
    /// The probes of this round that have not returned, in ascending order.
    pending: Vec<u16>,
    is_round_complete: bool,
}

impl Discovery {
    pub(crate) fn new(ceiling: u16) -> Self {
        let ceiling = ceiling.max(FLOOR);
        Self {
            ceiling,
            low: FLOOR,
            high: ceiling,
            measured: None,
            misses: 0,
            round: 0,
            pending: Vec::new(),
            is_round_complete: false,
        }
    }

    /// Returns the largest size that is safe to send now.
    pub(crate) fn limit(&self) -> u16 {
        self.low
    }

    /// Returns the result of the last search.
    pub(crate) fn measured(&self) -> Option<u16> {
        self.measured
    }

    pub(crate) fn round(&self) -> u8 {
        self.round
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.low == self.high && self.misses == 0
    }

    pub(crate) fn set_ceiling(&mut self, ceiling: u16) {
        if self.ceiling != ceiling.max(FLOOR) {
            self.ceiling = ceiling;
            self.restart();
        }
    }

    /// Discards all results.
    pub(crate) fn restart(&mut self) {
        *self = Self {
            round: self.round.wrapping_add(1),
            ..Self::new(self.ceiling)
        };
    }

    /// Returns the sizes to probe. Repeats a round until it is complete.
    pub(crate) fn next_probes(&mut self) -> Vec<u16> {
        if std::mem::take(&mut self.is_round_complete) {
            self.conclude();
        }
        self.pending = match self.high - self.low {
            0 => (self.low..=self.ceiling).take(2).collect(),
            span => {
                let step = span.div_ceil(PROBES_PER_ROUND);
                (self.low + 1..=self.high)
                    .rev()
                    .step_by(step.into())
                    .collect()
            }
        };
        self.pending.sort_unstable();
        self.pending.clone()
    }

    /// Records that a probe has returned.
    pub(crate) fn acknowledge(&mut self, round: u8, size: u16) {
        if round != self.round || size > self.ceiling {
            return;
        }
        self.is_round_complete |= size == 0;
        self.pending.retain(|pending| *pending > size);
        self.low = self.low.max(size);
        if self.low > self.high {
            self.high = self.ceiling;
        }
        if self.low == self.high && size == self.low {
            self.measured = Some(size);
        }
    }

    fn conclude(&mut self) {
        self.round = self.round.wrapping_add(1);
        match self.pending.first() {
            Some(lost) if *lost <= self.low => self.misses += 1,
            Some(lost) => (self.high, self.misses) = (lost - 1, 0),
            None => self.misses = 0,
        }
        if self.misses == MAX_MISSES {
            self.restart();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs rounds over a path that carries this size, or nothing.
    fn probe(discovery: &mut Discovery, path: Option<u16>, rounds: usize) {
        for _ in 0..rounds {
            let sizes = discovery.next_probes().into_iter().chain([0]);
            for size in sizes.filter(|size| Some(*size) <= path) {
                discovery.acknowledge(discovery.round(), size);
            }
        }
    }

    #[test]
    fn finds_every_size_without_exceeding_it() {
        for path in FLOOR..=1500 {
            let mut discovery = Discovery::new(1440);
            for _ in 0..6 {
                probe(&mut discovery, Some(path), 1);
                assert!(discovery.limit() <= path);
            }
            assert_eq!(discovery.measured(), Some(path.min(1440)));
        }
    }

    #[test]
    fn follows_changes_but_ignores_an_outage() {
        let mut discovery = Discovery::new(1440);
        for (path, expected) in [
            (Some(1440), 1440),
            (None, 1440),
            (Some(1200), 1200),
            (Some(1300), 1300),
        ] {
            probe(&mut discovery, path, 12);
            assert_eq!(discovery.measured(), Some(expected));
        }
    }
}
