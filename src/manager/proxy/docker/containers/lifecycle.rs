//! Changes to one container: start, stop, restart, kill, pause, unpause, rename, update, remove.
//!
//! The manager commits any required reservation, then the engine applies the change. The engine's response is returned
//! once the inventory reflects the change.

use std::sync::Arc;
use std::time::Duration;

use api_compat::containers::create::check_name;
use api_compat::containers::resources::ResourceRequest;
use api_compat::containers::restart_policy;
use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use flotilla_engine::{EngineCall, Host};
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{Caller, Resources};
use flotilla_planner::requests::containers::lookup::is_reserved_for_another;
use flotilla_planner::view::View;
use flotilla_runtime::clock;
use flotilla_transport::full;
use http::StatusCode;
use http::header::CONTENT_LENGTH;
use http_body::Body as _;

use super::port_errors::explain_port_error;
use super::signals::{is_sigkill, is_stop};
use super::unlink::unlink;
use super::wait::End;
use super::{deploys, forward_to};
use crate::Proxy;
use crate::docker::volumes::on_lost_node;
use crate::failover::starts::{Baseline, Earlier, SEND_TIMEOUT, earlier_effect};
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome, Reply, from_manager};

/// The engine's error for a rename to the current name.
const SAME_NAME: &str = "Renaming a container with the same name as its current name";
/// How long to wait for a removal that an earlier leader began.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Polling interval for such a removal.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Changes a container.
pub(super) async fn change(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let operation = exchange.route.operation;
    // An engine checks the new name before it looks up the container.
    if operation == Operation::ContainerRename && exchange.query()?.text("name").is_empty() {
        return Err(ApiError::bad_parameter(
            "Neither old nor new names may be empty",
        ));
    }
    if operation == Operation::ContainerRemove && exchange.query()?.bool("link") {
        return unlink(proxy, exchange).await;
    }
    if deploys::may_concern(proxy, &exchange) {
        return Box::pin(deploys::change(proxy, exchange)).await;
    }
    change_on_engine(proxy, exchange).await
}

/// Changes a container, regardless of any deploy.
pub(super) async fn change_on_engine(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let operation = exchange.route.operation;
    let containers = &proxy.manager.containers;
    if operation == Operation::ContainerRemove
        && let Some((host, placement)) = proxy.manager.containers.last_known(exchange.name())
        && !host.is_up()
        && exchange.query()?.bool("force")
    {
        let caller = &exchange.peer.caller;
        let removed = containers.remove_last_known(&host, &placement, caller);
        removed.await.map_err(from_manager)?;
        return Ok(reply::status(StatusCode::NO_CONTENT));
    }
    let found = proxy.container_to_change(exchange.name()).await;
    let (host, container) = found.map_err(|error| match operation {
        Operation::ContainerKill => ApiError {
            message: format!(
                "cannot kill container: {}: {}",
                exchange.name(),
                error.message
            ),
            ..error
        },
        _ => error,
    })?;
    let signal = match operation {
        Operation::ContainerKill => exchange.query()?.text("signal").to_owned(),
        _ => String::new(),
    };
    if is_stop(operation, &signal) && host.is_up() {
        // A volume move has already stopped the container and will restart it.
        let stays = containers.check_volumes_not_moving(&container);
        stays.map_err(from_manager)?;
        let caller = &exchange.peer.caller;
        let recorded = match operation == Operation::ContainerStop || is_sigkill(&signal) {
            true => containers.begin_stop(&container, caller).await,
            false => containers.keep_stopped(&container, caller).await,
        };
        recorded.map_err(from_manager)?;
    }
    match operation {
        Operation::ContainerRemove => remove(proxy, exchange, host, container).await,
        Operation::ContainerRename => rename(proxy, exchange, host, container).await,
        Operation::ContainerUpdate => update(proxy, exchange, host, container).await,
        Operation::ContainerStart => start(proxy, exchange, host, container, "start").await,
        Operation::ContainerStop => stop(proxy, exchange, host, container).await,
        Operation::ContainerRestart => start(proxy, exchange, host, container, "restart").await,
        Operation::ContainerPause => finish(proxy, exchange, host, container, Some("pause")).await,
        Operation::ContainerUnpause => {
            finish(proxy, exchange, host, container, Some("unpause")).await
        }
        Operation::ContainerKill if is_sigkill(&signal) => {
            stop(proxy, exchange, host, container).await
        }
        _ => finish(proxy, exchange, host, container, None).await,
    }
}

