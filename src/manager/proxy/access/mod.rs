//! Enforces the decisions of [`flotilla_planner::access`] on Docker requests. See `docs/development/architecture/access.md`.
//!
//! | file | responsibility |
//! | --- | --- |
//! | `action.rs` | checks a request's permission, and starts its audit entry |
//! | `containers.rs`, `images.rs`, `objects.rs`, `swarm.rs` | confine a team's request to its objects |
//! | `builder` | runs a team's builds on its own builder |
//! | `errors.rs` | keeps other owners' objects out of errors |
//! | `events.rs` | filters event streams |
//! | `owners.rs` | adds the team to inspects, filters lists by it, and checks an admin's creates |
//! | `withdrawn.rs` | keeps a team out of containers that use a grant which it has lost |
//! | `request.rs` | rewrites a request |
//!
//! **Invariant**: a handler gets the references that were checked as IDs, and the body that was checked.

mod action;
pub(crate) mod builder;
mod containers;
mod errors;
mod events;
mod images;
mod objects;
pub(crate) mod owners;
mod request;
mod swarm;
#[cfg(test)]
mod tests;
pub(crate) mod withdrawn;

use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::hidden::without_values;
use api_compat::protocol::route::Operation;
use flotilla_engine::log_error_without_values;
use flotilla_model::{Caller, ClientRole, Team};
use flotilla_planner::access::{ownership, parameters, redaction, visibility};
use flotilla_planner::routes::Route;
use flotilla_transport::full;
use http::header::CONTENT_LENGTH;
use serde_json::Value;

use crate::Proxy;
use crate::forward::exchange::{Exchange, read_body};
use crate::forward::reply::{self, Outcome, Reply};

pub(crate) use action::{Action, fields_as_text};
pub(crate) use containers::{check_hijack, container_reference, own_reference};
pub(crate) use errors::error_for;
pub(crate) use events::{Audience, record_last_owners};
pub(crate) use swarm::validate_spec;

/// Maximum size of a response from which something is hidden.
const RESPONSE_MAX_BYTES: usize = 512 << 20;

/// Handles the request of a client that is not an admin. Its role has the operation's permission.
pub(crate) async fn handle(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    let operation = exchange.route.operation;
    let role = exchange.peer.caller.role;
    let team = team_of(proxy, &exchange.peer.caller)?;
    // `docker inspect` tries each kind of object, and gives up at a refusal.
    if operation == Operation::PluginInspect {
        return Err(ApiError::not_found(format!(
            "plugin {:?} not found",
            exchange.name()
        )));
    }
    // Only a team with the grant for builds gets that far.
    if operation != Operation::Build {
        let mut query = parameters::validate(&exchange.query()?)?;
        // A container's details are the variables and labels that its log options name. The handler of a service's
        // log needs the parameter for the IDs of tasks.
        if operation == Operation::ContainerLogs && !role.sees_values() {
            query.remove("details");
        }
        request::set_query(&mut exchange, &query)?;
    }
    request::normalise(&mut exchange).await?;
    swarm::expect_enabled(proxy, operation)?;
    if let Some(team) = &team
        && let Some(reply) = confine(proxy, team, &mut exchange).await?
    {
        return Ok(reply);
    }
    if role == ClientRole::Operator && operation == Operation::ServiceUpdate {
        swarm::limit_to_scaling(proxy, &mut exchange).await?;
    }
    if let Some(team) = &team
        && matches!(
            operation,
            Operation::ContainerCreate | Operation::ContainerRename
        )
    {
        return errors::run_hiding_name_holder(proxy, team, exchange).await;
    }
    let mut reply = proxy.run_handler(exchange).await.map_err(|mut error| {
        if !role.sees_values() {
            let message = without_values(&error.message).into_owned();
            error.message = match operation {
                Operation::ContainerLogs => log_error_without_values(error.status, message),
                _ => message,
            };
        }
        error
    })?;
    if !reply.status().is_success() || !Route::of(operation).filter.applies_to(role) {
        return Ok(reply);
    }
    let body = read_body(reply.body_mut(), RESPONSE_MAX_BYTES).await;
    let unreadable = || ApiError::internal("the response cannot be read");
    let mut body: Value = body
        .ok()
        .and_then(|it| serde_json::from_slice(&it).ok())
        .ok_or_else(unreadable)?;
    if let Some(team) = &team {
        proxy
            .manager
            .view(|view| visibility::limit(view, team, operation, &mut body));
    }
    if !role.sees_values() {
        redaction::redact(&mut body, role);
    }
    let body = format!("{body}\n");
    reply
        .headers_mut()
        .insert(CONTENT_LENGTH, body.len().into());
    *reply.body_mut() = full(body);
    Ok(reply)
}

