//! `GET /networks/{id}`.

use std::time::Duration;

use api_compat::json::view::View;
use api_compat::networks::create::with_cluster_id;
use api_compat::networks::list::{is_builtin, merge_builtin};
use api_compat::protocol::error::ApiError;
use flotilla_engine::EngineCall;
use flotilla_planner::requests::networks::locations::{Place, ResolvedNetwork, locate};
use http::StatusCode;

use super::lookup::{find_for_inspect, not_found};
use super::overlay;
use super::rows::{parse_error, render_record};
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_engine};
use crate::forward::{fan_out, forward, nodes, with_query};

/// Timeout for fetching the endpoints of a node's builtin network.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn inspect(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name().to_owned();
    let resolved = proxy
        .manager
        .view(|view| find_for_inspect(view, &reference));
    let places = match resolved? {
        ResolvedNetwork::Cluster(network) if network.is_overlay() => {
            return overlay::inspect(proxy, exchange, &network).await;
        }
        ResolvedNetwork::Cluster(network) => {
            return inspect_managed(proxy, exchange, &network).await;
        }
        ResolvedNetwork::Engines(places) => places,
    };
    let Some(place) = places.first() else {
        return Err(not_found(&reference));
    };
    if is_builtin(&place.name) && places.len() > 1 {
        return inspect_builtin(proxy, exchange, &places).await;
    }
    let path = exchange.route.operation.target(&[&place.id]);
    let target = with_query(path, exchange.raw_query());
    let host = nodes::host(proxy, &place.node)?;
    let reply = forward(&host, &target, exchange).await?;
    if reply.status() == StatusCode::NOT_FOUND {
        Err(not_found(&reference))
    } else {
        Ok(reply)
    }
}

/// Inspects a cluster network: its engine's response with the cluster's ID, or its record if it is not on a node yet.
async fn inspect_managed(
    proxy: &Proxy,
    exchange: Exchange,
    network: &flotilla_model::Network,
) -> Outcome {
    let scope = exchange.query()?.text("scope").to_owned();
    if !matches!(&*scope, "" | "local") {
        return Err(not_found(exchange.name()));
    }
    let parse_error = |error| parse_error(network, &error);
    if let Some((node, id)) = proxy.manager.view(|view| locate(view, network)) {
        let path = exchange.route.operation.target(&[&id.to_string()]);
        let call = EngineCall::get(with_query(path, exchange.raw_query())).at(exchange.version);
        let response = nodes::host(proxy, &node)?.call_for_client(call).await;
        let response = response.map_err(from_engine)?;
        if response.status.is_success() {
            let view = View::parse(&response.body).map_err(parse_error)?;
            let json = with_cluster_id(view, network.id).map_err(parse_error)?;
            return Ok(reply::json(StatusCode::OK, json));
        }
        if response.status != StatusCode::NOT_FOUND {
            return Ok(reply::pass_through(response));
        }
    }
    let bound = network.node().and_then(|node| proxy.fleet.host(&node));
    if let Some(host) = bound {
        // The network may be there, but has not been observed since the manager started.
        host.ready().map_err(from_engine)?;
    }
    let json = render_record(network).map_err(parse_error)?;
    Ok(reply::json(StatusCode::OK, json))
}

/// Renders the first ready node's builtin network, with the containers of all nodes in it.
async fn inspect_builtin(proxy: &Proxy, exchange: Exchange, places: &[Place]) -> Outcome {
    let name = places.first().map(|place| &*place.name).unwrap_or_default();
    let target = with_query(
        exchange.route.operation.target(&[name]),
        exchange.raw_query(),
    );
    let call = EngineCall::get(target).at(exchange.version);
    let ids: Vec<_> = places.iter().map(|place| place.node.id).collect();
    let results = fan_out::send(proxy.fleet.hosts_of(&ids), &call, INSPECT_TIMEOUT).await;
    let (responses, missing) = results.merge()?;
    if responses.is_empty() {
        return Err(not_found(exchange.name()));
    }
    let bodies: Vec<&[u8]> = responses
        .iter()
        .map(|(_, response)| &*response.body)
        .collect();
    let merged = merge_builtin(&bodies)
        .map_err(|error| ApiError::internal(format!("network {name}: {error}")))?;
    let mut reply = reply::json(StatusCode::OK, merged);
    missing.mark(&mut reply);
    Ok(reply)
}
