//! `/containers/{id}/exec` and `/exec/…`: an exec instance lives on its container's node. Any manager can find it
//! there.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::error_text::with_client_reference;
use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, Host};
use flotilla_model::NodeId;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::StatusCode;
use parking_lot::Mutex;

use crate::Proxy;
use crate::docker::validation;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_engine};
use crate::forward::splice::Interruption;
use crate::forward::{forward, splice, with_query};

/// Maximum number of cached exec instances. Older ones are looked up on the engines.
const CACHE_SIZE: usize = 10_000;
/// Timeout for looking up an exec instance on the engines.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The nodes of the exec instances that were created through this manager.
#[derive(Debug, Default)]
pub(crate) struct Execs(Mutex<ExecCache>);

#[derive(Debug, Default)]
struct ExecCache {
    nodes: HashMap<String, (NodeId, Interruption)>,
    order: VecDeque<String>,
}

impl Execs {
    fn insert(&self, id: String, node: NodeId) {
        let mut cache = self.0.lock();
        if cache
            .nodes
            .insert(id.clone(), (node, Interruption::default()))
            .is_none()
        {
            cache.order.push_back(id);
        }
        if cache.order.len() > CACHE_SIZE
            && let Some(oldest) = cache.order.pop_front()
        {
            cache.nodes.remove(&oldest);
        }
    }

    fn node(&self, id: &str) -> Option<NodeId> {
        self.0.lock().nodes.get(id).map(|(node, _)| *node)
    }

    /// Returns the record of whether an instance's stream has broken.
    pub(crate) fn interruption(&self, id: &str) -> Option<Interruption> {
        self.0.lock().nodes.get(id).map(|(_, it)| it.clone())
    }
}

/// Handles requests for exec instances.
pub(crate) async fn handle(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    if exchange.route.operation == Operation::ExecCreate {
        if let Some(error) = validation::malformed_for_container(proxy, &mut exchange).await {
            return Err(error);
        }
        return create(proxy, exchange).await;
    }
    let id = exchange.name().to_owned();
    let host = match host(proxy, &id).await {
        Ok(host) => host,
        Err(missing) => {
            let malformed = validation::malformed(proxy, &mut exchange).await;
            return Err(malformed.unwrap_or(missing));
        }
    };
    let target = with_query(
        exchange.route.operation.target(&[&id]),
        exchange.raw_query(),
    );
    let interruption = proxy.execs.interruption(&id);
    if exchange.route.operation == Operation::ExecStart && splice::wants_upgrade(exchange.headers())
    {
        return splice::upgrade(&host, &target, exchange, proxy.open.enter(), interruption).await;
    }
    // The docker CLI takes the end of the stream for the end of the command, and a missing exit code for 0.
    if exchange.route.operation == Operation::ExecInspect
        && interruption.is_some_and(|it| it.take())
    {
        return Err(ApiError::unavailable(format!(
            "the connection to node {} broke: the command may still be running, and its input and output may be incomplete",
            host.info.name
        )));
    }
    forward(&host, &target, exchange).await
}

async fn create(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    #[derive(serde::Deserialize)]
    struct Created {
        #[serde(rename = "Id")]
        id: String,
    }
    let (host, container) = proxy.container(exchange.name())?;
    let target = with_query(
        Operation::ExecCreate.target(&[&container.id.to_string()]),
        exchange.raw_query(),
    );
    let body = exchange.read_body().await?;
    let content_type = exchange.headers().get(http::header::CONTENT_TYPE).cloned();
    let call = EngineCall::post(target, Some(body))
        .at(exchange.version)
        .with_content_type(content_type);
    let response = host.call_for_client(call).await.map_err(from_engine)?;
    if response.status == StatusCode::CREATED
        && let Ok(created) = serde_json::from_slice::<Created>(&response.body)
    {
        proxy.execs.insert(created.id, host.info.id);
    }
    if response.status.is_client_error() {
        let error = ApiError {
            status: response.status,
            message: response.message(),
        };
        let id = container.id.to_string();
        return Err(with_client_reference(error, &id, exchange.name()));
    }
    Ok(reply::pass_through(response))
}

/// Finds an exec instance's node in the cache, or by querying all engines. Returns 404 only if all of them responded.
pub(crate) async fn host(proxy: &Proxy, id: &str) -> Result<Arc<Host>, ApiError> {
    if let Some(host) = proxy
        .execs
        .node(id)
        .and_then(|node| proxy.fleet.host(&node))
    {
        return Ok(host);
    }
    let target = Operation::ExecInspect.target(&[id]);
    let mut pending: FuturesUnordered<_> = proxy
        .fleet
        .by_name()
        .into_iter()
        .map(|host| {
            let call = EngineCall::get(target.clone());
            async move {
                let response = host.call_for_client_within(LOOKUP_TIMEOUT, call).await;
                response.map(|reply| reply.status.is_success().then_some(host))
            }
        })
        .collect();
    let mut unreachable = None;
    while let Some(response) = pending.next().await {
        match response {
            Ok(Some(host)) => {
                proxy.execs.insert(id.to_owned(), host.info.id);
                return Ok(host);
            }
            Ok(None) => {}
            Err(error) => unreachable = Some(error),
        }
    }
    Err(match unreachable {
        Some(error) => ApiError::unavailable(format!("{error}: it may have exec instance {id}")),
        None => ApiError::not_found(format!("No such exec instance: {id}")),
    })
}
