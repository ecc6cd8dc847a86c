//! The first contact with an engine, and the check whether another cluster manages it.
//!
//! Two clusters have only the engine in common, so they communicate through it. The new one creates an empty volume, its
//! *claim*. Each manager of another cluster removes such a volume from its nodes at once.
//!
//! **Invariant**: an engine counts as free only if it has no trace of another cluster, or has kept the claim.

use std::sync::Arc;
use std::time::Duration;

use api_compat::extensions::internal_objects::{SWITCH_IMAGE_PREFIX, claim_name, is_switch_image};
use api_compat::extensions::labels;
use api_compat::json::view::View;
use bytes::Bytes;
use flotilla_model::ClusterId;
use flotilla_model::inventory::Facts;
use flotilla_runtime::clock;
use futures_util::future::BoxFuture;
use http::StatusCode;
use serde_json::json;

use crate::operations::filter;
use crate::{Client, EngineCall, EngineReply, Error, Host};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An engine that has responded.
#[derive(Debug)]
pub struct Contact {
    /// What it reports about itself.
    pub facts: Facts,
    pub(crate) client: Arc<Client>,
}

impl Contact {
    /// Returns the connections to the engine.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns true if a manager of another cluster watches the engine. It gets `timeout` to show that.
    pub fn is_managed_by_another(
        &self,
        cluster: ClusterId,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let cluster = cluster.to_string();
            if !self.has_traces(&cluster).await? {
                return Ok(false);
            }
            let name = claim_name(&cluster);
            let target = format!("/volumes/{name}");
            let body = json!({"Name": name}).to_string().into();
            let create = EngineCall::post("/volumes/create", Some(body));
            self.checked(create).await?;
            let is_removed = self.is_removed(&target, timeout).await;
            // A claim that stays behind is hidden, and does no harm.
            let _ = self.call(EngineCall::delete(target)).await;
            is_removed
        })
    }

    /// Returns true if the engine has a container of another cluster, or the image of any cluster's disk checks.
    async fn has_traces(&self, cluster: &str) -> Result<bool, Error> {
        let info = View::parse(&self.facts.info).ok();
        let may_have = |kind| {
            info.and_then(|it| it.get(kind))
                .is_none_or(|it| it.as_json() != "0")
        };
        let is_foreign = |container: View<'_>| {
            let owner = container.at(&["Labels", labels::CLUSTER]);
            owner
                .and_then(|it| it.str())
                .is_some_and(|it| it != cluster)
        };
        let containers = format!(
            "/containers/json?all=1&{}",
            filter("label", labels::CLUSTER)
        );
        let images = format!(
            "/images/json?{}",
            filter("reference", &format!("{SWITCH_IMAGE_PREFIX}*"))
        );
        Ok(
            may_have("Containers") && self.lists(containers, is_foreign).await?
                || may_have("Images") && self.lists(images, is_switch_image).await?,
        )
    }

    async fn lists(
        &self,
        target: String,
        is_wanted: impl Fn(View<'_>) -> bool,
    ) -> Result<bool, Error> {
        let body = self.checked(EngineCall::get(target)).await?;
        let list = View::parse(&body).map_err(|error| self.client.invalid_response(error))?;
        Ok(list.elements().any(is_wanted))
    }

    async fn is_removed(&self, volume: &str, timeout: Duration) -> Result<bool, Error> {
        let deadline = clock::deadline(timeout);
        while clock::instant() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            let reply = self.call(EngineCall::get(volume)).await?;
            if reply.status == StatusCode::NOT_FOUND {
                return Ok(true);
            }
            reply.error_for_status(self.client.node())?;
        }
        Ok(false)
    }

    async fn checked(&self, call: EngineCall) -> Result<Bytes, Error> {
        let reply = self.call(call).await?;
        Ok(reply.error_for_status(self.client.node())?.body)
    }

    async fn call(&self, call: EngineCall) -> Result<EngineReply, Error> {
        let reply = tokio::time::timeout(TIMEOUT, self.client.call(call)).await;
        reply.map_err(|elapsed| Error::Unreachable {
            node: self.client.node().clone(),
            source: elapsed.into(),
        })?
    }
}

/// Removes the claims of other clusters from a node's engine.
pub(crate) async fn reject_claims(host: &Host) -> Result<(), Error> {
    let volumes = host.volumes();
    let own = claim_name(&host.info.cluster.to_string());
    for claim in volumes.claims.iter().filter(|it| **it != own) {
        tracing::warn!(node = %host.info.name, "a manager of another cluster has tried to add this node");
        host.within(TIMEOUT, host.remove_volume(claim)).await?;
    }
    Ok(())
}
