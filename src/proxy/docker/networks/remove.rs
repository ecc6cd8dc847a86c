//! `DELETE /networks/{id}`.

use api_compat::route::Operation;
use flotilla_engine::{EngineCall, ListKind};
use http::StatusCode;

use super::lookup::{Meant, find, not_found};
use crate::Proxy;
use crate::docker::swarm;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, from_engine, from_manager};
use crate::forward::{nodes, with_query};

pub(super) async fn remove(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let reference = exchange.name();
    let places = match proxy.manager.view(|view| find(view, reference))? {
        Meant::Cluster(network) => {
            swarm::until_tasks_have_left(proxy, &network).await?;
            let caller = &exchange.peer.caller;
            let removed = proxy.manager.remove_network(network.id, caller);
            removed.await.map_err(from_manager)?;
            return Ok(reply::status(StatusCode::NO_CONTENT));
        }
        Meant::Engines(places) => places,
    };
    let Some(place) = places.first() else {
        return Err(not_found(reference));
    };
    let path = Operation::NetworkRemove.target(&[&place.id]);
    let call = EngineCall::delete(with_query(path, exchange.raw_query())).at(exchange.version);
    let answer = nodes::host(proxy, &place.node)?.call(call).await;
    let answer = answer.map_err(from_engine)?;
    if answer.status == StatusCode::NOT_FOUND {
        return Err(not_found(reference));
    }
    if answer.status.is_success() {
        let nodes: Vec<_> = places.iter().map(|place| place.node.id).collect();
        for host in proxy.fleet.hosts_of(&nodes) {
            host.reread(ListKind::Networks).await;
        }
    }
    Ok(reply::passed_on(answer))
}
