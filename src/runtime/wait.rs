//! Waiting for a condition.

use std::time::{Duration, Instant};

/// Checks `condition` now and after each `interval`, until it holds.
pub async fn poll_until(interval: Duration, mut condition: impl FnMut() -> bool) {
    while !condition() {
        tokio::time::sleep(interval).await;
    }
}

/// Like [`poll_until`], but gives up at `deadline`. Returns true if the condition was met.
pub async fn wait_until(
    deadline: Instant,
    interval: Duration,
    condition: impl FnMut() -> bool,
) -> bool {
    let met = poll_until(interval, condition);
    tokio::time::timeout_at(deadline.into(), met).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_the_next_check_or_the_deadline() {
        let secs = Duration::from_secs;
        for (holds_after, timeout, expected) in [
            (0, 0, (true, 0)),
            (3, 9, (true, 4)),
            (4, 4, (true, 4)),
            (9, 5, (false, 5)),
        ] {
            let start = clock::instant();
            let elapsed = || clock::instant().duration_since(start).as_secs();
            let met = wait_until(start + secs(timeout), secs(2), || elapsed() >= holds_after).await;
            assert_eq!((met, elapsed()), expected);
        }
    }
}
