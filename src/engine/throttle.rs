//! Throttles the thundering herd when a manager starts or its network recovers.
//!
//! If all engines were synced at once, each sync would be slowed by the others, hold its memory and time out.
//!
//! **Invariant**: a slow or unresponsive engine holds a permit for at most one time slice.

use std::time::Duration;

use tokio::sync::Semaphore;

/// The number of permits.
const MAX_CONCURRENT: usize = 32;
/// The time after which work releases its permit and continues without it.
const TIME_SLICE: Duration = Duration::from_millis(250);

/// A FIFO concurrency limit shared by all engines.
#[derive(Debug)]
pub struct Throttle(Semaphore);

impl Default for Throttle {
    fn default() -> Self {
        Self(Semaphore::new(MAX_CONCURRENT))
    }
}

impl Throttle {
    /// Runs `work` once a permit is free. Put timeouts inside `work`, so that they exclude the queueing time.
    pub async fn take<T>(&self, work: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let permit = self.0.acquire().await;
        tokio::pin!(work);
        if let Ok(done) = tokio::time::timeout(TIME_SLICE, &mut work).await {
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

    /// Returns the milliseconds until the last of 100 jobs starts, if every job takes `each`.
    async fn last_begins(each: Duration) -> u128 {
        let (throttle, begun) = (Throttle::default(), Instant::now());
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
        assert_eq!(last_begins(Duration::from_millis(10)).await, 30);
        assert_eq!(last_begins(Duration::from_secs(60)).await, 750);
    }
}
