//! Makes the last changes to the [containers](flotilla_state::leftovers) of a removed node, as soon as its engine responds.
//!
//! The node is no longer in the fleet, so the requests go through a plain client. They name containers only by ID, so they
//! change nothing on another engine that has taken over the endpoint.

use std::collections::BTreeSet;
use std::time::Duration;

use api_compat::containers::restart_policy;
use flotilla_engine::{Client, EngineCall, EngineReply};
use flotilla_model::{ContainerId, Endpoint};
use flotilla_state::leftovers::{self, Leftover};
use flotilla_state::{Command, Retired};
use futures_util::future::join_all;
use http::StatusCode;

use super::Nodes;
use super::removal::STOP_TIMEOUT;
use crate::Error;
use crate::background::Periodic;
use crate::engine_calls::REMOVAL_TIMEOUT;

const INTERVAL: Duration = Duration::from_secs(3);

/// The background task that contacts the removed engines that have leftovers.
pub(crate) struct RemovedNodes<'a>(pub(crate) &'a Nodes);

impl Periodic for RemovedNodes<'_> {
    const NAME: &'static str = "removed-nodes";
    type Error = Error;

    fn pause(&self) -> Duration {
        INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        let nodes = self.0;
        if leftovers::pending(&nodes.core.cluster()).next().is_none() {
            return Ok(());
        }
        // A removal that is in progress makes the first attempt itself.
        let joining = nodes.membership_lock.lock().await;
        let cluster = nodes.core.cluster();
        drop(joining);
        let mut attempts = Vec::new();
        for (endpoint, retired) in leftovers::pending(&cluster) {
            attempts.push(nodes.settle_if_reachable(endpoint, retired));
        }
        join_all(attempts).await.into_iter().collect()
    }
}

impl Nodes {
    /// Changes the leftovers of an engine, and records those that are done. `stopped` are those that the removal has stopped
    /// already.
    pub(super) async fn settle_leftovers(
        &self,
        client: &Client,
        endpoint: &str,
        all: &[Leftover],
        stopped: &BTreeSet<ContainerId>,
    ) -> Result<(), Error> {
        let mut attempts = Vec::new();
        for leftover in all {
            attempts.push(self.settle(client, leftover, stopped.contains(&leftover.container)));
        }
        let results = join_all(attempts).await;
        let mut containers = Vec::new();
        let mut outcome = Ok(());
        for (leftover, result) in all.iter().zip(results) {
            match result {
                Ok(()) => containers.push(leftover.container),
                Err(error) => outcome = Err(Error::from(error)),
            }
        }
        let is_recorded = leftovers::pending(&self.core.cluster()).any(|(it, _)| it == endpoint);
        if is_recorded && !containers.is_empty() {
            let endpoint = endpoint.to_owned();
            self.core
                .commit(Command::SettleLeftovers {
                    endpoint,
                    containers,
                })
                .await?;
        }
        outcome
    }

    async fn settle_if_reachable(&self, endpoint: &str, retired: &Retired) -> Result<(), Error> {
        let (Ok(parsed), Some(name)) = (endpoint.parse::<Endpoint>(), &retired.name) else {
            return Ok(());
        };
        // Most of these hosts never return, so their silence is not a failure.
        let Ok(contact) = self.core.fleet.connect(&parsed, name).await else {
            return Ok(());
        };
        // It may have been added again meanwhile.
        let cluster = self.core.cluster();
        let Some(retired) = cluster.retired(endpoint) else {
            return Ok(());
        };
        let stopped = BTreeSet::new();
        let outcome = self
            .settle_leftovers(contact.client(), endpoint, &retired.leftovers, &stopped)
            .await;
        if let Err(error) = &outcome {
            tracing::warn!(node = %name, %error, "failed to clean up a removed node");
        }
        outcome
    }

    /// Stops a container if it must stop, and leaves it with the restart policy that it should have.
    async fn settle(
        &self,
        client: &Client,
        leftover: &Leftover,
        mut was_stopped: bool,
    ) -> Result<(), flotilla_engine::Error> {
        // Its engine has joined under another endpoint.
        if self
            .core
            .cluster()
            .placement_of(leftover.container)
            .is_some()
        {
            return Ok(());
        }
        let path = format!("/containers/{}", leftover.container);
        let inspect = EngineCall::get(format!("{path}/json"));
        let Some(inspect) = call(client, inspect, REMOVAL_TIMEOUT).await? else {
            return Ok(());
        };
        let current = restart_policy::of_engine(&inspect.body)
            .ok_or_else(|| client.invalid_response("a container has an invalid restart policy"))?;
        if leftover.must_stop {
            let stop = EngineCall::post(format!("{path}/stop"), None);
            was_stopped |= call(client, stop, STOP_TIMEOUT).await?.is_some();
        }
        let policy = leftover.policy(current, was_stopped);
        if policy != current {
            let body = format!(r#"{{"RestartPolicy":{}}}"#, policy.to_json());
            let update = EngineCall::post(format!("{path}/update"), Some(body.into()));
            call(client, update, REMOVAL_TIMEOUT).await?;
        }
        Ok(())
    }
}

/// Returns `None` if the container is gone, or if the request has changed nothing.
async fn call(
    client: &Client,
    request: EngineCall,
    timeout: Duration,
) -> Result<Option<EngineReply>, flotilla_engine::Error> {
    let reply = tokio::time::timeout(timeout, Box::pin(client.call(request))).await;
    let reply = reply.map_err(|elapsed| flotilla_engine::Error::Unreachable {
        node: client.node().clone(),
        source: elapsed.into(),
    })??;
    if [StatusCode::NOT_FOUND, StatusCode::NOT_MODIFIED].contains(&reply.status) {
        return Ok(None);
    }
    reply.error_for_status(client.node()).map(Some)
}
