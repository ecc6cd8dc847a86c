//! Confines a team's requests for containers and exec instances.

use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::{Match, Operation};
use bytes::BytesMut;
use flotilla_engine::EngineCall;
use flotilla_model::{Caller, Team, TeamName};
use flotilla_planner::access::container::{self, Source};
use flotilla_planner::access::images::check_own_tag;
use flotilla_planner::access::ownership::{self, no_such_container, team_of};
use flotilla_planner::access::teams::has_safe_copy;
use flotilla_planner::access::withdrawn::shared_with;
use flotilla_planner::access::{builder, check_name, check_references, objects, refusal};
use flotilla_planner::routes::Route;
use flotilla_transport::empty;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};

use super::request::{set_body, set_query, validate_body};
use super::{images, withdrawn};
use crate::Proxy;
use crate::docker::containers::deploys;
use crate::docker::exec;
use crate::docker::images::joined;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{from_engine, from_manager};

/// The first bytes of gzip and xz, for which an engine runs a program.
const COMPRESSED: [[u8; 2]; 2] = [[0x1f, 0x8b], [0xfd, b'7']];

pub(super) async fn create(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    if builder::is_for_buildx(exchange.query()?.text("name")) {
        return Err(builder::missing(team));
    }
    check_new_name(proxy, team, exchange)?;
    let source = match crate::files::report(exchange.headers())? {
        Some(_) => Source::ClientWithFiles,
        None => Source::Client,
    };
    let body = exchange.read_body().await?;
    let body = crate::files::deploy_keys::before_validation(proxy, exchange, body)?;
    let mut body = container::validate(team, &body, source)?;
    // A volume that seems new may exist on a node that has not synced yet.
    proxy.fleet.until_listed().await;
    proxy
        .manager
        .view(|view| check_references(view, team, &mut body, source))?;
    let image = images::usable(proxy, team, body["Image"].as_str().unwrap_or_default()).await?;
    body["Image"] = image.into();
    let body = body.to_string();
    withdrawn::check(proxy, team, shared_with(body.as_bytes())).await?;
    set_body(exchange, body);
    Ok(())
}

/// Confines a request whose path names a container.
pub(super) async fn existing(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    deploys::follow_rollback(proxy, &mut exchange.route, &exchange.peer.caller).await?;
    exchange.route.name = own_id(proxy, team, &exchange.route.name).await?;
    if withdrawn::gives_access(exchange.route.operation) {
        withdrawn::check_one(proxy, team, exchange.name()).await?;
    }
    let found = proxy.container(exchange.name());
    let is_superseded = found.is_ok_and(|(_, it)| it.superseded.is_some());
    match exchange.route.operation {
        // It has no reservation, so it would run outside the quota.
        Operation::ContainerStart
        | Operation::ContainerRestart
        | Operation::ContainerUpdate
        | Operation::ContainerRename
            if is_superseded =>
        {
            Err(refusal(
                team,
                "reusing a superseded container",
                "use its replacement, or copy its files",
            ))
        }
        Operation::ContainerRename => check_new_name(proxy, team, exchange),
        Operation::ContainerUpdate => {
            validate_body(exchange, |body| container::validate_update(team, body)).await
        }
        Operation::ExecCreate => validate_body(exchange, |body| objects::exec(team, body)).await,
        Operation::ContainerExtract => check_archive(proxy, team, exchange).await,
        _ => Ok(()),
    }
}

pub(super) async fn commit(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let mut query = exchange.query()?;
    let id = own_id(proxy, team, query.text("container")).await?;
    withdrawn::check_one(proxy, team, &id).await?;
    query.set("container", &id);
    let name = joined(query.text("repo"), query.text("tag"));
    proxy
        .manager
        .view(|view| check_own_tag(view, team, &name))?;
    set_query(exchange, &query)
}

/// Resolves a reference to one of the team's containers, and returns its ID.
pub(super) async fn own_id(
    proxy: &Proxy,
    team: &Team,
    reference: &str,
) -> Result<String, ApiError> {
    let exact = own_reference(proxy, &team.name, reference).await?;
    proxy.until_container_listed(&exact).await;
    let refreshed = proxy.manager.containers.refresh_named(&exact).await;
    refreshed.map_err(from_manager)?;
    match proxy.container(&exact) {
        Ok((_, found)) if team_of(&proxy.manager.cluster(), &found) == Some(&team.name) => {
            Ok(found.alias().unwrap_or(found.id).to_string())
        }
        Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => Err(error),
        _ => Err(no_such_container(reference)),
    }
}

