//! Throttles a thundering herd: the syncs when a manager starts or its network recovers, clients' reads of one engine, or the starts
//! of a large deploy.
//!
//! If all ran at once, each would be slowed by the others, hold its memory and time out, and so would the health probes.
//!
//! **Invariant**: slow or hanging work holds a permit for at most one time slice.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::runtime_lag::RuntimeLag;

/// The number of permits for syncs and for reads.
const MAX_CONCURRENT: usize = 32;
/// The time slice of a sync.
const SYNC_SLICE: Duration = Duration::from_millis(250);
/// The time slice of a client's read. Reads of one stuck container must not hold up those of the others for long.
const READ_SLICE: Duration = Duration::from_secs(2);
/// The time slice of a start. A few slow volumes must not hold up the other containers of their node.
const START_SLICE: Duration = Duration::from_secs(1);
/// A start also waits for the disk and for locks, so each core can work on two.
const STARTS_PER_CPU: u64 = 2;
const MIN_STARTS: u64 = 4;

/// A FIFO concurrency limit.
#[derive(Debug)]
pub struct Throttle {
    permits: Semaphore,
    /// The time after which work releases its permit and continues without it. It grows with the lag, so that a busy
    /// manager does not start work faster than it finishes it.
    slice: Duration,
    lag: Arc<RuntimeLag>,
}

impl Throttle {
    /// Creates the throttle for the syncs of all engines.
    pub(crate) fn new(lag: Arc<RuntimeLag>) -> Self {
        Self {
            permits: Semaphore::new(MAX_CONCURRENT),
            slice: SYNC_SLICE,
            lag,
        }
    }

    /// Creates the throttle for clients' reads of one engine.
    pub(crate) fn for_reads(lag: Arc<RuntimeLag>) -> Self {
        Self {
            slice: READ_SLICE,
            ..Self::new(lag)
        }
    }

    /// Creates the throttle for the containers that the cluster starts on an engine with this many CPUs.
    pub(crate) fn for_starts(lag: Arc<RuntimeLag>, cpus: u64) -> Self {
        let permits = cpus.saturating_mul(STARTS_PER_CPU).clamp(MIN_STARTS, 1024);
        Self {
            permits: Semaphore::new(permits as usize),
            slice: START_SLICE,
            lag,
        }
    }

    /// Runs `work` once a permit is free. Put timeouts inside `work`, so that they exclude the queueing time.
    pub async fn take<T>(&self, work: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let permit = self.permits.acquire().await.ok();
        self.run(permit, pin!(work)).await
    }

    /// Like [`Self::take`]. Returns `None` if no permit is free within `timeout`.
    pub(crate) async fn take_within<F: Future + Unpin>(
        &self,
        timeout: Duration,
        work: F,
    ) -> Option<F::Output> {
        let permit = tokio::time::timeout(timeout, self.permits.acquire())
            .await
            .ok()?;
        Some(self.run(permit.ok(), work).await)
    }

    async fn run<F: Future + Unpin>(
        &self,
        permit: Option<SemaphorePermit<'_>>,
        mut work: F,
    ) -> F::Output {
        if let Some(done) = self.lag.timeout(self.slice, &mut work).await {
            return done;
        }
        drop(permit);
        work.await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Returns the milliseconds until the last of 100 jobs starts, if every job takes `each` and a timer has
    /// been this `late`.
    async fn last_begins(each: Duration, late: Duration) -> u128 {
        let lag = Arc::<RuntimeLag>::default();
        let now = flotilla_runtime::clock::instant();
        lag.record(now, now + late);
        let throttle = Throttle::new(lag);
        let begun = Instant::now();
        let one = |_| {
            throttle.take(async {
                let waited = begun.elapsed();
                sleep(each).await;
                waited.as_millis()
            })
        };
        join_all((0..100).map(one)).await[99]
    }

    #[tokio::test(start_paused = true)]
    async fn limits_concurrency_and_slow_jobs_release_their_permits() {
        assert_eq!(
            last_begins(Duration::from_millis(10), Duration::ZERO).await,
            30
        );
        assert_eq!(
            last_begins(Duration::from_secs(60), Duration::ZERO).await,
            750
        );
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_wait_too_long_are_shed() {
        let throttle = Throttle::for_reads(Arc::default());
        let read = |_| {
            throttle.take_within(
                Duration::from_millis(2500),
                Box::pin(async { sleep(Duration::from_secs(1)).await }),
            )
        };
        let served = join_all((0..1000).map(read)).await.into_iter().flatten();
        assert_eq!(served.count(), 3 * MAX_CONCURRENT);
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_keep_their_permits_while_the_manager_slows_them() {
        let [each, late] = [400, 200].map(Duration::from_millis);
        assert_eq!(last_begins(each, late).await, 1200);
    }
}
