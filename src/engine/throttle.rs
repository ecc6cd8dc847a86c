//! Paces work that all engines cause in the same moment: when a manager starts, and when its network comes back.
//!
//! Done all at once, each part would wait for all others, miss its time limit, and hold its memory meanwhile.
//!
//! **Invariant**: an engine that is slow or silent keeps others waiting for one short turn at most.

use std::time::Duration;

use tokio::sync::Semaphore;

/// Number of engines that have their turn at the same time.
const AT_ONCE: usize = 32;
/// The time after which work goes on without its turn.
const TURN: Duration = Duration::from_millis(250);

/// The turns of all engines, given in the order of arrival.
#[derive(Debug)]
pub struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(AT_ONCE))
    }
}

impl Turns {
    /// Begins the work once it has its turn. Time limits belong into `work`, so that waiting does not count.
    pub async fn take<T>(&self, work: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let turn = self.0.acquire().await;
        tokio::pin!(work);
        if let Ok(done) = tokio::time::timeout(TURN, &mut work).await {
            return done;
        }
        drop(turn);
        work.await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// The milliseconds after which the last of a hundred begins, if each takes so long.
    async fn last_begins(each: Duration) -> u128 {
        let (turns, begun) = (Turns::default(), Instant::now());
        let one = |_| {
            turns.take(async {
                let waited = begun.elapsed();
                sleep(each).await;
                waited.as_millis()
            })
        };
        join_all((0..100).map(one)).await[99]
    }

    #[tokio::test(start_paused = true)]
    async fn few_work_at_once_and_none_waits_for_the_silent() {
        assert_eq!(last_begins(Duration::from_millis(10)).await, 30);
        assert_eq!(last_begins(Duration::from_secs(60)).await, 750);
    }
}