/// Like [`ownership::container`]. Waits for the nodes' first lists, which may have an ID that is not committed yet.
pub(crate) async fn own_reference(
    proxy: &Proxy,
    team: &TeamName,
    reference: &str,
) -> Result<String, ApiError> {
    let find = || {
        proxy
            .manager
            .view(|view| ownership::container(view, team, reference))
    };
    if let Ok(exact) = find() {
        return Ok(exact);
    }
    proxy.fleet.until_listed().await;
    find()
}

/// Returns a reference that names the same container in the whole cluster as `reference` does for the caller.
pub(crate) fn container_reference(
    proxy: &Proxy,
    caller: &Caller,
    reference: &str,
) -> Result<String, ApiError> {
    match &caller.team {
        Some(team) => proxy
            .manager
            .view(|view| ownership::container(view, team, reference)),
        None => Ok(reference.to_owned()),
    }
}

/// Fails unless an exec instance is in one of the team's containers.
pub(super) async fn check_exec(proxy: &Proxy, team: &Team, id: &str) -> Result<(), ApiError> {
    let host = exec::host(proxy, id).await?;
    let inspected = host
        .call(EngineCall::get(Operation::ExecInspect.target(&[id])))
        .await;
    let inspected = inspected.map_err(from_engine)?;
    let container = Json::parse(&inspected.body)
        .ok()
        .and_then(|it| it.text_of("ContainerID").parse().ok());
    let container = container.and_then(|id| proxy.fleet.inventory.get(&id));
    let cluster = proxy.manager.cluster();
    match container.filter(|it| team_of(&cluster, it) == Some(&team.name)) {
        Some(container) => withdrawn::check(proxy, team, vec![container.id]).await,
        None => Err(ApiError::not_found(format!("No such exec instance: {id}"))),
    }
}

/// Checks an attach or exec start that bypasses the HTTP server. `id` is that of the container or exec instance.
pub(crate) async fn check_hijack(
    proxy: &Proxy,
    caller: &Caller,
    route: &Match,
    id: &str,
) -> Result<(), ApiError> {
    Route::of(route.operation)
        .permission
        .check(caller, route.operation.name())?;
    match super::team_of(proxy, caller)? {
        None => Ok(()),
        Some(team) if route.operation == Operation::ExecStart => check_exec(proxy, &team, id).await,
        Some(team) => {
            let missing = |_| no_such_container(&route.name);
            let id = own_id(proxy, &team, id).await.map_err(missing)?;
            withdrawn::check_one(proxy, &team, &id).await
        }
    }
}

fn check_new_name(proxy: &Proxy, team: &Team, exchange: &Exchange) -> Result<(), ApiError> {
    let query = exchange.query()?;
    let name = query.text("name");
    check_name(
        &proxy.manager.cluster(),
        team,
        name.strip_prefix('/').unwrap_or(name),
    )
}

/// Fails if the engine would run one of the container's programs on the host to unpack the archive (CVE-2026-41567).
async fn check_archive(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let (host, _) = proxy.container(exchange.name())?;
    if has_safe_copy(&host.facts()) {
        return Ok(());
    }
    let mut body = std::mem::replace(exchange.request.body_mut(), empty());
    let mut start = BytesMut::new();
    while start.len() < COMPRESSED[0].len()
        && let Some(frame) = body.frame().await
    {
        let interrupted =
            |error| ApiError::bad_parameter(format!("the request body was interrupted: {error}"));
        start.extend_from_slice(&frame.map_err(interrupted)?.into_data().unwrap_or_default());
    }
    if COMPRESSED.iter().any(|magic| start.starts_with(magic)) {
        let remedy = format!(
            "send a plain tar archive, or have the engine of {} upgraded to 29.5.1",
            host.info.name
        );
        return Err(refusal(team, "a compressed archive", remedy));
    }
    let start = stream::iter([Ok(Frame::data(start.freeze()))]);
    *exchange.request.body_mut() =
        StreamBody::new(start.chain(BodyStream::new(body))).boxed_unsync();
    Ok(())
}
