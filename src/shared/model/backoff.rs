//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles with each attempt, up to a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The delay after the first attempt.
    pub initial: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// Creates a backoff that grows from `initial` to `max`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max }
    }

    /// Returns the delay after this many consecutive attempts. Zero counts as one.
    pub fn delay(self, attempts: u32) -> Duration {
        let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
        self.initial.saturating_mul(factor).min(self.max)
    }

    /// Returns the delay that follows `previous`.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

    #[test]
    fn the_delay_doubles_up_to_the_limit() {
        let delays = [0, 1, 2, 3, 4, u32::MAX].map(|attempts| BACKOFF.delay(attempts).as_secs());
        assert_eq!(delays, [1, 1, 2, 4, 5, 5]);
    }

    #[test]
    fn stepping_agrees_with_counting() {
        for n in 1..40 {
            assert_eq!(BACKOFF.after(BACKOFF.delay(n)), BACKOFF.delay(n + 1));
        }
        assert_eq!(BACKOFF.after(Duration::MAX), BACKOFF.max);
    }
}
