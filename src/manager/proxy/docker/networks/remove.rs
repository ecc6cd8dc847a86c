//! `DELETE /networks/{id}`.

use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, ListKind};
use flotilla_planner::requests::networks::locations::ResolvedNetwork;
use http::StatusCode;

use super::lookup::{find, not_found};
use crate::Proxy;
use crate::access::error_for;
use crate::docker::swarm;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_engine};
use crate::forward::{nodes, with_query};

pub(super) async fn remove(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name();
    let places = match proxy.manager.view(|view| find(view, reference))? {
        ResolvedNetwork::Cluster(network) => {
            let caller = &exchange.peer.caller;
            swarm::until_tasks_have_left(proxy, &network, caller).await?;
            let removed = proxy.manager.networks.remove_network(network.id, caller);
            removed
                .await
                .map_err(|error| error_for(proxy, caller, error))?;
            return Ok(reply::status(StatusCode::NO_CONTENT));
        }
        ResolvedNetwork::Engines(places) => places,
    };
    let Some(place) = places.first() else {
        return Err(not_found(reference));
    };
    let path = Operation::NetworkRemove.target(&[&place.id]);
    let call = EngineCall::delete(with_query(path, exchange.raw_query())).at(exchange.version);
    let response = nodes::host(proxy, &place.node)?.call(call).await;
    let response = response.map_err(from_engine)?;
    if response.status == StatusCode::NOT_FOUND {
        return Err(not_found(reference));
    }
    if response.status.is_success() {
        let nodes: Vec<_> = places.iter().map(|place| place.node.id).collect();
        for host in proxy.fleet.hosts_of(&nodes) {
            host.reread(ListKind::Networks).await;
        }
    }
    Ok(reply::pass_through(response))
}
