//! Waits for a condition with a deadline. The error names what did not happen.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

const PAUSE: Duration = Duration::from_millis(25);
const MAX_PAUSE: Duration = Duration::from_millis(400);

static IS_MACHINE_SHARED: AtomicBool = AtomicBool::new(false);

/// Makes long waits of this program poll less often, because other cases need the processors.
pub(crate) fn share_machine() {
    IS_MACHINE_SHARED.store(true, Ordering::Relaxed);
}

/// Calls `probe` until it returns a value. An error means "not yet" and is reported when time is up.
pub fn until<T>(
    what: &str,
    limit: Duration,
    mut probe: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started = Instant::now();
    let deadline = started + limit;
    loop {
        let probed = Instant::now();
        let last = match probe() {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if Instant::now() >= deadline {
            match last {
                Some(error) => {
                    return Err(
                        error.context(format!("timed out after {limit:?} waiting for {what}"))
                    );
                }
                None => bail!("timed out after {limit:?} waiting for {what}"),
            }
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        thread::sleep(pause(started.elapsed(), probed.elapsed()).min(remaining));
    }
}

/// Calls `probe` until it returns true.
pub fn until_true(
    what: &str,
    limit: Duration,
    mut probe: impl FnMut() -> Result<bool>,
) -> Result<()> {
    until(what, limit, || Ok(probe()?.then_some(())))
}

/// Returns the pause before the next probe.
///
/// A probe that starts the docker CLI keeps most of a core busy at the shortest pause. Where cases share the machine,
/// long waits therefore poll less often. Benchmarks keep the full resolution.
fn pause(waited: Duration, probe: Duration) -> Duration {
    match IS_MACHINE_SHARED.load(Ordering::Relaxed) {
        true => (waited / 12).min(probe * 4).clamp(PAUSE, MAX_PAUSE),
        false => PAUSE,
    }
}
