//! Serves the socket that tasks on a manager's host get in place of the engine's. It behaves like the engine of a swarm
//! manager.
//!
//! | request | handled by |
//! | --- | --- |
//! | swarm, nodes, services, tasks, secrets, configs, overlay networks, ping | the cluster |
//! | info, events, the list of networks | the node's engine, with the swarm's part added |
//! | anything else | the node's engine |
//!
//! **Invariant**: containers, images and volumes of other nodes are never listed here.

use std::ops::ControlFlow;
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::json::edit::{Edit, quote};
use api_compat::json::view::{Malformed, View as Json};
use api_compat::networks::{create as network_create, overlay as network_overlay};
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::lines::Lines;
use api_compat::protocol::route::Operation;
use api_compat::protocol::version::{ApiVersion, split_version_prefix};
use api_compat::system::info;
use bytes::Bytes;
use flotilla_engine::{EngineCall, Host};
use flotilla_planner::view::called;
use flotilla_transport::{Body, BoxError};
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

use crate::Proxy;
use crate::docker::{events, networks, swarm};
use crate::forward::exchange::{Exchange, read_body};
use crate::forward::reply::{self, Outcome, Reply, from_engine};
use crate::forward::{forward, splice, with_query};

/// The scope of a client's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The whole cluster.
    Cluster,
    /// The manager's own node, except for swarm calls.
    Node,
}

/// Handles a request that involves the node's engine. Returns any other request for cluster-wide handling.
pub(crate) async fn dispatch(
    proxy: &Proxy,
    mut exchange: Exchange,
) -> Result<ControlFlow<Reply, Exchange>, ApiError> {
    use Operation as O;
    let operation = exchange.route.operation;
    let is_for_cluster = match operation {
        O::Ping | O::PingHead => true,
        O::NetworkInspect | O::NetworkRemove | O::NetworkConnect | O::NetworkDisconnect => {
            let cluster = proxy.manager.cluster();
            called(&cluster, exchange.name()).is_some_and(|network| network.is_overlay())
        }
        O::NetworkCreate => {
            let body = exchange.read_body().await?;
            exchange = exchange.with_body(body.clone());
            network_create::Create::read(&body)
                .is_ok_and(|create| create.driver == network_overlay::DRIVER)
        }
        _ => is_swarm_path(exchange.request.uri().path()),
    };
    if is_for_cluster {
        return Ok(ControlFlow::Continue(exchange));
    }
    let host = own_host(proxy)?;
    let (_, path) = split_version_prefix(exchange.request.uri().path());
    let target = with_query(path.to_owned(), exchange.raw_query());
    let outcome = match operation {
        O::Info | O::Version | O::NetworkList => amended(proxy, &host, target, exchange).await,
        O::Events => merged_events(proxy, &host, &target, exchange).await,
        _ if splice::wants_upgrade(exchange.headers()) => {
            splice::upgrade(&host, &target, exchange, proxy.open.enter(), None).await
        }
        _ => forward(&host, &target, exchange).await,
    };
    outcome.map(ControlFlow::Break)
}

/// Returns the node that this manager runs on.
pub(crate) fn own_host(proxy: &Proxy) -> Result<Arc<Host>, ApiError> {
    let cluster = proxy.manager.cluster();
    let node = cluster.node_of_manager(proxy.manager.id());
    let host = node.and_then(|node| proxy.fleet.host(&node.id));
    host.ok_or_else(|| ApiError::unavailable("this manager's host is not a node of the cluster"))
}

/// Returns true for a path of the swarm API.
pub(crate) fn is_swarm_path(path: &str) -> bool {
    let (_, path) = split_version_prefix(path);
    let kind = path.trim_start_matches('/').split('/').next();
    matches!(
        kind,
        Some("swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs")
    )
}

