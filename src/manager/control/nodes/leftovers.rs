//! Makes the last changes to the [containers](flotilla_state::leftovers) of a removed node.
//!
//! The node is no longer in the fleet, so the requests go through a plain client.

use std::time::Duration;

use api_compat::containers::restart_policy;
use flotilla_engine::{Client, EngineCall, EngineReply};
use flotilla_state::leftovers::Leftover;

use crate::engine_calls::REMOVAL_TIMEOUT;

/// Leaves a container with the restart policy that it should have.
pub(super) async fn settle(
    client: &Client,
    leftover: &Leftover,
) -> Result<(), flotilla_engine::Error> {
    let path = format!("/containers/{}", leftover.container);
    let inspect = EngineCall::get(format!("{path}/json"));
    let inspect = match call(client, inspect, REMOVAL_TIMEOUT).await {
        Err(error) if error.is_not_found() => return Ok(()),
        reply => reply?.body,
    };
    let current = restart_policy::of_engine(&inspect)
        .ok_or_else(|| client.invalid_response("a container has an invalid restart policy"))?;
    let policy = leftover.policy(current);
    if policy != current {
        let body = format!(r#"{{"RestartPolicy":{}}}"#, policy.to_json());
        let update = EngineCall::post(format!("{path}/update"), Some(body.into()));
        call(client, update, REMOVAL_TIMEOUT).await?;
    }
    Ok(())
}

async fn call(
    client: &Client,
    request: EngineCall,
    timeout: Duration,
) -> Result<EngineReply, flotilla_engine::Error> {
    let reply = tokio::time::timeout(timeout, Box::pin(client.call(request))).await;
    let reply = reply.map_err(|elapsed| flotilla_engine::Error::Unreachable {
        node: client.node().clone(),
        source: elapsed.into(),
    })?;
    reply?.error_for_status(client.node())
}
