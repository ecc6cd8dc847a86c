//! Chooses the flows to drop when a UDP port has too many.
//!
//! Most flows are one request and one reply, as in DNS. These go first, so that a burst of them leaves calls, games and
//! tunnels alone.
//!
//! **Invariant**: the newest flows stay, since their replies may still be on the way.

use std::time::Instant;

/// One flow in this many is dropped at a time, so that the cost of choosing is constant for each new flow.
const BATCH: usize = 16;
/// Short flows alone are dropped while at least one flow in this many is short.
const SHORT: usize = 4;
/// Datagrams from its client that make a flow long-lived. A resolver sends two, for A and AAAA.
const LONG_LIVED: u8 = 3;

/// How a flow has been used.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    /// The time of the last datagram in either direction.
    pub(super) last: Instant,
    /// Datagrams from the client. Saturates.
    pub(super) received: u8,
}

/// Returns the keys of the flows to drop.
pub(super) fn choose<K>(mut flows: Vec<(K, Usage)>) -> Vec<K> {
    let count = flows.len().div_ceil(BATCH);
    let is_short = |flow: &(K, Usage)| flow.1.received < LONG_LIVED;
    if flows.iter().filter(|flow| is_short(flow)).count() * SHORT >= flows.len() {
        flows.retain(is_short);
    }
    if count < flows.len() {
        flows.select_nth_unstable_by_key(count, |(_, usage)| usage.last);
    }
    flows.into_iter().take(count).map(|(key, _)| key).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::runtime;

    /// Flows are numbered from the oldest, and the first `long_lived` have had many datagrams.
    fn dropped(flows: u64, long_lived: u64) -> Vec<u64> {
        let start = runtime::instant();
        let usage = |number| Usage {
            last: start + Duration::from_secs(number),
            received: if number < long_lived { 9 } else { 1 },
        };
        let mut dropped = choose((0..flows).rev().map(|it| (it, usage(it))).collect());
        dropped.sort_unstable();
        dropped
    }

    #[test]
    fn the_oldest_short_flows_are_dropped_first() {
        assert_eq!(dropped(32, 0), [0, 1]);
        assert_eq!(dropped(32, 24), [24, 25]);
        // The few short flows are the newest, and may still wait for their replies.
        assert_eq!(dropped(32, 30), [0, 1]);
        assert_eq!(dropped(1, 1), [0]);
        assert!(dropped(0, 0).is_empty());
    }
}
