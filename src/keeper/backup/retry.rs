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

    pub(super) fn run<T>(&self, mut attempt: impl FnMut() -> Result<T, Attempt>) -> io::Result<T> {
        let limit = self.limits[usize::from(self.has_succeeded.load(Ordering::Relaxed))];
        let (mut first_failure, mut delay) = (None, FIRST_DELAY);
        loop {
            match attempt() {
                Ok(value) => {
                    self.has_succeeded.store(true, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(Attempt::Permanent(error)) => return Err(error),
                Err(Attempt::Transient(error)) => {
                    let since = *first_failure.get_or_insert_with(clock::monotonic);
                    if clock::since(since) + delay > limit {
                        return Err(error);
                    }
                }
            }
            thread::sleep(delay);
            delay = MAX_DELAY.min(delay * 2);
        }
    }
}