/// Stops or kills a container, and waits until the inventory and the state reflect its exit.
async fn stop(
    proxy: &Proxy,
    exchange: Exchange,
    host: Arc<Host>,
    container: Arc<Container>,
) -> Outcome {
    let containers = &proxy.manager.containers;
    let changing = containers
        .stopping(&container)
        .await
        .map_err(from_manager)?;
    let is_kill = exchange.route.operation == Operation::ContainerKill;
    let at = Arc::clone(&host);
    let stopped = Arc::clone(&container);
    // The event `stop` may come before `die`, and only `die` changes the container's state.
    let mut outcome = finish(proxy, exchange, at, stopped, Some("die")).await;
    if outcome.is_ok() {
        // An engine responds to a kill shortly before it sends the event.
        if is_kill {
            let inventory = &proxy.fleet.inventory;
            End::Exit
                .wait_until_observed(inventory, &host, &container)
                .await;
        }
        let kept = proxy.manager.agents.keep_stopped(&host, container.id).await;
        let recorded = containers.record_stop(&changing).await.and(kept);
        let recorded = recorded.map_err(|error| not_recorded(&container, "stopped", error));
        outcome = recorded.and(outcome);
    }
    containers.finish_change(changing).await;
    outcome
}

/// Returns the error for a start or stop that the engine has executed, but that a rescheduling of the container would
/// undo.
fn not_recorded(container: &Container, done: &str, error: flotilla_control::Error) -> ApiError {
    let name = container.name();
    let node = &container.host.name;
    if matches!(error, flotilla_control::Error::Rescheduled { .. }) {
        return ApiError::unavailable(format!(
            "container {name} was {done} on node {node}, but has been rescheduled meanwhile: run the command again for its replacement"
        ));
    }
    let error = from_manager(error);
    // The request is retried on the next leader.
    if error.status == StatusCode::MISDIRECTED_REQUEST {
        return error;
    }
    ApiError::unavailable(format!(
        "container {name} was {done} on node {node}, but {}",
        error.message
    ))
}

