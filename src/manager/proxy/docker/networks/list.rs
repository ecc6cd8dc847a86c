//! `GET /networks`.

use std::sync::Arc;

use api_compat::networks::list::NetworkQuery;
use api_compat::protocol::version::ApiVersion;
use flotilla_engine::EngineCall;
use flotilla_planner::access::ownership::network_lists;
use flotilla_planner::requests::networks::locations::gather;
use http::StatusCode;

use super::{pass_through_host, rows};
use crate::docker::list_refresh;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome};
use crate::forward::{engines_query, nodes, with_query};
use crate::{Proxy, access};

/// Lists networks. A single-node cluster forwards to its engine. Otherwise the inventory is used, unless the query
/// needs data that only engines have.
pub(super) async fn list(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let query = exchange.query()?;
    let wanted = NetworkQuery::parse(&query)?;
    let query = engines_query(&query, wanted.filters());
    let call = EngineCall::get(with_query("/networks".to_owned(), &query)).at(exchange.version);
    if let Some(host) = pass_through_host(proxy)
        && wanted.wants_node(host.info.name.as_str(), &host.info.id.to_string())
        && let Ok(response) = host.call_for_client(call.clone()).await
    {
        return Ok(reply::pass_through(response));
    }
    let unreachable = nodes::unreachable(proxy);
    let team = access::team_of(proxy, &exchange.peer.caller)?;
    let mut lists = vec![proxy.manager.view(|view| match &team {
        Some(team) => network_lists(view, team),
        None => gather(view),
    })];
    // The cluster knows which of its own networks are in use, and a team sees no others except the builtin ones.
    let needs_usage = wanted.needs_live_query() && team.is_none();
    // Below API version 1.28, lists name the containers in each network.
    if needs_usage || exchange.version < ApiVersion::new(1, 28) {
        let read = |body: &[u8]| serde_json::from_slice(body).map(Arc::new);
        let nodes = lists[0].node_ids();
        let fresh = list_refresh::fetch(proxy, lists[0].clone(), &nodes, call, read).await;
        lists.insert(0, fresh);
    }
    let body = proxy
        .manager
        .view(|view| rows::list(view, team.as_deref(), &wanted, &lists))?;
    let mut reply = reply::json(StatusCode::OK, body);
    nodes::mark_unreachable(&unreachable, &mut reply);
    Ok(reply)
}
