//! The network path between one manager and one host, with its cuts, packet loss and latency.
//!
//! **Invariant**: an undisturbed link takes no time and draws no random number.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fake_engine::checker::restarts::Cause;
use raft_store::sim::SeededRng;

use crate::faults::Effect;
use crate::steps::Steps;

/// TCP repeats a connection attempt after this time, and doubles it each time.
const SYN_TIMEOUT: Duration = Duration::from_secs(1);
/// TCP retransmits data after this time plus one round trip.
const MIN_RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// The direction of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    ToHost,
    ToManager,
}

/// The state of a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Clear,
    /// No packet passes.
    Cut,
    /// No packet reaches the host.
    DropsRequests,
    /// No packet reaches the manager.
    DropsResponses,
    /// This percentage of packets is lost, in each direction.
    Lossy(u64),
    /// A round trip takes this long.
    Slow(Duration),
}

impl Condition {
    /// Returns true if no request can get a response.
    pub(super) const fn is_cut(self) -> bool {
        matches!(self, Self::Cut | Self::DropsRequests | Self::DropsResponses)
    }

    /// Returns the effect to count when a packet is disturbed.
    pub(super) const fn effect(self) -> Option<Effect> {
        match self {
            Self::Clear => None,
            Self::Cut => Some(Effect::IsolatedManager),
            Self::DropsRequests => Some(Effect::DroppedRequest),
            Self::DropsResponses => Some(Effect::DroppedResponse),
            Self::Lossy(_) => Some(Effect::LostPacket),
            Self::Slow(_) => Some(Effect::DelayedPacket),
        }
    }

    /// Returns a description for the trace.
    pub(super) fn describe(self) -> String {
        match self {
            Self::Clear => "works".to_owned(),
            Self::Cut => "is cut".to_owned(),
            Self::DropsRequests => "drops requests".to_owned(),
            Self::DropsResponses => "drops responses".to_owned(),
            Self::Lossy(percent) => format!("loses {percent}% of packets"),
            Self::Slow(round_trip) => format!("has {round_trip:?} of latency"),
        }
    }
}

/// The path between one manager and one host.
#[derive(Debug)]
pub(super) struct Link {
    host: String,
    state: Mutex<State>,
    steps: Arc<Steps>,
}

#[derive(Debug)]
struct State {
    condition: Condition,
    rng: SeededRng,
}

impl Link {
    pub(super) fn new(host: String, rng: SeededRng, steps: Arc<Steps>) -> Self {
        let condition = Condition::Clear;
        let state = Mutex::new(State { condition, rng });
        Self { host, state, steps }
    }

    pub(super) fn condition(&self) -> Condition {
        self.lock().condition
    }

    /// Changes the condition. Lost data arrives with its next retransmission, not at once.
    pub(super) fn set(&self, condition: Condition) {
        let before = std::mem::replace(&mut self.lock().condition, condition);
        if before.is_cut() != condition.is_cut() {
            let faults = &self.steps.faults;
            faults.set_outage(&self.host, Cause::Unreachable, condition.is_cut());
        }
    }

    /// Sends one packet. Returns its travel time, or `None` if it is lost.
    pub(super) fn transmit(&self, direction: Direction) -> Option<Duration> {
        let mut state = self.lock();
        let condition = state.condition;
        let travel = match condition {
            Condition::Cut => None,
            Condition::DropsRequests if direction == Direction::ToHost => None,
            Condition::DropsResponses if direction == Direction::ToManager => None,
            Condition::Lossy(percent) if state.rng.below(100) < percent => None,
            Condition::Slow(round_trip) => Some(round_trip / 2),
            _ => return Some(Duration::ZERO),
        };
        drop(state);
        if let Some(effect) = condition.effect() {
            self.steps.faults.count(effect);
        }
        travel
    }

    /// Returns the time after which lost data is first retransmitted.
    pub(super) fn retransmission_timeout(&self) -> Duration {
        match self.condition() {
            Condition::Slow(round_trip) => MIN_RETRANSMISSION_TIMEOUT + round_trip,
            _ => MIN_RETRANSMISSION_TIMEOUT,
        }
    }

    /// Waits for a TCP handshake. It never gives up: the caller has the timeout.
    pub(super) async fn handshake(&self) {
        let mut backoff = SYN_TIMEOUT;
        loop {
            let there = self.transmit(Direction::ToHost);
            match there.and_then(|there| Some(there + self.transmit(Direction::ToManager)?)) {
                Some(Duration::ZERO) => return,
                Some(round_trip) => return tokio::time::sleep(round_trip).await,
                None => tokio::time::sleep(backoff).await,
            }
            backoff = backoff.saturating_mul(2);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::network::connect_over;
    use flotilla_runtime::clock;

    fn link(condition: Condition) -> Arc<Link> {
        let link = Link::new("n1".to_owned(), SeededRng::new(1), Arc::new(Steps::new()));
        link.set(condition);
        Arc::new(link)
    }

    /// Returns the milliseconds until `work` is done, if the link is repaired after 2.5 s.
    async fn millis(link: &Link, work: impl Future<Output = ()>) -> u128 {
        let began = clock::instant();
        let timed = async {
            work.await;
            clock::instant().duration_since(began).as_millis()
        };
        let repair = async {
            tokio::time::sleep(Duration::from_millis(2500)).await;
            link.set(Condition::Clear);
        };
        futures_util::future::join(timed, repair).await.0
    }

    /// Compares the times of a handshake, a request and a response.
    async fn check(condition: Condition, expected: [u128; 3]) {
        let path = link(condition);
        let mut times = vec![millis(&path, path.handshake()).await];
        for is_request in [true, false] {
            let path = link(condition);
            let (manager, host, _) = connect_over(&path);
            let (mut from, mut to) = match is_request {
                true => (manager, host),
                false => (host, manager),
            };
            let send = async {
                from.write_all(b"hello").await.expect("the write succeeds");
                from.shutdown().await.expect("is closed");
                let mut read = Vec::new();
                to.read_to_end(&mut read).await.expect("arrives");
                assert_eq!(read, b"hello");
            };
            times.push(millis(&path, send).await);
        }
        assert_eq!(times, expected, "{condition:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn lost_packets_are_retransmitted_with_backoff() {
        check(Condition::Clear, [0, 0, 0]).await;
        check(Condition::Slow(Duration::from_millis(300)), [300, 150, 150]).await;
        // Handshakes are repeated after 1 and 3 s, data after 0.2, 0.6, 1.4 and 3 s.
        check(Condition::Cut, [3000, 3000, 3000]).await;
        check(Condition::Lossy(100), [3000, 3000, 3000]).await;
        check(Condition::DropsRequests, [3000, 3000, 0]).await;
        check(Condition::DropsResponses, [3000, 0, 3000]).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_reset_does_not_cross_a_cut() {
        let path = link(Condition::Cut);
        let (mut manager, _host, handle) = connect_over(&path);
        handle.reset();
        let read = async { assert!(manager.read(&mut [0]).await.is_err()) };
        assert_eq!(millis(&path, read).await, 3000);
    }

    #[test]
    fn the_configured_share_of_packets_is_lost() {
        let path = link(Condition::Lossy(30));
        let lost = (0..1000).filter(|_| path.transmit(Direction::ToHost).is_none());
        let lost = lost.count() as u64;
        assert!((250..350).contains(&lost), "{lost}");
        assert_eq!(path.steps.faults.times(Effect::LostPacket), lost);
    }
}