/// Starts or restarts a container. An exited container first reserves its resources again.
async fn start(
    proxy: &Proxy,
    exchange: Exchange,
    host: Arc<Host>,
    container: Arc<Container>,
    last: &'static str,
) -> Outcome {
    let containers = &proxy.manager.containers;
    let report = crate::files::report_of_restart(&exchange)?.map(Box::new);
    let changing = containers.changing(&container).map_err(from_manager)?;
    let caller = exchange.peer.caller.clone();
    let is_repeated = exchange.attempt.is_repeated;
    let mut earlier = Ok(Earlier::NoEffect);
    if is_repeated {
        let operation = exchange.route.operation;
        let before = Baseline::read(exchange.headers());
        earlier = Box::pin(earlier_effect(proxy, operation, before, &host, &container)).await;
        if !matches!(earlier, Ok(Earlier::NoEffect)) {
            // This leader may not have seen the start.
            host.change(container.id).await.finish(None).await;
        }
    }
    let has_started = match earlier {
        Ok(Earlier::NoEffect) => false,
        Ok(Earlier::Running) => true,
        Ok(Earlier::Exited) | Err(_) => {
            containers.finish_change(changing).await;
            return earlier.map(|_| reply::status(StatusCode::NO_CONTENT));
        }
    };
    // The next leader can then tell whether this attempt may have reached the engine.
    let counts_run = exchange.peer.is_manager() || is_repeated;
    let send_by = clock::deadline(SEND_TIMEOUT);
    let reserved = async {
        let placement = container
            .request
            .and_then(|id| proxy.manager.cluster().placement(id).cloned());
        if let Some(placement) = placement.filter(|_| host.is_up()) {
            let files = &proxy.manager.files;
            let takes_effect = !has_started && (last == "restart" || !container.state.is_up());
            if placement.if_lost.has_files {
                if takes_effect {
                    files.check_copies(&container, &placement).await?;
                }
                files.before_requested_start(&host, &placement).await?;
            }
            // Nobody's files go into another owner's data.
            if let Some(report) = &report
                && takes_effect
                && placement.team == caller.team
                && (placement.if_lost.has_files || container.has_files)
            {
                files.before_restart(&container, &placement, report).await?;
            }
            if placement.if_lost.socket.is_some() {
                containers
                    .prepare_socket(&host, &placement, container.id)
                    .await?;
            }
        }
        containers
            .reserve_for_start(&container, &caller, counts_run)
            .await
    };
    let reserved = reserved.await;
    let outcome = match reserved {
        Ok(_starting) => {
            // The engine is about to bind the container's ports, so the managers must release them.
            let cluster = proxy.manager.cluster();
            let placement = container
                .request
                .and_then(|request| cluster.placement(request));
            if let Some(placement) = placement {
                let ports = &placement.ports;
                containers.release_ports(host.info.id, ports).await;
            }
            let exchange = without_cancellation(exchange);
            let on = Arc::clone(&host);
            let starting = Arc::clone(&container);
            let started = match has_started {
                // It could exit before a second start arrives, and would then run again.
                true => {
                    proxy.entry.follows(&container).await;
                    Ok(reply::status(StatusCode::NO_CONTENT))
                }
                false => {
                    let sending = async {
                        // The next leader waits only so long for this start, and then sends its own.
                        if counts_run && clock::instant() > send_by {
                            containers
                                .confirm_term(&changing)
                                .await
                                .map_err(from_manager)?;
                        }
                        finish(proxy, exchange, on, starting, Some(last)).await
                    };
                    sending.await
                }
            };
            match started {
                Err(error) => {
                    // After these errors the start may still succeed, on the engine or in a retry on the next leader.
                    let is_undecided = matches!(
                        error.status,
                        StatusCode::SERVICE_UNAVAILABLE | StatusCode::MISDIRECTED_REQUEST
                    );
                    if !is_undecided {
                        let stays = containers.keep_stopped(&container, &caller).await;
                        stays.map_err(from_manager)?;
                    }
                    let is_alone = proxy.fleet.only().is_some();
                    let explain =
                        |view: &View<'_>| explain_port_error(view, &container, is_alone, error);
                    Err(proxy.manager.view(explain))
                }
                Ok(reply) => {
                    let recording = async {
                        if needs_confirmation(proxy, &host, &container, last) {
                            containers.confirm_term(&changing).await?;
                        }
                        containers.record_start(&changing).await
                    };
                    let recorded = recording.await.map(|()| reply);
                    recorded.map_err(|error| not_recorded(&container, "started", error))
                }
            }
        }
        Err(error) => Err(from_manager(error)),
    };
    containers.finish_change(changing).await;
    outcome.map_err(|error| explain_volume_error(proxy, &host, &container, error))
}

/// Returns true if a successful start must be retried when its term is over, because the next leader may have released
/// the resources of a container that it saw as ended. A restart, or a start of a container that has ended again, would
/// run twice.
fn needs_confirmation(proxy: &Proxy, host: &Host, before: &Container, last: &str) -> bool {
    let now = proxy.fleet.inventory.get(&before.id);
    let may_run = !host.is_up() || now.is_some_and(|now| now.state.is_up());
    last == "start" && before.state == RunState::Exited && may_run
}

