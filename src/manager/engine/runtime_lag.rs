//! Measures how long tasks wait for the CPU, and extends short timeouts accordingly.
//!
//! A busy runtime is not fair: a request's timer may fire on time while the task of its connection still waits. So all
//! requests share their measurements. Giving up on them would only add the cost of new connections.
//!
//! **Invariant**: without lag, a timeout is exact. With any lag, it still expires.

use std::time::{Duration, Instant};

use flotilla_runtime::clock;
use parking_lot::Mutex;

/// A timer that fires later than this means that the manager was starved of CPU.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// How often a request waits for its turn on the runtime, besides at its timeout: to connect, to send and to receive.
pub(crate) const TURNS_PER_REQUEST: u32 = 3;
/// How long a measurement counts.
const WINDOW: Duration = Duration::from_secs(1);
/// The most that is added to a timeout.
const MAX_EXTENSION: Duration = Duration::from_secs(3);

/// The longest recent delay of a timer, and when it was measured.
#[derive(Debug, Default)]
pub struct RuntimeLag(Mutex<Option<(Duration, Instant)>>);

impl RuntimeLag {
    /// Records that a timer has fired.
    pub(crate) fn record(&self, due: Instant, now: Instant) {
        let late = now.saturating_duration_since(due);
        if late > STALL_THRESHOLD && late >= self.recent(now) {
            *self.0.lock() = Some((late, now));
        }
    }

    /// Returns the current lag, which is zero unless the manager is overloaded.
    pub(crate) fn recent(&self, now: Instant) -> Duration {
        match *self.0.lock() {
            Some((late, at)) if now < at + WINDOW => late,
            _ => Duration::ZERO,
        }
    }

    /// Runs `work` for `limit`, and then for the time that it may have lost to lag. Returns `None` if it has not
    /// finished by then.
    pub async fn timeout<F: Future + Unpin>(
        &self,
        limit: Duration,
        mut work: F,
    ) -> Option<F::Output> {
        if let Some(done) = self.run_for(limit, &mut work).await {
            return Some(done);
        }
        match (self.recent(clock::instant()) * TURNS_PER_REQUEST).min(MAX_EXTENSION) {
            Duration::ZERO => None,
            extension => self.run_for(extension, &mut work).await,
        }
    }

    async fn run_for<F: Future + Unpin>(&self, limit: Duration, work: &mut F) -> Option<F::Output> {
        let due = clock::deadline(limit);
        let done = tokio::time::timeout(limit, work).await;
        done.inspect_err(|_| self.record(due, clock::instant()))
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::time::{advance, sleep};

    use super::*;

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn the_longest_delay_counts_for_a_second() {
        let lag = RuntimeLag::default();
        let start = clock::instant();
        for (due, now, expected) in [
            (0, 100, 0),
            (0, 300, 300),
            (200, 400, 300),
            (0, 500, 500),
            (1300, 1500, 200),
            (2500, 2500, 0),
        ] {
            lag.record(start + millis(due), start + millis(now));
            assert_eq!(lag.recent(start + millis(now)), millis(expected), "{now}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_and_its_extension_both_measure_the_lag() {
        let lag = RuntimeLag::default();
        let mut timeout = pin!(lag.timeout(millis(1000), pending::<()>()));
        for (stall, outcome, late) in [(0, None, 0), (1400, None, 400), (1500, Some(None), 300)] {
            advance(millis(stall)).await;
            assert_eq!(timeout.as_mut().now_or_never(), outcome);
            assert_eq!(lag.recent(clock::instant()), millis(late));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn another_tasks_delay_extends_a_timeout() {
        for (late, work, expected) in [
            (0, 400, (true, 400)),
            (0, 900, (false, 500)),
            (200, 900, (true, 900)),
            (200, 60_000, (false, 1100)),
            (30_000, 60_000, (false, 3500)),
        ] {
            let lag = RuntimeLag::default();
            let due = clock::instant();
            lag.record(due, due + millis(late));
            sleep(millis(late)).await;
            let started = tokio::time::Instant::now();
            let done = lag.timeout(millis(500), pin!(sleep(millis(work)))).await;
            assert_eq!((done.is_some(), started.elapsed().as_millis()), expected);
        }
    }
}
