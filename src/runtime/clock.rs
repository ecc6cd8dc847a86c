//! The only source of time and randomness, so that a simulator can control both.
//!
//! **Invariant**: in a thread with a simulation, all values from here depend on the seed alone.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use raft_store::sim::SeededRng;
use rand::Rng;

thread_local! {
    static SIMULATED: RefCell<Option<Simulated>> = const { RefCell::new(None) };
}

/// The simulated clock and random numbers of a thread.
struct Simulated {
    started_at: Timestamp,
    from: Instant,
    rng: SeededRng,
}

/// A simulation of clock and randomness for the thread that started it. It ends when dropped.
#[derive(Debug)]
pub struct Simulation(std::marker::PhantomData<*const ()>);

/// Starts a simulation on this thread. The wall clock starts at `started_at` and advances with [`instant`], which tests
/// can pause. `seed` determines all random numbers.
pub fn simulate(started_at: Timestamp, seed: u64) -> Simulation {
    let simulated = Simulated {
        started_at,
        from: instant(),
        rng: SeededRng::new(seed),
    };
    SIMULATED.set(Some(simulated));
    Simulation(std::marker::PhantomData)
}

impl Drop for Simulation {
    fn drop(&mut self) {
        SIMULATED.set(None);
    }
}

/// Returns the wall-clock time.
#[expect(
    clippy::disallowed_methods,
    reason = "all clock reads go through this module"
)]
pub fn now() -> Timestamp {
    let simulated = SIMULATED.with_borrow(|simulated| {
        let simulated = simulated.as_ref()?;
        let elapsed = instant().saturating_duration_since(simulated.from);
        simulated.started_at.checked_add(elapsed).ok()
    });
    simulated.unwrap_or_else(Timestamp::now)
}

/// Returns the monotonic time. It follows tokio's clock, which tests can pause.
pub fn instant() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The cap on timeouts, since a configured value could overflow an [`Instant`].
const MAX_TIMEOUT: Duration = Duration::from_hours(24 * 365 * 100);

/// Returns the instant that is `timeout` from now.
pub fn deadline(timeout: Duration) -> Instant {
    instant() + timeout.min(MAX_TIMEOUT)
}

/// Returns `N` random bytes, for IDs and keys.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let simulated = SIMULATED.with_borrow_mut(|simulated| {
        let Some(simulated) = simulated else {
            return false;
        };
        for byte in &mut bytes {
            *byte = simulated.rng.next_u64().to_le_bytes()[0];
        }
        true
    });
    if !simulated {
        rand::rng().fill(&mut bytes[..]);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simulation_controls_time_and_randomness() {
        let started_at = Timestamp::UNIX_EPOCH;
        let roll = || {
            let _simulation = simulate(started_at, 7);
            random_bytes::<16>()
        };
        assert_eq!(roll(), roll());
        let simulation = simulate(started_at, 7);
        tokio::time::sleep(Duration::from_secs(90)).await;
        assert_eq!(now().duration_since(started_at).as_secs(), 90);
        drop(simulation);
        assert!(now().duration_since(started_at).as_secs() > 90);
        assert_ne!(random_bytes::<16>(), random_bytes::<16>());
    }
}