/// Explains why a Compose project stays on a lost node. Compose 5 inspects no volume, so the start is its first request
/// that fails.
fn explain_volume_error(
    proxy: &Proxy,
    host: &Host,
    container: &Container,
    error: ApiError,
) -> ApiError {
    if error.status != StatusCode::SERVICE_UNAVAILABLE
        || container.label(labels::COMPOSE_PROJECT).is_none()
    {
        return error;
    }
    let cluster = proxy.manager.cluster();
    let placement = container
        .request
        .and_then(|request| cluster.placement(request));
    let mut volumes = placement
        .into_iter()
        .flat_map(|placement| &placement.volumes);
    let bound = volumes.find(|name| {
        let volume = cluster.volume(name);
        volume.is_some_and(|volume| volume.location.bound() == Some(host.info.id))
    });
    match bound {
        Some(volume) => on_lost_node(error, host, volume),
        None => error,
    }
}

/// Ensures that the engine completes a start forwarded by another manager even if this manager crashes.
///
/// An engine cancels a start when the connection closes, and then removes a `--rm` container. It watches the connection
/// only after reading the body, and never reads the body of a start. The body must be short, or it is rejected.
fn without_cancellation(exchange: Exchange) -> Exchange {
    let is_empty = exchange.request.body().is_end_stream();
    match exchange.peer.is_manager() && is_empty {
        true => exchange.with_body(Bytes::from_static(b"{}")),
        false => exchange,
    }
}

/// Forwards the request and waits until the inventory reflects it. `last` is the final event of a successful change.
async fn finish(
    proxy: &Proxy,
    exchange: Exchange,
    host: Arc<Host>,
    container: Arc<Container>,
    last: Option<&'static str>,
) -> Outcome {
    let containers = &proxy.manager.containers;
    let changing = containers.changing(&container).map_err(from_manager)?;
    let change = host.change(container.id).await;
    let reply = forward_to(&host, exchange, &container).await;
    // An earlier leader may have started or stopped the container, unseen by this one.
    let is_reflected = container.state.is_up() == (last == Some("start"));
    match reply.as_ref().map(Reply::status) {
        Ok(StatusCode::NOT_MODIFIED) if is_reflected => drop(change),
        Ok(status) if status.is_success() => change.finish(last).await,
        // A failed start changes the container too.
        _ => change.finish(None).await,
    }
    proxy.entry.follows(&container).await;
    containers.finish_change(changing).await;
    reply
}

async fn remove(
    proxy: &Proxy,
    exchange: Exchange,
    host: Arc<Host>,
    container: Arc<Container>,
) -> Outcome {
    let caller = exchange.peer.caller.clone();
    proxy
        .manager
        .rescheduler
        .check_no_move_needs(&container)
        .await
        .map_err(from_manager)?;
    if proxy
        .manager
        .view(|view| flotilla_planner::revisions::compose::has_successor(view, &container))
    {
        proxy.manager.history.keep_replaced_log(&container).await;
    }
    let can_wait = exchange.query()?.bool("force") && container.request.is_some();
    if can_wait && !host.is_up() {
        return remove_later(proxy, &host, &container, &caller).await;
    }
    // Without a binding, a new term would create such a container again while it is being removed.
    let cluster = proxy.manager.cluster();
    let placement = container.request.and_then(|id| cluster.placement(id));
    let containers = &proxy.manager.containers;
    if !container.volumes.is_empty() || placement.is_some_and(|it| it.is_created_by_cluster()) {
        let bound = containers.ensure_bound(&container).await;
        bound.map_err(from_manager)?;
    }
    let changing = containers.changing(&container).map_err(from_manager)?;
    let change = host.change(container.id).await;
    let reply = match exchange.attempt.is_repeated {
        true => finish_removal(&host, exchange, &container).await,
        false => forward_to(&host, exchange, &container).await,
    };
    let gone = match &reply {
        Ok(reply) => reply.status().is_success(),
        Err(error) => error.status == StatusCode::NOT_FOUND,
    };
    if gone {
        change.removed().await;
        containers
            .removed(&container, &caller)
            .await
            .map_err(from_manager)?;
        proxy.entry.follows(&container).await;
        return reply;
    }
    change.finish(None).await;
    containers.finish_change(changing).await;
    if can_wait && reply.is_err() && !host.is_up() {
        // The node was lost during the removal. The outcome is unknown until it returns.
        let deferred = remove_later(proxy, &host, &container, &caller).await;
        let unknown = |error: ApiError| {
            ApiError::unavailable(format!(
                "the node was lost during the removal, and may have done it: {}",
                error.message
            ))
        };
        return deferred.map_err(unknown);
    }
    reply
}

