//! Retries size requests that race with a container removal.
//!
//! With containerd's image store, an engine deletes a container's writable layer before it stops listing the container.
//! In between, listing with sizes and disk usage fail entirely. The manager removes containers on its own, so clients
//! cannot avoid the race.
//!
//! **Invariant**: only reads are retried, a bounded number of times.

use std::time::Duration;

use api_compat::protocol::error_text::ErrorText;
use http::{Method, StatusCode};

use crate::call::{EngineCall, EngineReply};
use crate::error::Error;

/// The delays before each retry. If a layer is permanently missing, the request fails after the last.
const BACKOFF: [Duration; 4] = [
    Duration::from_millis(50),
    Duration::from_millis(200),
    Duration::from_millis(500),
    Duration::from_secs(1),
];

/// Performs `call` with `send`, and retries a size request that fails on a missing layer.
pub(super) async fn call_with_size_retry<F: Future<Output = Result<EngineReply, Error>>>(
    call: EngineCall,
    send: impl Fn(EngineCall) -> F,
) -> Result<EngineReply, Error> {
    if requests_sizes(&call) {
        for pause in BACKOFF {
            match send(call.clone()).await {
                Ok(reply) if is_missing_layer(&reply) => {}
                outcome => return outcome,
            }
            tokio::time::sleep(pause).await;
        }
    }
    send(call).await
}

fn requests_sizes(call: &EngineCall) -> bool {
    let (path, query) = call.target.split_once('?').unwrap_or((&call.target, ""));
    call.method == Method::GET
        && (path == "/system/df" || query.split('&').any(|pair| pair.starts_with("size=")))
}

fn is_missing_layer(reply: &EngineReply) -> bool {
    // Engines return 404 for the writable layer, and 500 for other snapshot errors.
    [StatusCode::NOT_FOUND, StatusCode::INTERNAL_SERVER_ERROR].contains(&reply.status)
        && ErrorText::MissingSnapshot.is_in(&reply.message())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use api_compat::protocol::error::ApiError;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_size_requests_that_race_with_a_removal_are_retried() {
        let missing = "rw layer snapshot not found for container 17aa";
        for (target, message, failures, expected) in [
            ("/system/df", missing, 0, (1, true)),
            ("/system/df?type=container", missing, 1, (2, true)),
            ("/containers/json?all=1&size=1", missing, 4, (5, true)),
            ("/containers/json?all=1&size=1", missing, 9, (5, false)),
            ("/containers/json?all=1", missing, 1, (1, false)),
            ("/system/df", "snapshot 17aa does not exist", 1, (2, true)),
            ("/system/df", "input/output error", 1, (1, false)),
        ] {
            let sent = Cell::new(0);
            let send = |_| {
                sent.set(sent.get() + 1);
                let mut reply = EngineReply::refusal(&ApiError::internal(message.to_owned()));
                if message == missing {
                    reply.status = StatusCode::NOT_FOUND;
                }
                if sent.get() > failures {
                    reply.status = StatusCode::OK;
                }
                std::future::ready(Ok(reply))
            };
            let reply = call_with_size_retry(EngineCall::get(target), send).await;
            let is_ok = reply.expect("a reply").status.is_success();
            assert_eq!((sent.get(), is_ok), expected, "{target}: {message}");
        }
    }
}
