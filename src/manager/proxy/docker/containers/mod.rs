//! `/containers/…` and `/commit`.

pub(crate) mod copied_files;
mod create;
pub(crate) mod deploys;
mod inspect;
mod last_known;
mod lifecycle;
mod list;
mod list_item;
pub(crate) mod lookup;
mod port_errors;
mod prune;
pub(crate) mod signals;
mod status;
mod unlink;
mod wait;
pub(crate) mod waiting;

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::error_text::with_client_reference;
use api_compat::protocol::route::Operation;
use flotilla_engine::{Host, ListKind};
use flotilla_model::inventory::Container;
use http::{Method, StatusCode};

use crate::Proxy;
use crate::docker::{images, validation};
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome};
use crate::forward::{forward, read_error, splice, with_query};

pub(crate) use create::read_create;

/// Handles requests for containers.
pub(crate) async fn handle(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    use Operation as O;
    if let Some(error) = validation::malformed_for_container(proxy, &mut exchange).await {
        return Err(error);
    }
    let containers = &proxy.manager.containers;
    match exchange.route.operation {
        O::ContainerList => list::list(proxy, exchange).await,
        O::ContainerCreate => create::create(proxy, exchange).await,
        O::ContainerPrune => prune::prune(proxy, exchange).await,
        O::ContainerInspect => inspect::inspect(proxy, exchange).await,
        O::ContainerStart
        | O::ContainerStop
        | O::ContainerRestart
        | O::ContainerKill
        | O::ContainerPause
        | O::ContainerUnpause
        | O::ContainerRename
        | O::ContainerUpdate
        | O::ContainerRemove => lifecycle::change(proxy, exchange).await,
        O::ContainerWait => wait::wait(proxy, exchange).await,
        O::ContainerAttach | O::ContainerAttachWebsocket
            if splice::wants_upgrade(exchange.headers()) =>
        {
            attach(proxy, exchange).await
        }
        O::Commit => commit(proxy, exchange).await,
        // Writes to a volume that is being copied would be lost.
        O::ContainerExtract => {
            let (host, container) = proxy.container(exchange.name())?;
            let stays = containers.check_volumes_not_moving(&container);
            stays.map_err(reply::from_manager)?;
            if copied_files::applies(proxy, &exchange) {
                return Box::pin(copied_files::extract(proxy, &host, exchange, &container)).await;
            }
            forward_to(&host, exchange, &container).await
        }
        _ => forward_to_owner(proxy, exchange).await,
    }
}

/// Forwards the request to the container's engine.
async fn forward_to_owner(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let (host, container) = proxy.container(exchange.name())?;
    forward_to(&host, exchange, &container).await
}

/// Forwards the request to `host`. Errors use the client's container reference.
async fn forward_to(host: &Arc<Host>, exchange: Exchange, container: &Container) -> Outcome {
    let reference = exchange.name().to_owned();
    let bodyless = exchange.request.method() == Method::HEAD;
    let id = container.id.to_string();
    let route = &exchange.route;
    let path = route.operation.target(&[&id, &route.checkpoint]);
    let target = with_query(path, exchange.raw_query());
    let reply = forward(host, &target, exchange).await?;
    let failed = reply.status().is_client_error() || reply.status().is_server_error();
    if !failed || bodyless {
        return Ok(reply);
    }
    let mut error = read_error(reply).await?;
    error.message = host
        .info
        .networks
        .translate_ids(&error.message)
        .into_owned();
    Err(with_client_reference(error, &id, &reference))
}

/// Attaches to a container. Errors are sent as a stream, because an engine would have hijacked the connection by then.
async fn attach(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let (host, container) = match proxy.container(exchange.name()) {
        Ok(found) => found,
        Err(error) => return Ok(reply::stream_error(&error)),
    };
    let id = container.id.to_string();
    let reference = exchange.name().to_owned();
    let path = exchange.route.operation.target(&[&id]);
    let target = with_query(path, exchange.raw_query());
    let reply = splice::upgrade(&host, &target, exchange, proxy.open.enter(), None).await?;
    if !reply.status().is_client_error() {
        return Ok(reply);
    }
    let mut error = read_error(reply).await?;
    error.message = error.message.trim_end().to_owned();
    let error = with_client_reference(error, &id, &reference);
    Ok(reply::stream_error(&error))
}

/// `POST /commit`: the query names the container, and the new image is on its node.
async fn commit(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let mut query = exchange.query()?;
    if query.text("container").is_empty() {
        return Err(ApiError::bad_parameter("invalid name or ID supplied: \"\""));
    }
    let (host, container) = proxy.container(query.text("container"))?;
    query.set("container", &container.id.to_string());
    let repository = query.text("repo");
    let tag = query.text("tag");
    let name = images::joined(repository, tag);
    let caller = exchange.peer.caller.clone();
    let target = with_query(exchange.route.operation.target(&[]), &query.encode());
    let reply = forward(&host, &target, exchange).await?;
    if reply.status() == StatusCode::CREATED {
        host.reread(ListKind::Images).await;
        images::commit_tag(proxy, &host, &name, &caller).await?;
    }
    Ok(reply)
}