/// Removes a container that the engine may be removing already, for an earlier leader. Waits until that is done.
async fn finish_removal(host: &Arc<Host>, exchange: Exchange, container: &Container) -> Outcome {
    let deadline = clock::deadline(REMOVAL_TIMEOUT);
    loop {
        match forward_to(host, exchange.with_body(Bytes::new()), container).await {
            Err(error)
                if flotilla_engine::is_removal_in_progress(error.status, &error.message)
                    && clock::instant() < deadline =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            reply => return reply,
        }
    }
}

/// Defers the removal until the engine is back. Until then the container is hidden and its name is free.
async fn remove_later(
    proxy: &Proxy,
    host: &Host,
    container: &Container,
    caller: &Caller,
) -> Outcome {
    let containers = &proxy.manager.containers;
    let deferred = containers.remove_later(host, container, caller).await;
    deferred.map_err(from_manager)?;
    proxy.fleet.hide_lost(&container.id);
    Ok(reply::status(StatusCode::NO_CONTENT))
}

async fn rename(
    proxy: &Proxy,
    exchange: Exchange,
    host: Arc<Host>,
    container: Arc<Container>,
) -> Outcome {
    let query = exchange.query()?;
    let new_name = query
        .text("name")
        .strip_prefix('/')
        .unwrap_or(query.text("name"))
        .to_owned();
    // Nothing would reserve this name, and the container may have another one by the time the engine gets the request.
    let is_own = container.name() == new_name;
    if is_own && !exchange.attempt.is_repeated {
        return Err(ApiError::bad_parameter(SAME_NAME));
    }
    let caller = exchange.peer.caller.clone();
    let containers = &proxy.manager.containers;
    let bound = containers.ensure_bound(&container).await;
    bound.map_err(from_manager)?;
    // The engine reports invalid names itself.
    let is_valid = check_name(&new_name).is_ok();
    let needs_reservation = is_valid && !is_own;
    let changing = containers.changing(&container).map_err(from_manager)?;
    if needs_reservation {
        containers
            .begin_rename(&container, &new_name, &caller)
            .await
            .map_err(|error| {
                let is_taken = matches!(error, flotilla_control::Error::NameInUse { .. });
                let mut error = from_manager(error);
                if is_taken {
                    error.message = format!("Error when allocating new name: {}", error.message);
                }
                error
            })?;
    }
    let reply = finish(
        proxy,
        exchange,
        Arc::clone(&host),
        Arc::clone(&container),
        Some("rename"),
    )
    .await;
    // The container's current name determines which name is released. If the container is gone, both are.
    let is_gone = matches!(&reply, Err(error) if error.status == StatusCode::NOT_FOUND)
        && proxy.fleet.inventory.get(&container.id).is_none();
    let ended = match is_valid {
        true if is_gone => containers.removed(&container, &caller).await,
        true => containers.end_rename(&container, &caller).await,
        false => Ok(()),
    };
    let ended = ended.and_then(|()| changing.expect_same_term());
    let is_taken = is_reserved_for_another(&proxy.manager.cluster(), &container, &new_name);
    containers.finish_change(changing).await;
    let now = proxy.fleet.inventory.get(&container.id);
    let is_as_before = now.is_some_and(|now| now.names == container.names);
    match reply {
        Ok(_) if needs_reservation && is_as_before && !host.is_up() => {
            Err(unobserved_rename_error(&container, &new_name))
        }
        // A concurrent rename of this container has released the name.
        Ok(_) if is_taken => Err(ApiError::unavailable(format!(
            "another container took the name {new_name} during the rename, which will be reverted"
        ))),
        Ok(reply) => ended.map(|()| reply).map_err(from_manager),
        // A 4xx implies that nothing changed, so the new name must have been released.
        Err(error) if error.status.is_client_error() => ended.map_err(from_manager).and(Err(error)),
        Err(error) => Err(error),
    }
}

