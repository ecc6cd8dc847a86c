//! Waits for a condition that is read from a cluster whose managers may be restarting.

use std::io::Write;
use std::time::Duration;

use anyhow::{Result, bail};
use flotilla_runtime::clock;

use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A wait for a condition that must hold for some time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settle {
    /// How long every check must pass.
    pub(crate) stable: Duration,
    /// How long checks may keep failing.
    pub(crate) timeout: Duration,
}

impl Settle {
    /// Repeats `check` until it has passed for long enough. After the timeout, returns its last error.
    pub(crate) async fn until(
        self,
        goal: &str,
        out: &mut dyn Write,
        mut check: impl AsyncFnMut() -> Result<()>,
    ) -> Result<()> {
        let progress = Progress::new(format!("Waiting until {goal}"), out);
        let started = clock::instant();
        let mut passing_since = None;
        loop {
            let outcome = check().await;
            let now = clock::instant();
            match outcome {
                Ok(()) if now - *passing_since.get_or_insert(now) >= self.stable => return Ok(()),
                Ok(()) => progress.set_status(String::new()),
                Err(error) if now - started >= self.timeout => {
                    let seconds = self.timeout.as_secs();
                    bail!("gave up after {seconds}s of waiting until {goal}: {error:#}");
                }
                Err(error) => {
                    passing_since = None;
                    progress.set_status(format!("{error:#}").replace(char::is_control, " "));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
