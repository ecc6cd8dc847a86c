//! Sends one request to several engines and merges the responses.

use std::sync::Arc;
use std::time::Duration;

use api_compat::images::progress::{equal_ignoring_digits, group_by_message};
use api_compat::protocol::error::ApiError;
use api_compat::system::event::Event;
use flotilla_engine::{EngineCall, EngineReply, Error, EventLog, Host};
use flotilla_model::NO_NODES;
use flotilla_model::inventory::NodeInfo;
use flotilla_runtime::clock;
use futures_util::future::join_all;
use http::{HeaderValue, StatusCode};

use crate::forward::reply::{PARTIAL, Reply, from_engine};

/// One node's response.
pub(crate) struct Part {
    /// The node.
    pub(crate) host: Arc<Host>,
    /// The node's response or error.
    pub(crate) response: Result<EngineReply, Error>,
}

impl Part {
    /// Returns true if the request succeeded.
    pub(crate) fn is_success(&self) -> bool {
        let response = self.response.as_ref();
        response.is_ok_and(|reply| reply.status.is_success())
    }
}

/// The successful responses, each with its node.
pub(crate) type Responses = Vec<(Arc<Host>, EngineReply)>;

/// The responses of several engines.
pub(crate) struct Parts(pub(crate) Vec<Part>);

/// Sends `call` to all `hosts` concurrently. A node that times out counts as unreachable.
pub(crate) async fn send(hosts: Vec<Arc<Host>>, call: &EngineCall, timeout: Duration) -> Parts {
    let requests = hosts.into_iter().map(|host| {
        let call = call.clone();
        async move {
            let response = host.call_for_client_within(timeout, call).await;
            Part { host, response }
        }
    });
    Parts(join_all(requests).await)
}

impl Parts {
    /// Returns the successful responses and the unreachable nodes. Fails if a node returned an error other than 404, or
    /// if no node has the object.
    pub(crate) fn merge(self) -> Result<(Responses, Missing), ApiError> {
        let requests = self.0.len();
        let mut successes = Vec::new();
        let mut missing = Missing::default();
        let mut absent = Vec::new();
        let mut failed = Vec::new();
        for Part { host, response } in self.0 {
            match response {
                Ok(reply) if reply.status.is_success() => successes.push((host, reply)),
                Ok(EngineReply { status, .. }) if status == StatusCode::NOT_MODIFIED => {}
                Ok(reply) => {
                    let status = reply.status;
                    let message = reply.message();
                    let error = (host, ApiError { status, message });
                    match status {
                        StatusCode::NOT_FOUND => absent.push(error),
                        _ => failed.push(error),
                    }
                }
                Err(error @ (Error::Unreachable { .. } | Error::Down { .. })) => {
                    missing.note(&host, &error);
                }
                Err(error) => failed.push((host, from_engine(error))),
            }
        }
        if successes.is_empty() {
            failed.append(&mut absent);
        }
        match failed.is_empty() {
            true if successes.is_empty() && requests == missing.0.len() => {
                missing.all_unreachable()
            }
            true => Ok((successes, missing)),
            false => Err(merge_errors(failed, successes.is_empty(), requests)),
        }
    }
}

/// Reads an engine's JSON response.
pub(crate) fn read<'a, T: serde::Deserialize<'a>>(
    host: &Host,
    body: &'a [u8],
) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(|error| {
        ApiError::internal(format!(
            "[node {}] its response cannot be read: {error}",
            host.info.name
        ))
    })
}

/// Merges several errors: the common one if all agree, else the worst status with each node's message.
fn merge_errors(failed: Vec<(Arc<Host>, ApiError)>, none_ok: bool, requests: usize) -> ApiError {
    let first = &failed[0].1;
    let is_like_first = |error: &ApiError| {
        error.status == first.status && equal_ignoring_digits(&error.message, &first.message)
    };
    if none_ok && failed.iter().all(|(_, error)| is_like_first(error)) {
        return first.clone();
    }
    let status = failed
        .iter()
        .map(|(_, error)| error.status)
        .max()
        .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let messages = failed
        .iter()
        .map(|(host, error)| (host.info.name.as_str(), &*error.message));
    ApiError {
        status,
        message: format!(
            "{} of {requests} nodes failed: {}",
            failed.len(),
            group_by_message(messages)
        ),
    }
}

/// The nodes missing from a merged response.
#[derive(Debug, Default)]
pub(crate) struct Missing(Vec<(Arc<NodeInfo>, String)>);

impl Missing {
    /// Records that `host` is missing, and why.
    pub(crate) fn note(&mut self, host: &Host, error: &Error) {
        self.0.push((Arc::clone(&host.info), error.to_string()));
    }

    /// Records a node that was skipped or did not respond.
    pub(crate) fn note_lost(&mut self, host: &Host) {
        let reason = host.ready().err().map(|error| error.to_string());
        let tag = Arc::clone(&host.info);
        self.0.push((tag, reason.unwrap_or_default()));
    }

    /// Names the missing nodes in a header of `response`.
    pub(crate) fn mark(&self, reply: &mut Reply) {
        if self.0.is_empty() {
            return;
        }
        let nodes: Vec<_> = self
            .0
            .iter()
            .map(|(node, _)| format!("{}=unreachable", node.name))
            .collect();
        if let Ok(value) = HeaderValue::from_str(&nodes.join(", ")) {
            reply.headers_mut().insert(PARTIAL, value);
        }
    }

    /// Names the nodes that missed a change: in a header of `response`, and in one `partial` event for each.
    pub(crate) fn report(&self, ring: &EventLog, operation: &str, reply: &mut Reply) {
        self.mark(reply);
        let now = clock::now();
        for (node, reason) in &self.0 {
            tracing::warn!(node = %node.name, operation, reason, "change was not applied on an unreachable node");
            let at_nanos = i64::try_from(now.as_nanosecond()).unwrap_or(i64::MAX);
            let event = serde_json::json!({
                "Type": "node",
                "Action": "partial",
                "Actor": {"ID": node.id.to_string(), "Attributes": {
                    "name": node.name.to_string(), "operation": operation, "reason": reason,
                }},
                "scope": "swarm",
                "time": now.as_second(),
                "timeNano": at_nanos,
            });
            let line = event.to_string();
            let rendered = Event::parse(line.as_bytes())
                .and_then(|event| event.render(&node.origin(), None))
                .map(|mut line| {
                    if !line.ends_with(b"\n") {
                        line.push(b'\n');
                    }
                    line
                });
            // The line was written above, so it is valid JSON.
            if let Ok(line) = rendered {
                ring.push(at_nanos, node, line.into());
            }
        }
    }

    fn all_unreachable<T>(self) -> Result<T, ApiError> {
        if self.0.is_empty() {
            return Err(ApiError::unavailable(NO_NODES));
        }
        let reasons: Vec<_> = self.0.into_iter().map(|(_, reason)| reason).collect();
        Err(ApiError::unavailable(reasons.join("; ")))
    }
}