/// Returns the error for a rename that the inventory does not reflect. After a success, clients would expect the new
/// name to resolve.
fn unobserved_rename_error(container: &Container, new_name: &str) -> ApiError {
    let node = &container.host.name;
    let name = container.name();
    ApiError::unavailable(format!(
        "node {node} was lost while it renamed {name}: the container is called {new_name} once the node is back, if that name is still free"
    ))
}

async fn update(
    proxy: &Proxy,
    mut exchange: Exchange,
    host: Arc<Host>,
    container: Arc<Container>,
) -> Outcome {
    let body = exchange.read_body().await?;
    let containers = &proxy.manager.containers;
    // Keeps observations from before the engine's response from undoing the new reservation.
    let changing = containers.changing(&container).map_err(from_manager)?;
    // The cluster restarts exclusive containers, so the engine's restart policy must not change.
    let taken = containers.restart_policy(&container);
    let taken = taken.and_then(|_| restart_policy::take(&body).ok());
    let (body, policy) = match taken {
        Some((rest, policy)) => {
            // The length is recomputed for the new body.
            exchange.request.headers_mut().remove(CONTENT_LENGTH);
            (rest.into(), policy)
        }
        None => (body, None),
    };
    let caller = exchange.peer.caller.clone();
    let mut reply = reserve_and_update(proxy, exchange, body, host, &container).await;
    if let (Ok(_), Some(policy)) = (&reply, policy) {
        let manager = &proxy.manager;
        let changed = manager
            .containers
            .set_restart_policy(&container, policy, &caller)
            .await;
        reply = changed.map_err(from_manager).and(reply);
    }
    if reply.is_ok() {
        let confirmed = containers.confirm_term(&changing).await;
        reply = confirmed.map_err(from_manager).and(reply);
    }
    containers.finish_change(changing).await;
    containers.until_create_spec_refreshed(&container).await;
    reply
}

async fn reserve_and_update(
    proxy: &Proxy,
    mut exchange: Exchange,
    body: Bytes,
    host: Arc<Host>,
    container: &Arc<Container>,
) -> Outcome {
    let caller = exchange.peer.caller.clone();
    let _updating = proxy.updates.lock(container.id).await;
    let before = proxy.manager.view(|view| view.claim_of(container));
    let containers = &proxy.manager.containers;
    let requested = resources_after_update(&host, container, &body).await;
    let after = requested.map(|requested| proxy.manager.cluster().policy().claim(requested));
    // The engine may refuse the update, so nothing is released before it has responded.
    let meanwhile = after.map(|after| after.saturating_add(before.saturating_sub(after)));
    if let Some(claim) = meanwhile {
        let reserved = containers.reserve_for_update(container, claim, &caller);
        reserved.await.map_err(from_manager)?;
    }
    *exchange.request.body_mut() = full(body);
    let reply = finish(proxy, exchange, host, Arc::clone(container), Some("update")).await;
    let is_updated = reply.as_ref().is_ok_and(|it| it.status().is_success());
    if !is_updated || after != meanwhile {
        let granted = after.filter(|_| is_updated).unwrap_or(before);
        containers
            .settle_reservation(container, granted, &caller)
            .await;
    }
    reply
}

/// Returns the resources that a managed container will request after the update. `None` if its engine does not report
/// the present ones: the update will fail there too.
async fn resources_after_update(
    host: &Host,
    container: &Container,
    update: &[u8],
) -> Option<Resources> {
    container.request?;
    let update = Json::parse(update).ok()?;
    let inspect = EngineCall::get(format!("/containers/{}/json", container.id));
    let known = host.call_checked(inspect).await.ok()?.body;
    let config = Json::parse(&known).ok()?.get("HostConfig")?;
    let claim = ResourceRequest::of_update(update, config);
    Some(Resources::new(claim.cpu_nanos, claim.memory_bytes))
}
