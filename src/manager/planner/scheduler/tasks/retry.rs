//! Decides when pending tasks are placed again.

use std::time::Duration;

/// The retry delay for tasks that fit on no node.
const CAPACITY_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Returns the delay after a round of placements that took `elapsed`. A service is reconciled at once if all its tasks
/// are placed, or if one has just turned out to fit on no node.
pub fn placement_delay(all_placed: bool, newly_unschedulable: bool, elapsed: Duration) -> Duration {
    match all_placed || newly_unschedulable {
        true => Duration::ZERO,
        // Thousands of waiting tasks must not keep the leader busy.
        false => CAPACITY_RETRY_DELAY.max(elapsed * 4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_rounds_without_progress_wait_longer() {
        for (all_placed, is_new, elapsed, expected) in [
            (true, false, 900, 0),
            (false, true, 900, 0),
            (false, false, 10, 500),
            (false, false, 900, 3600),
        ] {
            let delay = placement_delay(all_placed, is_new, Duration::from_millis(elapsed));
            assert_eq!(delay, Duration::from_millis(expected));
        }
    }
}
