//! Keeps a retried start or restart from running a container a second time.
//!
//! A leader commits a new run of the placement before it sends a forwarded start to the engine. The retry carries what
//! the receiving manager knew before its first attempt, and the next leader compares that with the state and the engine.
//!
//! **Invariant**: a retry reaches the engine only if no earlier attempt has started the container, and none is on its way, unless the
//! network has delayed it by seconds.

use std::time::Duration;

use api_compat::containers::inspect::Summary;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_engine::Host;
use flotilla_model::inventory::{Container, RunState};
use flotilla_runtime::clock;
use http::{HeaderMap, HeaderValue};
use serde::{Deserialize, Serialize};

use crate::Proxy;
use crate::forward::reply::from_engine;

/// The header of a retry that has its [`Baseline`].
const BASELINE: &str = "flotilla-baseline";
const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A leader that takes longer than this to send a start first confirms that it still leads.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a start that an earlier leader may have sent.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a restart, which includes the engine's default stop timeout.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What was known about a container before the first attempt to start it.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Baseline {
    /// Its last start or exit, in nanoseconds on its engine's clock. 0 if it has never run, `None` if that is unknown.
    last_change: Option<i64>,
    /// The run of its placement. `None` if that cannot show whether an attempt was sent to the engine.
    run: Option<u32>,
    /// Every earlier attempt got a response, so none is still on its way to the engine.
    is_answered: bool,
}

impl Baseline {
    /// Records a container before the first attempt. Only a forwarded attempt is sure to commit a new run.
    pub(crate) fn of(proxy: &Proxy, container: Option<&Container>, is_forwarded: bool) -> Self {
        Self {
            last_change: container.and_then(|it| match it.state {
                RunState::Created => Some(0),
                _ => it.since.started.max(it.since.finished),
            }),
            run: container
                .filter(|_| is_forwarded)
                .and_then(|it| run_of(proxy, it)),
            is_answered: true,
        }
    }

    /// Adds the baseline to a retry.
    pub(crate) fn put(self, headers: &mut HeaderMap, is_answered: bool) {
        let baseline = Self {
            is_answered,
            ..self
        };
        let json = serde_json::to_string(&baseline).unwrap_or_default();
        if let Ok(value) = HeaderValue::try_from(json) {
            headers.insert(BASELINE, value);
        }
    }

    /// Reads the baseline of a retry. Without one, nothing is known.
    pub(crate) fn read(headers: &HeaderMap) -> Self {
        let value = headers.get(BASELINE);
        let baseline = value.and_then(|it| serde_json::from_slice(it.as_bytes()).ok());
        baseline.unwrap_or_default()
    }
}

/// The effect of the earlier attempts at a start or restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Earlier {
    /// None has started the container, or will.
    NoEffect,
    /// The container was started, and runs.
    Running,
    /// The container was started, and has exited since.
    Exited,
}

/// A container as the engine and the state have it now.
#[derive(Debug, Clone, Copy)]
struct Observation {
    /// Its last start, like [`Baseline::last_change`]. `None` if it has never run.
    started: Option<i128>,
    is_running: bool,
    run: Option<u32>,
}

/// Finds out what the earlier attempts of a retry have done. Fails if that cannot be known.
pub(crate) async fn earlier_effect(
    proxy: &Proxy,
    operation: Operation,
    mut before: Baseline,
    host: &Host,
    container: &Container,
) -> Result<Earlier, ApiError> {
    let is_restart = operation == Operation::ContainerRestart;
    let deadline = clock::deadline(match is_restart {
        true => RESTART_TIMEOUT,
        false => START_TIMEOUT,
    });
    loop {
        let is_overdue = clock::instant() >= deadline;
        // The earlier leader has failed between its commit and its call. A restart may still be stopping the container.
        before.is_answered |= is_overdue && !is_restart;
        let inspect = host.within(INSPECT_TIMEOUT, host.inspect_container(&container.id));
        let inspected = inspect.await.map_err(from_engine)?;
        let effect = Summary::parse(&inspected).ok().and_then(|summary| {
            let now = Observation {
                started: summary.started_at.map(jiff::Timestamp::as_nanosecond),
                is_running: summary.running,
                run: run_of(proxy, container),
            };
            decide(is_restart, before, now)
        });
        if let Some(effect) = effect {
            return Ok(effect);
        }
        if is_overdue {
            let name = container.name();
            return Err(ApiError::unavailable(format!(
                "the leader changed during this request, which may have started container {name} or may still start it: check `docker inspect {name}` before you try again"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn run_of(proxy: &Proxy, container: &Container) -> Option<u32> {
    Some(proxy.manager.cluster().placement(container.request?)?.run)
}

/// Returns `None` while the effect is unknown.
fn decide(is_restart: bool, before: Baseline, now: Observation) -> Option<Earlier> {
    if now.is_running && !is_restart {
        return Some(Earlier::Running);
    }
    let may_be_sent = before.run.is_none() || before.run != now.run;
    let has_started = match now.started {
        Some(started) => started > i128::from(before.last_change?),
        None => false,
    };
    match (has_started, may_be_sent) {
        (true, true) if now.is_running => Some(Earlier::Running),
        (true, true) => Some(Earlier::Exited),
        // The baseline was outdated, or the earlier leader was of a release that commits no run.
        (true, false) => None,
        (false, true) => before.is_answered.then_some(Earlier::NoEffect),
        (false, false) => Some(Earlier::NoEffect),
    }
}

#[cfg(test)]
mod tests {
    use super::Earlier::{Exited, NoEffect, Running};
    use super::*;

    #[test]
    fn a_retry_starts_only_what_no_earlier_attempt_can_have_started() {
        let lost = |last_change| Baseline {
            last_change,
            run: Some(1),
            is_answered: false,
        };
        let new = lost(Some(0));
        let old = lost(Some(50));
        let answered = Baseline {
            is_answered: true,
            ..new
        };
        // Whether it is a restart, the baseline, the last start, whether it runs, and the placement's run.
        for (is_restart, before, started, is_running, run, expected) in [
            (false, new, None, false, 1, Some(NoEffect)),
            (false, new, None, false, 2, None),
            (false, answered, None, false, 2, Some(NoEffect)),
            (false, new, Some(60), true, 2, Some(Running)),
            (false, new, Some(60), false, 2, Some(Exited)),
            (false, new, Some(60), false, 1, None),
            (false, old, Some(40), false, 1, Some(NoEffect)),
            (false, old, Some(60), false, 2, Some(Exited)),
            (false, lost(None), Some(60), false, 2, None),
            (false, Baseline::default(), None, false, 1, None),
            (true, old, Some(40), true, 1, Some(NoEffect)),
            (true, old, Some(40), true, 2, None),
            (true, old, Some(60), true, 2, Some(Running)),
        ] {
            let now = Observation {
                started,
                is_running,
                run: Some(run),
            };
            let actual = decide(is_restart, before, now);
            assert_eq!(actual, expected, "{is_restart} {before:?} {now:?}");
        }
    }
}
