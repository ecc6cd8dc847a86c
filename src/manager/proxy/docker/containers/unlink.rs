//! `DELETE /containers/{parent}/{alias}?link=1`: removes a legacy link between two containers on one node.

use std::sync::Arc;

use api_compat::json::view::View;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_engine::{EngineCall, Host};
use flotilla_model::ContainerId;

use super::forward_to;
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{Outcome, from_engine};
use crate::forward::{forward, with_query};

/// Removes a link. The engine rejects a container's own name.
pub(super) async fn unlink(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let link = exchange.name().trim_start_matches('/');
    // The slash may belong to a node-qualified container name.
    if let Ok((host, container)) = proxy.container(link)
        && !container.is_linked_as(link)
    {
        return forward_to(&host, exchange, &container).await;
    }
    let no_such = || ApiError::not_found(format!("No such container: {link}"));
    let (parent, alias) = link.rsplit_once('/').ok_or_else(no_such)?;
    let (host, parent) = proxy.container(parent).map_err(|_| no_such())?;
    let link = format!("{}/{alias}", parent.name());
    let linked = linked(&host, &link).await?;
    let target = exchange.route.operation.target(&[&link]);
    let target = with_query(target, exchange.raw_query());
    let change = host.change(linked).await;
    let reply = forward(&host, &target, exchange).await;
    change.finish(None).await;
    reply
}

/// Returns the container that the link points to.
async fn linked(host: &Arc<Host>, link: &str) -> Result<ContainerId, ApiError> {
    let inspect = EngineCall::get(Operation::ContainerInspect.target(&[link]));
    let inspected = host.call_checked(inspect).await.map_err(from_engine)?.body;
    let view = View::parse(&inspected).ok();
    let id = view.and_then(|view| view.get("Id")?.str()?.parse().ok());
    id.ok_or_else(|| {
        ApiError::internal(format!(
            "node {} returned no target container for link {link}",
            host.info.name
        ))
    })
}
