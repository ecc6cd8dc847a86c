//! Runs the helpers that [test the paths](flotilla_planner::overlay::container_paths) between a network's containers.

use std::time::Duration;

use flotilla_engine::{Host, Removal, StartOutcome};
use flotilla_model::admin_api::NetworkProblem;
use flotilla_model::{ContainerId, NetworkId};
use flotilla_planner::overlay::container_paths::{self, Sample};
use flotilla_planner::view::overlay;
use flotilla_protocol::port_check::Response;
use flotilla_runtime::clock;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::Networks;
use crate::Error;

/// Timeout for one node's test, and for the removal of its helper.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Several rounds tolerate packet loss, and a tunnel's first handshake.
const ROUNDS: usize = 3;

impl Networks {
    /// Returns the problems of the paths between the network's containers.
    pub(super) async fn check_containers(&self, network: NetworkId) -> Vec<NetworkProblem> {
        let members = || {
            self.core
                .view(|view| container_paths::members(view, network))
        };
        let all = container_paths::samples(members());
        let results = join_all(all.iter().map(|it| self.test_from(it, &all))).await;
        container_paths::problems(&all, &results, &members())
    }

    async fn test_from(&self, from: &Sample, all: &[Sample]) -> Result<Response, Error> {
        let host = self
            .core
            .fleet
            .host(&from.node)
            .ok_or_else(|| Error::Conflict("the node has left".to_owned()))?;
        // The node has this image, because its switch runs.
        let image = self
            .core
            .view(|view| overlay::switch_image(view, &host.observed()).map(|image| image.name()))
            .map_err(Error::conflict)?;
        let name = container_paths::helper_name(u64::from_le_bytes(clock::random_bytes()));
        let testing = async {
            let helper = start(&host, &name, &from.helper_body(&image)).await?;
            let mut observed = Response::default();
            for _ in 0..ROUNDS {
                let request = from.request(all, &observed);
                if !request.connect_to.is_empty() {
                    let line = format!("{}\n", json!(request));
                    let mut attachment = host.attach(helper, TIMEOUT).await?;
                    observed = attachment.exchange(&line, Response::read).await?;
                }
            }
            Ok::<_, Error>(observed)
        };
        let result = host.within(TIMEOUT, testing).await;
        // If this fails, the helper exits by itself, and its engine removes it.
        drop(
            host.within(TIMEOUT, host.remove_container(&name, Removal::Force))
                .await,
        );
        result
    }
}

async fn start(host: &Host, name: &str, body: &Value) -> Result<ContainerId, Error> {
    let created = host
        .create_container(Some(name), body.to_string().into())
        .await?;
    let created = created.error_for_status(&host.info.name)?;
    let id = serde_json::from_slice::<Value>(&created.body)
        .and_then(|created| serde_json::from_value(created["Id"].clone()))
        .map_err(|why| host.client.invalid_response(why))?;
    match host.start_container(&id).await? {
        StartOutcome::Started | StartOutcome::AlreadyRunning => Ok(id),
        StartOutcome::Refused(error) => Err(Error::Conflict(error.message)),
    }
}
