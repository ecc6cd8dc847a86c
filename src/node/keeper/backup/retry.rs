//! Repeats the requests to a repository that may succeed later.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use crate::host::clock;

const FIRST_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(10);
/// How long a request is repeated while a client waits for the response.
pub(super) const BRIEF: Duration = Duration::from_secs(8);
/// The same in a job that may have taken hours so far.
pub(super) const LONG: Duration = Duration::from_mins(3);

/// A failed attempt.
#[derive(Debug)]
pub(super) enum Attempt {
    Transient(io::Error),
    Permanent(io::Error),
}

/// How long the requests of one job are repeated.
pub(super) struct Retry {
    /// The limits before and after the first success.
    limits: [Duration; 2],
    has_succeeded: AtomicBool,
}

impl Retry {
    pub(super) const fn new(first: Duration, later: Duration) -> Self {
        Self {
            limits: [first, later],
            has_succeeded: AtomicBool::new(false),
        }
    }

    pub(super) fn run<T>(&self, attempt: impl FnMut() -> Result<T, Attempt>) -> io::Result<T> {
        self.run_with(clock::monotonic, thread::sleep, attempt)
    }

    fn run_with<T>(
        &self,
        now: impl Fn() -> Duration,
        sleep: impl Fn(Duration),
        mut attempt: impl FnMut() -> Result<T, Attempt>,
    ) -> io::Result<T> {
        let limit = self.limits[usize::from(self.has_succeeded.load(Ordering::Relaxed))];
        let mut first_failure = None;
        let mut delay = FIRST_DELAY;
        loop {
            match attempt() {
                Ok(value) => {
                    self.has_succeeded.store(true, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(Attempt::Permanent(error)) => return Err(error),
                Err(Attempt::Transient(error)) => {
                    let since = *first_failure.get_or_insert_with(&now);
                    if now().saturating_sub(since) + delay > limit {
                        return Err(error);
                    }
                }
            }
            sleep(delay);
            delay = MAX_DELAY.min(delay * 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Sends a request to a server that fails for `outage` seconds. Returns whether it succeeds, and after how many seconds.
    fn request(retry: &Retry, outage: u64, failure: fn(io::Error) -> Attempt) -> (bool, u64) {
        let now = Cell::new(Duration::ZERO);
        let attempt = || match now.get().as_secs() < outage {
            true => Err(failure(io::ErrorKind::NotConnected.into())),
            false => Ok(()),
        };
        let result = retry.run_with(|| now.get(), |it| now.set(now.get() + it), attempt);
        (result.is_ok(), now.get().as_secs())
    }

    #[test]
    fn a_request_is_repeated_for_minutes_unless_it_cannot_succeed() {
        let retry = Retry::new(LONG, LONG);
        for (outage, expected) in [
            (0, (true, 0)),
            (3, (true, 3)),
            (170, (true, 175)),
            (200, (false, 175)),
        ] {
            assert_eq!(request(&retry, outage, Attempt::Transient), expected);
        }
        assert_eq!(request(&retry, 1, Attempt::Permanent), (false, 0));
    }

    #[test]
    fn a_server_that_has_never_responded_is_given_up_sooner() {
        let retry = Retry::new(BRIEF, LONG);
        let results = [60, 0, 60].map(|it| request(&retry, it, Attempt::Transient));
        assert_eq!(results, [(false, 7), (true, 0), (true, 65)]);
    }
}
