//! The lease that keeps a volume from having writers on two nodes. Times are measured from any fixed moment of the
//! local machine, so the clocks of different hosts need not agree.
//!
//! The volume's node is the [`Holder`], and its standby the [`Grantor`]. If the holder loses the standby but still reaches
//! a leader, that leader starts a new *epoch*. No lease is needed in an epoch until the standby has responded in it, and
//! until then the standby cannot be promoted.
//!
//! **Invariant**: whenever [`Grantor::is_fenced`] is true for an epoch, [`Holder::must_stop`] has been true for it for
//! [`MARGIN`].

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long a grant lasts, from the moment at which it was requested.
pub const LEASE: Duration = Duration::from_secs(8);
/// The time that a holder gets to stop its writers. It also covers clocks that run at different rates.
pub const MARGIN: Duration = Duration::from_millis(1500);
/// The interval between requests.
pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// The time without a grant after which the other side counts as unreachable.
pub const SILENCE: Duration = Duration::from_secs(3);

/// The lease as the volume's node knows it. It must be on disk before the first request in its epoch is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The epoch in which the node obeys the lease.
    pub epoch: u64,
    /// When the last granted request was sent. `None` after a reboot.
    pub renewed: Option<Duration>,
}

impl Holder {
    /// Begins to obey the lease in an epoch.
    pub const fn new(epoch: u64, now: Duration) -> Self {
        Self {
            epoch,
            renewed: Some(now),
        }
    }

    /// Records the grant of a request that was sent at this time.
    pub fn renew(&mut self, epoch: u64, sent: Duration) {
        if epoch == self.epoch {
            self.renewed = self.renewed.max(Some(sent));
        }
    }

    /// Returns the time without a grant.
    pub fn silence(&self, now: Duration) -> Duration {
        self.renewed.map_or(LEASE, |at| now.saturating_sub(at))
    }

    /// Returns true if the writers must not run.
    pub fn must_stop(&self, now: Duration) -> bool {
        self.silence(now) >= LEASE
    }
}

/// The lease as the standby knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grantor {
    /// The latest epoch in which the holder is known to obey the lease.
    pub epoch: Option<u64>,
    granted: Duration,
}

impl Grantor {
    /// Creates a grantor. An earlier process may have granted a request just now.
    pub const fn new(epoch: Option<u64>, now: Duration) -> Self {
        Self {
            epoch,
            granted: now,
        }
    }

    /// Handles a request, which has an epoch if its sender obeys the lease. Returns true if it is granted.
    pub fn request(&mut self, epoch: Option<u64>, is_sealed: bool, now: Duration) -> bool {
        if !is_sealed {
            *self = Self::new(self.epoch.max(epoch), now);
        }
        !is_sealed
    }

    /// Returns the time without a grant.
    pub fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.granted)
    }

    /// Returns true if the holder has stopped its writers, and cannot resume them in this epoch.
    pub fn is_fenced(&self, epoch: u64, is_sealed: bool, now: Duration) -> bool {
        is_sealed && self.epoch == Some(epoch) && self.silence(now) >= LEASE + MARGIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn the_holder_stops_first_however_long_messages_take() {
        for (outward, back) in [(0, 0), (7, 0), (0, 7), (20, 20)] {
            let mut holder = Holder::new(1, at(0));
            let mut grantor = Grantor::new(None, at(0));
            assert!(grantor.request(Some(1), false, at(1 + outward)));
            for now in (1 + outward..100).map(at) {
                if now >= at(1 + outward + back) {
                    holder.renew(1, at(1));
                }
                assert!(!grantor.request(Some(1), true, now));
                assert!(!grantor.is_fenced(1, true, now) || holder.must_stop(now - MARGIN));
            }
            assert!(grantor.is_fenced(1, true, at(100)));
        }
    }

    #[test]
    fn silence_proves_nothing_without_a_seal_or_in_another_epoch() {
        let mut grantor = Grantor::new(None, at(0));
        grantor.request(None, false, at(0));
        assert!(!grantor.is_fenced(1, true, at(60)));
        grantor.request(Some(1), false, at(0));
        assert!(!grantor.is_fenced(1, false, at(60)) && !grantor.is_fenced(2, true, at(60)));
    }

    #[test]
    fn a_reboot_ends_the_lease() {
        let mut holder = Holder {
            epoch: 2,
            renewed: None,
        };
        holder.renew(1, at(0));
        assert!(holder.must_stop(at(0)));
        holder.renew(2, at(0));
        assert!(!holder.must_stop(at(1)));
    }
}
