//! The only source of time and randomness, so that a simulator can control both.
//!
//! A manager's wall clock does not follow a jump of the system's clock until the manager [accepts](accept) it.
//!
//! **Invariant**: in a thread with a simulation, all values from here depend on the seed alone.

use std::cell::RefCell;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use raft_store::sim::SeededRng;
use rand::RngExt as _;

use crate::spawn::Process;

/// A larger difference between two clocks counts as a jump.
pub const MAX_STEP: SignedDuration = SignedDuration::from_secs(2);

/// The wall-clock time at the origin of [`Reading::elapsed`], in microseconds. Zero until [`ignore_jumps`] is called.
static ORIGIN: AtomicI64 = AtomicI64::new(0);

thread_local! {
    static SIMULATED: RefCell<Option<Simulated>> = const { RefCell::new(None) };
}

/// The simulated clock and random numbers of a thread.
struct Simulated {
    started_at: Timestamp,
    from: Instant,
    /// The clock outside any process.
    clock: Arc<ProcessClock>,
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
        clock: Arc::default(),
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

/// By how much the clock of a simulated machine is ahead. All clones are the same clock.
#[derive(Debug, Clone, Default)]
pub struct Skew(Arc<AtomicI64>);

impl Skew {
    /// Returns the current difference.
    pub fn get(&self) -> SignedDuration {
        SignedDuration::from_micros(self.0.load(Relaxed))
    }

    /// Makes the clock jump.
    pub fn add(&self, by: SignedDuration) {
        let micros = i64::try_from(by.as_micros()).unwrap_or_default();
        self.0.fetch_add(micros, Relaxed);
    }
}

/// The wall clock of a simulated process.
#[derive(Debug, Default)]
pub(crate) struct ProcessClock {
    pub(crate) skew: Skew,
    /// Takes the place of [`ORIGIN`].
    pub(crate) origin: AtomicI64,
}

/// Both clocks of the system at one moment.
struct Reading<'a> {
    wall: Timestamp,
    elapsed: Duration,
    origin: &'a AtomicI64,
}

impl Reading<'_> {
    /// Returns the origin that this reading implies.
    fn implied_origin(&self) -> i64 {
        let elapsed = i64::try_from(self.elapsed.as_micros()).unwrap_or_default();
        self.wall.as_microsecond() - elapsed
    }

    fn deviation(&self) -> SignedDuration {
        match self.origin.load(Relaxed) {
            0 => SignedDuration::ZERO,
            origin => SignedDuration::from_micros(self.implied_origin() - origin),
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "all clock reads go through this module"
)]
fn read<T>(with: impl FnOnce(Reading<'_>) -> T) -> T {
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    SIMULATED.with_borrow(|simulated| match simulated {
        Some(simulated) => {
            let elapsed = instant().saturating_duration_since(simulated.from);
            let wall = simulated.started_at.checked_add(elapsed);
            let clock = Process::current_clock().unwrap_or_else(|| Arc::clone(&simulated.clock));
            with(Reading {
                wall: shifted(wall.unwrap_or(Timestamp::MAX), clock.skew.get()),
                elapsed,
                origin: &clock.origin,
            })
        }
        None => with(Reading {
            elapsed: STARTED.elapsed(),
            wall: Timestamp::now(),
            origin: &ORIGIN,
        }),
    })
}

fn shifted(time: Timestamp, by: SignedDuration) -> Timestamp {
    time.checked_add(by).unwrap_or(time)
}

/// Returns the wall-clock time.
pub fn now() -> Timestamp {
    read(|reading| match reading.deviation() {
        jump if jump.abs() > MAX_STEP => shifted(reading.wall, -jump),
        _ => reading.wall,
    })
}

/// Takes the system's present time as correct. From here on, [`now`] ignores jumps that are not accepted.
pub fn ignore_jumps() {
    read(|reading| reading.origin.store(reading.implied_origin(), Relaxed));
}

/// Returns by how much the system's clock was set forward, beyond what is accepted.
pub fn deviation() -> SignedDuration {
    read(|reading| reading.deviation())
}

/// Lets [`now`] follow a [`deviation`].
pub fn accept(deviation: SignedDuration) {
    let micros = i64::try_from(deviation.as_micros()).unwrap_or_default();
    read(|reading| reading.origin.fetch_add(micros, Relaxed));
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

    #[tokio::test(start_paused = true)]
    async fn a_jump_counts_once_it_is_accepted() {
        for hours in [2, -2] {
            let start = Timestamp::constant(1_800_000_000, 0);
            let jump = SignedDuration::from_hours(hours);
            let _simulation = simulate(start, 7);
            let skew = Skew::default();
            let in_process = async {
                ignore_jumps();
                skew.add(jump);
                tokio::time::sleep(Duration::from_secs(10)).await;
                assert_eq!(now().duration_since(start).as_secs(), 10);
                assert_eq!(deviation(), jump);
                accept(jump);
                assert_eq!(now().duration_since(start).as_secs(), 10 + jump.as_secs());
                assert!(deviation().is_zero());
            };
            Process::with_skew(skew.clone()).enter(in_process).await;
            assert_eq!(now().duration_since(start).as_secs(), 10);
        }
    }
}
