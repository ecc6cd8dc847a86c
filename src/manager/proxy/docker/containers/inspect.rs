//! `GET /containers/{id}/json`: the engine's response with the node added, or inventory data if the node is down.

use api_compat::containers::inspect::{self, Node, RenderOptions};
use api_compat::containers::restart_policy;
use api_compat::json::edit::Edit;
use api_compat::json::view::{Malformed, View as Json};
use api_compat::networks::members::with_aliases;
use api_compat::protocol::error::ApiError;
use flotilla_engine::{EngineCall, EngineReply};
use flotilla_model::inventory::Container;
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, StatusCode};

use super::last_known::last_known;
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::fan_out::Missing;
use crate::forward::nodes::labels;
use crate::forward::reply::{self, Outcome, from_engine};
use crate::forward::with_query;

/// Inspects a container on its engine.
pub(super) async fn inspect(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let (mut host, mut container) = proxy.container(exchange.name())?;
    let operation = exchange.route.operation;
    let version = exchange.version;
    let query = exchange.raw_query().to_owned();
    let call = |container: &Container| {
        let path = operation.target(&[&container.id.to_string()]);
        EngineCall::get(with_query(path, &query)).at(version)
    };
    let mut response = host.call_for_client(call(&container)).await;
    let mut stale = response.as_ref().is_ok_and(|it| is_stale(&container, it));
    // The original of a move may have been removed or renamed since it was listed.
    if stale && let Some(replacement) = proxy.replacement(&container).await? {
        (host, container) = replacement;
        response = host.call_for_client(call(&container)).await;
        stale = response.as_ref().is_ok_and(|it| is_stale(&container, it));
    }
    let mut missing = Missing::default();
    let response = match response {
        Ok(response) => response,
        Err(error) if host.is_up() => return Err(from_engine(error)),
        Err(error) => {
            missing.note(&host, &error);
            let waiting = proxy.manager.rescheduler.waiting_for(host.info.id).await;
            let why = match waiting.get(&container.name()) {
                Some(why) => format!("{error}; the container waits for it: {why}"),
                None => error.to_string(),
            };
            last_known(&container, &why)?
        }
    };
    let is_by_name = container.name() == exchange.name().trim_start_matches('/');
    if response.status == StatusCode::NOT_FOUND || (is_by_name && stale) {
        return Err(ApiError::not_found(format!(
            "No such container: {}",
            exchange.name()
        )));
    }
    if !response.status.is_success() {
        return Ok(reply::pass_through(response));
    }
    let facts = host.facts();
    let tag = &host.info;
    let labels: Vec<_> = labels(proxy, &host).into_iter().collect();
    let origin = tag.origin();
    let options = RenderOptions {
        node: Node {
            id: origin.id,
            ip: origin.ip,
            addr: origin.addr,
            name: origin.name,
            cpus: facts.capacity.cpu_nanos / 1_000_000_000,
            memory_bytes: facts.capacity.memory_bytes,
            labels: &labels,
        },
        address: tag.address.as_deref(),
        prefix_name: tag.prefix_names,
        network_id: &|id| {
            tag.networks
                .cluster_id_of(id)
                .map(|cluster_id| cluster_id.to_string())
        },
    };
    let parse_error = |error: Malformed| ApiError::internal(error.to_string());
    let mut body = inspect::edit(&response.body, &options).map_err(parse_error)?;
    if let Some(policy) = proxy.manager.containers.restart_policy(&container) {
        body = restart_policy::set_in_inspect(&body, policy).map_err(parse_error)?;
    }
    let cluster = proxy.manager.cluster();
    let aliases = cluster.connected_aliases(container.id);
    if !aliases.is_empty() {
        body = with_aliases(&body, &aliases).map_err(parse_error)?;
    }
    if let Some(alias) = container.alias() {
        let mut edit = Edit::new(&body).map_err(parse_error)?;
        edit.set(&["Id"], &format!("\"{alias}\""));
        body = edit.finish();
    }
    let length = body.len();
    let mut edited = reply::pass_through(response);
    *edited.body_mut() = flotilla_transport::full(body);
    edited
        .headers_mut()
        .insert(CONTENT_LENGTH, HeaderValue::from(length));
    missing.mark(&mut edited);
    Ok(edited)
}

/// Returns true if an engine's response shows that the container is gone, or has another name than in the inventory.
fn is_stale(container: &Container, response: &EngineReply) -> bool {
    if !response.status.is_success() {
        return response.status == StatusCode::NOT_FOUND;
    }
    Json::parse(&response.body).is_ok_and(|body| {
        let name = body.text_of("Name");
        let name = name.trim_start_matches('/');
        !name.is_empty() && name != container.name()
    })
}
