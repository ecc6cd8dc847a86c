//! Stops the containers of a move.
//!
//! **Invariant**: an aborted move restarts no container while a stop may still be on its way. That stop would undo the restart,
//! and the container would stay down.

use std::time::Duration;

use api_compat::json::view::View;
use flotilla_engine::{Error, Host};
use flotilla_model::{ContainerId, VolumeMove};

use super::helper::in_time;
use crate::Core;
use crate::engine_calls::STOP_TIMEOUT;
use crate::leader::term::Term;

/// The time after which a request without a response counts as lost.
const MAX_DELAY: Duration = Duration::from_secs(30);
/// The time that an engine gives a container to exit, unless the container has its own.
const DEFAULT_STOP_SECONDS: u32 = 10;
/// The interval at which the engine is asked whether a container has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Stops a container that may be running. The caller checks the result.
pub(super) async fn stop(core: &Core, host: &Host, container: ContainerId) {
    if is_stopped(host, container).await {
        return;
    }
    let stopping = host.stop_container(&container, None);
    let Err(error) = host.within(STOP_TIMEOUT, stopping).await else {
        return;
    };
    tracing::warn!(%container, node = %host.info.name, %error, "a container may not have stopped");
    if matches!(error, Error::Refused { .. }) {
        return;
    }
    let listed = core.fleet.inventory.get(&container);
    let seconds = listed.and_then(|listed| listed.details.as_ref()?.stop_timeout);
    let exit_time = Duration::from_secs(seconds.unwrap_or(DEFAULT_STOP_SECONDS).into());
    let until_stopped = async {
        while !is_stopped(host, container).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(MAX_DELAY + exit_time.min(STOP_TIMEOUT), until_stopped).await;
}

/// Waits until the stops that an earlier leader may have sent for a move have arrived, or count as lost.
pub(super) async fn until_earlier_ones_arrived(term: &Term, moving: &VolumeMove) {
    if moving.since <= term.last_earlier_command && !moving.running.is_empty() {
        tokio::time::sleep_until((term.began + MAX_DELAY).into()).await;
    }
}

/// Returns true only if the engine says that the container does not run. The inventory may lag behind.
async fn is_stopped(host: &Host, container: ContainerId) -> bool {
    match in_time(host, host.inspect_container(&container)).await {
        Ok(body) => View::parse(&body).is_ok_and(|inspected| {
            let is_running = inspected.at(&["State", "Running"]);
            is_running.and_then(|value| value.bool()) == Some(false)
        }),
        Err(error) => error.is_not_found(),
    }
}
