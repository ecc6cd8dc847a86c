//! `GET /networks/{id}`.

use std::time::Duration;

use api_compat::error::ApiError;
use api_compat::json_view::View;
use api_compat::network_create::with_our_id;
use api_compat::network_list::{is_builtin, merge_builtin};
use flotilla_engine::EngineCall;
use http::StatusCode;

use super::lookup::{Meant, Place, find_to_show, its_place, not_found};
use super::overlay;
use super::rows::{not_there, unreadable};
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_engine};
use crate::forward::{fan_out, forward, nodes, with_query};

/// Timeout for fetching the endpoints of a node's builtin network.
const INSPECT_PATIENCE: Duration = Duration::from_secs(2);

pub(super) async fn inspect(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name().to_owned();
    let meant = proxy.manager.view(|view| find_to_show(view, &reference));
    let places = match meant? {
        Meant::Cluster(network) if network.crosses_hosts() => {
            return overlay::inspect(proxy, exchange, &network).await;
        }
        Meant::Cluster(network) => return inspect_ours(proxy, exchange, &network).await,
        Meant::Engines(places) => places,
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
async fn inspect_ours(
    proxy: &Proxy,
    exchange: Exchange,
    network: &flotilla_model::Network,
) -> Outcome {
    let scope = exchange.query()?.text("scope").to_owned();
    if !matches!(&*scope, "" | "local") {
        return Err(not_found(exchange.name()));
    }
    let unreadable = |error| unreadable(network, &error);
    if let Some((node, id)) = proxy.manager.view(|view| its_place(view, network)) {
        let path = exchange.route.operation.target(&[&id.to_string()]);
        let call = EngineCall::get(with_query(path, exchange.raw_query())).at(exchange.version);
        let answer = nodes::host(proxy, &node)?.call(call).await;
        let answer = answer.map_err(from_engine)?;
        if answer.status.is_success() {
            let view = View::parse(&answer.body).map_err(unreadable)?;
            let json = with_our_id(view, network.id).map_err(unreadable)?;
            return Ok(reply::json(StatusCode::OK, json));
        }
        if answer.status != StatusCode::NOT_FOUND {
            return Ok(reply::passed_on(answer));
        }
    }
    let bound = network.node().and_then(|node| proxy.fleet.host(&node));
    if let Some(host) = bound {
        // The network may be there, but has not been observed since the manager started.
        host.ready().map_err(from_engine)?;
    }
    let json = not_there(network).map_err(unreadable)?;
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
    let asked = fan_out::ask(proxy.fleet.hosts_of(&ids), &call, INSPECT_PATIENCE).await;
    let (answers, missing) = asked.merge()?;
    if answers.is_empty() {
        return Err(not_found(exchange.name()));
    }
    let said: Vec<&[u8]> = answers.iter().map(|(_, answer)| &*answer.body).collect();
    let merged = merge_builtin(&said)
        .map_err(|error| ApiError::internal(format!("network {name}: {error}")))?;
    let mut reply = reply::json(StatusCode::OK, merged);
    missing.mark(&mut reply);
    Ok(reply)
}
