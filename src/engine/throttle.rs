//! Throttles the thundering herd when a manager starts or its network recovers.
//!
//! If all engines were synced at once, each sync would be slowed by the others, hold its memory and time out.
//!
//! **Invariant**: a slow or unresponsive engine holds a permit for at most one time slice.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::runtime_lag::RuntimeLag;

/// The number of permits.
const MAX_CONCURRENT: usize = 32;
/// The time after which work releases its permit and continues without it. It grows with the lag, so that a busy
/// manager does not start work faster than it finishes it.
const TIME_SLICE: Duration = Duration::from_millis(250);

/// A FIFO concurrency limit shared by all engines.
#[derive(Debug)]
pub struct Throttle {
    permits: Semaphore,
    lag: Arc<RuntimeLag>,
}

impl Throttle {
    pub(crate) fn new(lag: Arc<RuntimeLag>) -> Self {
        let permits = Semaphore::new(MAX_CONCURRENT);
        Self { permits, lag }
    }

    /// Runs `work` once a permit is free. Put timeouts inside `work`, so that they exclude the queueing time.
    pub async fn take<T>(&self, work: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let permit = self.permits.acquire().await;
        tokio::pin!(work);
        if let Some(done) = self.lag.timeout(TIME_SLICE, &mut work).await {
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
        let (lag, now) = (
            Arc::<RuntimeLag>::default(),
            flotilla_runtime::clock::instant(),
        );
        lag.record(now, now + late);
        let (throttle, begun) = (Throttle::new(lag), Instant::now());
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
    async fn jobs_keep_their_permits_while_the_manager_slows_them() {
        let [each, late] = [400, 200].map(Duration::from_millis);
        assert_eq!(last_begins(each, late).await, 1200);
    }
}