/// Returns the engine's response, changed to what it would be on a swarm manager.
async fn amended(proxy: &Proxy, host: &Arc<Host>, target: String, exchange: Exchange) -> Outcome {
    let call = EngineCall::get(target).at(exchange.version);
    let engines = host.call_for_client(call).await.map_err(from_engine)?;
    if !engines.status.is_success() {
        return Ok(reply::pass_through(engines));
    }
    let body = match exchange.route.operation {
        Operation::Info => {
            info::for_single_engine(&engines.body, swarm::in_info(proxy).await.as_ref())
        }
        Operation::Version => with_supported_version(&engines.body),
        _ => {
            let overlays = match of_swarm_scope(&exchange)? {
                Some(exchange) => {
                    let mut listed = networks::handle(proxy, exchange).await?;
                    read_body(listed.body_mut(), usize::MAX).await?
                }
                None => Bytes::from_static(b"[]"),
            };
            with_overlays(&engines.body, &overlays)
        }
    };
    let invalid = |error| ApiError::internal(format!("invalid response from the engine: {error}"));
    Ok(reply::json(StatusCode::OK, body.map_err(invalid)?))
}

/// Returns an engine's version, with an API version that the manager speaks too.
fn with_supported_version(body: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(body)?;
    if ApiVersion::parse(&edit.root().text_of("ApiVersion")) > Some(ApiVersion::MAX) {
        edit.set(&["ApiVersion"], &quote(&ApiVersion::MAX.to_string()));
    }
    Ok(edit.finish())
}

/// Returns an engine's networks, with the cluster's overlay networks in place of the bridges that implement them.
fn with_overlays(engines: &[u8], overlays: &[u8]) -> Result<Vec<u8>, Malformed> {
    let is_local = |network: &Json<'_>| network.at(&["Labels", labels::NETWORK_OVERLAY]).is_none();
    let local = Json::parse(engines)?.elements().filter(is_local);
    let all = local.chain(Json::parse(overlays)?.elements());
    let all: Vec<_> = all.map(|network| network.as_json()).collect();
    Ok(format!("[{}]\n", all.join(",")).into_bytes())
}

/// Returns the same request with the filter `scope=swarm`. `None` if the client's own filter excludes that scope.
fn of_swarm_scope(exchange: &Exchange) -> Result<Option<Exchange>, ApiError> {
    let mut query = exchange.query()?;
    let mut filters = Filters::parse(query.text("filters"))?;
    if !filters.exact_match("scope", "swarm") {
        return Ok(None);
    }
    filters.remove("scope");
    filters.add("scope", "swarm");
    query.set("filters", &filters.to_json());
    let uri = with_query(exchange.request.uri().path().to_owned(), &query.encode()).parse();
    let mut narrowed = exchange.with_body(Bytes::new());
    *narrowed.request.uri_mut() =
        uri.map_err(|_| ApiError::bad_parameter("the query is too long"))?;
    Ok(Some(narrowed))
}

/// Returns the engine's events, and those of the swarm.
async fn merged_events(
    proxy: &Proxy,
    host: &Arc<Host>,
    target: &str,
    exchange: Exchange,
) -> Outcome {
    let has_end = !exchange.query()?.text("until").is_empty();
    let Some(of_swarm) = of_swarm_scope(&exchange)? else {
        return forward(host, target, exchange).await;
    };
    let swarms = events::handle(proxy, of_swarm).await?;
    let engines = forward(host, target, exchange).await?;
    if !engines.status().is_success() {
        return Ok(engines);
    }
    let (mut parts, engines) = engines.into_parts();
    parts.headers.remove(http::header::CONTENT_LENGTH);
    // Without `until` the response ends with either stream, so that the client reconnects rather than miss half of the
    // events.
    let ended = |body| {
        let end = stream::iter((!has_end).then_some(None));
        whole_lines(body).map(Some).chain(end)
    };
    let lines = stream::select(ended(engines), ended(swarms.into_body()));
    let frames = lines.scan((), |(), line| std::future::ready(line));
    let body = StreamBody::new(frames).boxed_unsync();
    Ok(Reply::from_parts(parts, body))
}

/// Returns a body with one frame for each line.
fn whole_lines(body: Body) -> stream::BoxStream<'static, Result<Frame<Bytes>, BoxError>> {
    let lines = stream::try_unfold((body, Lines::default()), |(mut body, mut lines)| async {
        loop {
            if let Some(line) = lines.take() {
                return Ok(Some((Frame::data(line), (body, lines))));
            }
            if lines.is_too_long() {
                return Err(BoxError::from("an event is too long"));
            }
            let Some(frame) = body.frame().await else {
                return Ok(None);
            };
            if let Some(data) = frame?.data_ref() {
                lines.add(data);
            }
        }
    });
    lines.boxed()
}
