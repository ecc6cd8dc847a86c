//! Makes clients' requests take turns with the manager's own work.
//!
//! The runtime serves its tasks in order. If thousands of requests arrive at once, a probe or a commit would wait for all of
//! them, at each of its steps.
//!
//! **Invariant**: a request waits only for the manager's CPU, never for another request's engine.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use flotilla_runtime::clock;
use tokio::sync::Mutex;

/// For how long requests may run before the other tasks get a turn.
const TURN_MICROS: u64 = 5000;
/// How long a request waits for its turn before it is rejected.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// The queue of requests.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    /// The time that requests have run for in this turn.
    used_micros: AtomicU64,
    queue: Mutex<()>,
}

impl Turns {
    /// Waits until a request may begin.
    pub(crate) async fn wait(&self) -> Result<(), ApiError> {
        let is_over = || self.used_micros.load(Relaxed) >= TURN_MICROS;
        if !is_over() && self.queue.try_lock().is_ok() {
            return Ok(());
        }
        let first = Box::pin(tokio::time::timeout(QUEUE_TIMEOUT, self.queue.lock())).await;
        let _first = first.map_err(|_| {
            ApiError::unavailable("this manager has too many requests: try again later")
        })?;
        if is_over() {
            tokio::task::yield_now().await;
            self.used_micros.store(0, Relaxed);
        }
        Ok(())
    }

    /// Runs a request, and counts the time that it takes the CPU.
    pub(crate) fn count<'a, F: Future>(
        &'a self,
        mut request: Pin<&'a mut F>,
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            let began = clock::instant();
            let polled = request.as_mut().poll(context);
            let micros = clock::instant().duration_since(began).as_micros();
            (self.used_micros).fetch_add(micros.try_into().unwrap_or(TURN_MICROS), Relaxed);
            polled
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flotilla_runtime::spawn::{run_to_completion, spawn_detached};

    use super::*;

    #[tokio::test]
    async fn other_work_does_not_wait_for_a_burst_of_requests() {
        let turns = Arc::<Turns>::default();
        let served = Arc::<AtomicU64>::default();
        for _ in 0..1000 {
            let turns = Arc::clone(&turns);
            let served = Arc::clone(&served);
            spawn_detached(tracing::Span::none(), async move {
                turns.wait().await.unwrap();
                turns.used_micros.fetch_add(TURN_MICROS / 2, Relaxed);
                served.fetch_add(1, Relaxed);
            });
        }
        let count = Arc::clone(&served);
        let before = run_to_completion(async move { count.load(Relaxed) }).await;
        assert!(before < Some(100), "{before:?}");
        turns.wait().await.unwrap();
        assert_eq!(served.load(Relaxed), 1000);
    }
}
