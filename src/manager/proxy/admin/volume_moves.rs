//! `/flotilla/v1/volumes/{volume}/move`: starts, inspects and cancels a volume move.
//!
//! **Invariant**: the response to a started move lists everything that moves with the volume.

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use flotilla_control::VolumeMoveInput;
use flotilla_model::admin_api::{VolumeMove, VolumeMoveRequest, VolumeMoveState};
use flotilla_model::{Caller, VolumeMove as Known};
use flotilla_state::volume_moves;
use http::StatusCode;

use super::find;
use super::move_status::render;
use crate::Proxy;
use crate::docker::volumes;
use crate::forward::reply::{self, Outcome, from_manager};

/// Starts a move or, in a dry run, reports what would move.
pub(super) async fn begin(
    proxy: &Proxy,
    volume: &str,
    request: VolumeMoveRequest,
    caller: Caller,
) -> Outcome {
    let to = find(proxy, &request.node)?;
    let (volume, from) = volumes::place_of(proxy, volume)?;
    let from = from.ok_or_else(|| {
        ApiError::conflict(format!(
            "volume {volume} is on no node yet: the first container that mounts it decides"
        ))
    })?;
    let current = proxy.manager.view(|view| {
        let node = view.cluster.volume(&volume)?.location.bound()?;
        (node != from).then(|| view.node_name(node))
    });
    if let Some(current) = current {
        return Err(ApiError::conflict(format!(
            "that volume is superseded, and cannot be moved: the current data of {volume} is on node {current}. To read \
             the old data, mount it with `docker run -v NODE/{volume}:/old`"
        )));
    }
    if from == to {
        let why = format!("volume {volume} is on node {} already", request.node);
        return Err(ApiError::conflict(why));
    }
    let input = VolumeMoveInput { volume, from, to };
    let rescheduler = &proxy.manager.rescheduler;
    if request.dry_run {
        let departure = rescheduler.plan_volume_move(&input).await;
        let departure = departure.map_err(from_manager)?;
        let name = |node| proxy.manager.view(|view| view.node_name(node));
        return reply::ok_json(&VolumeMove {
            id: None,
            volumes: departure.volumes.into_iter().collect(),
            from: name(from),
            to: name(to),
            containers: departure.names,
            state: VolumeMoveState::Planned,
            copied_bytes: None,
            checked_bytes: None,
            message: String::new(),
            waiting: Vec::new(),
            by: caller.to_string(),
            since: None,
        });
    }
    let begun = rescheduler.begin_volume_move(&input, false, &caller);
    begun.await.map_err(from_manager)?;
    show(proxy, &input.volume)
}

/// Renders the latest move of a volume.
pub(super) fn show(proxy: &Proxy, volume: &str) -> Outcome {
    let known = latest(proxy, volume)?;
    let mut status = proxy.manager.view(|view| render(view, &known));
    if let Some(copied) = proxy.manager.rescheduler.volume_move_progress(known.id) {
        status.copied_bytes = Some(copied.copied);
        status.checked_bytes = Some(copied.checked);
    }
    reply::ok_json(&status)
}

/// Cancels a volume move.
pub(super) async fn stop(proxy: &Proxy, volume: &str, caller: Caller) -> Outcome {
    let known = latest(proxy, volume)?;
    let rescheduler = &proxy.manager.rescheduler;
    let cancelled = rescheduler.abort_volume_move(known.id, &caller);
    cancelled.await.map_err(from_manager)?;
    Ok(reply::status(StatusCode::NO_CONTENT))
}

fn latest(proxy: &Proxy, volume: &str) -> Result<Arc<Known>, ApiError> {
    let cluster = proxy.manager.cluster();
    let name = volume.rsplit('/').next().unwrap_or(volume);
    let known = volume_moves::volume_move_of(&cluster, name).cloned();
    known.ok_or_else(|| ApiError::not_found(format!("volume {volume} is not being moved")))
}