/// Returns the caller's team.
pub(crate) fn team_of(proxy: &Proxy, caller: &Caller) -> Result<Option<Arc<Team>>, ApiError> {
    let team = caller
        .team
        .as_ref()
        .map(|team| proxy.manager.cluster().team(team).cloned());
    team.transpose()
        .map_err(|removed| ApiError::forbidden(removed.to_string()))
}

/// Returns a reference that names the same object in the whole cluster as the one in the path of a change does for the
/// caller. Returns `None` if the caller has no such object.
pub(crate) fn changed_object(
    proxy: &Proxy,
    caller: &Caller,
    operation: Operation,
    reference: &str,
) -> Option<String> {
    let Some(team) = team_of(proxy, caller).ok()? else {
        return Some(reference.to_owned());
    };
    proxy
        .manager
        .view(|view| ownership::changed_object(view, &team, operation, reference))
}

/// Checks and rewrites a team's request. Returns a response if no handler is needed.
async fn confine(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<Option<Reply>, ApiError> {
    use Operation as O;
    match exchange.route.operation {
        // These concern no team's objects, or their handlers or responses are limited to the team's.
        O::Ping
        | O::PingHead
        | O::Version
        | O::Info
        | O::Events
        | O::SwarmInspect
        | O::NodeList
        | O::NodeInspect
        | O::ContainerList
        | O::NetworkList
        | O::VolumeList
        | O::ServiceList
        | O::TaskList
        | O::SecretList
        | O::ConfigList
        | O::ContainerPrune
        | O::NetworkPrune
        | O::VolumePrune => {}
        O::ImagePrune => {
            return reply::ok_json(
                &serde_json::json!({"ImagesDeleted": null, "SpaceReclaimed": 0}),
            )
            .map(Some);
        }
        O::BuildPrune => {
            return reply::ok_json(
                &serde_json::json!({"CachesDeleted": null, "SpaceReclaimed": 0}),
            )
            .map(Some);
        }
        O::ContainerCreate => containers::create(proxy, team, exchange).await?,
        O::ContainerInspect
        | O::ContainerTop
        | O::ContainerLogs
        | O::ContainerChanges
        | O::ContainerExport
        | O::ContainerStats
        | O::ContainerAttachWebsocket
        | O::ContainerStatPath
        | O::ContainerArchive
        | O::ContainerExtract
        | O::ContainerStart
        | O::ContainerStop
        | O::ContainerRestart
        | O::ContainerKill
        | O::ContainerPause
        | O::ContainerUnpause
        | O::ContainerWait
        | O::ContainerResize
        | O::ContainerAttach
        | O::ContainerRename
        | O::ContainerUpdate
        | O::ContainerRemove
        | O::ExecCreate => {
            containers::existing(proxy, team, exchange).await?;
        }
        O::ExecStart | O::ExecResize | O::ExecInspect => {
            containers::check_exec(proxy, team, exchange.name()).await?
        }
        O::Commit => containers::commit(proxy, team, exchange).await?,
        O::ImageList => images::list(proxy, team, exchange).await?,
        O::ImageCreate => return images::pull(proxy, team, exchange).await,
        O::DistributionInspect => return images::distribution(proxy, team, exchange).await,
        O::ImageInspect
        | O::ImageHistory
        | O::ImageSave
        | O::ImageSaveMany
        | O::ImagePush
        | O::ImageTag
        | O::ImageRemove => images::existing(proxy, team, exchange).await?,
        O::ImageLoad | O::Build | O::BuildCancel | O::Session | O::Grpc => {
            images::expect_builds(team)?
        }
        O::Auth => {
            request::validate_body(exchange, |body| {
                flotilla_planner::access::objects::login(team, body)
            })
            .await?
        }
        O::NetworkCreate
        | O::NetworkInspect
        | O::NetworkRemove
        | O::NetworkConnect
        | O::NetworkDisconnect => {
            objects::network(proxy, team, exchange).await?;
        }
        O::VolumeCreate | O::VolumeInspect | O::VolumeRemove => {
            return objects::volume(proxy, team, exchange).await;
        }
        O::ServiceCreate
        | O::ServiceInspect
        | O::ServiceUpdate
        | O::ServiceRemove
        | O::ServiceLogs => {
            swarm::service(proxy, team, exchange).await?;
        }
        O::TaskInspect | O::TaskLogs => swarm::task(proxy, team, exchange)?,
        O::SecretCreate
        | O::SecretInspect
        | O::SecretUpdate
        | O::SecretRemove
        | O::ConfigCreate
        | O::ConfigInspect
        | O::ConfigUpdate
        | O::ConfigRemove => swarm::file(proxy, team, exchange).await?,
        other => return Err(flotilla_planner::access::admin_only(team, other.name())),
    }
    Ok(None)
}
