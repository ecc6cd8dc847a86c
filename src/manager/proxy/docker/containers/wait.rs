//! `POST /containers/{id}/wait`: sends the headers immediately and the exit code later. Ends with an error if the node
//! is lost.
//!
//! **Invariant**: once a client has the exit code, the container is not listed as running and its resources are
//! released, unless the engine itself still lists it as running after a refresh.

use std::sync::Arc;

use api_compat::protocol::hidden::without_values;
use bytes::Bytes;
use flotilla_engine::{Host, SharedInventory};
use flotilla_model::inventory::{Container, RunState};
use futures_util::stream;
use http::StatusCode;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use serde_json::Value;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{Outcome, Reply};
use crate::forward::{forward_with_final_chunk, with_query};

/// Maximum number of refreshes until the exit is visible. Each first waits for the event.
const MAX_REFRESHES: usize = 8;

/// The exit code of a container whose node is lost.
pub(super) const LOST: i32 = 125;

/// Waits on the container's engine.
pub(super) async fn wait(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let (host, container) = proxy.container(exchange.name())?;
    let path = exchange
        .route
        .operation
        .target(&[&container.id.to_string()]);
    let target = with_query(path, exchange.raw_query());
    let end = End::of(exchange.query()?.text("condition"));
    let lost = serde_json::json!({
        "Error": { "Message": format!("node {} lost", host.info.name) },
        "StatusCode": LOST,
    });
    let sees_values = exchange.peer.caller.role.sees_values();
    let reply = forward_with_final_chunk(&host, &target, exchange, format!("{lost}\n")).await?;
    if reply.status() != StatusCode::OK {
        return Ok(reply);
    }
    let manager = Arc::clone(&proxy.manager);
    let inventory = Arc::clone(&proxy.fleet.inventory);
    let (parts, body) = reply.into_parts();
    let frames = stream::once(async move {
        let code = body.collect().await?.to_bytes();
        end.wait_until_observed(&inventory, &host, &container).await;
        manager.core.wait_until_reconciled(container.id).await;
        Ok(Frame::data(if sees_values { code } else { redacted(code) }))
    });
    Ok(Reply::from_parts(
        parts,
        StreamBody::new(frames).boxed_unsync(),
    ))
}

/// The response repeats the error of a failed start.
fn redacted(response: Bytes) -> Bytes {
    let mut parsed: Value = serde_json::from_slice(&response).unwrap_or_default();
    let Some(Value::String(message)) = parsed.pointer_mut("/Error/Message") else {
        return response;
    };
    *message = without_values(message).into_owned();
    format!("{parsed}\n").into()
}

/// The event that a client waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Exit,
    Removal,
}

impl End {
    fn of(condition: &str) -> Self {
        match condition {
            "removed" => Self::Removal,
            _ => Self::Exit,
        }
    }

    /// Waits until the inventory reflects the condition. An engine responds to a wait shortly before it sends the
    /// event, and its list may lag further.
    pub(super) async fn wait_until_observed(
        self,
        inventory: &SharedInventory,
        host: &Host,
        container: &Container,
    ) {
        let started = |known: &Container| known.since.started;
        let first = inventory.get(&container.id).map(|known| started(&known));
        let last = match self {
            Self::Exit => "die",
            Self::Removal => "destroy",
        };
        for _ in 0..MAX_REFRESHES {
            let Some(known) = inventory.get(&container.id) else {
                return;
            };
            let has_restarted = first != Some(started(&known));
            let runs = matches!(known.state, RunState::Running | RunState::Paused);
            if self == Self::Exit && (has_restarted || !runs) {
                return;
            }
            let settled = async { host.change(container.id).await.finish(Some(last)).await };
            tokio::select! {
                biased;
                _ = host.lost() => return,
                () = settled => {}
            }
        }
    }
}
