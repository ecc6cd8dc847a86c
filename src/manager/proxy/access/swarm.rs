//! Confines requests for services, tasks, secrets and configs.

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use api_compat::protocol::version::ApiVersion;
use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_model::{ClientRole, Service, Team};
use flotilla_planner::access::images::{in_allowed_registry, may_use};
use flotilla_planner::access::{objects, operator, ownership, service, withdrawn};
use flotilla_planner::view::View;

use super::images::prove_access;
use super::request::set_body;
use crate::Proxy;
use crate::docker::swarm::{REGISTRY_AUTH, find_service, find_task};
use crate::forward::exchange::Exchange;
use crate::forward::reply;
use crate::server::node_scope::is_swarm_path;

/// Fails for a swarm request while services are off. An engine would respond, and may be in a swarm of its own.
pub(super) fn expect_enabled(proxy: &Proxy, operation: Operation) -> Result<(), ApiError> {
    match proxy.manager.cluster().swarm().is_none() && is_swarm_path(&operation.target(&["", ""])) {
        true => Err(ApiError::unavailable(
            "This node is not a swarm manager. An admin can enable services with \"docker swarm init\".",
        )),
        false => Ok(()),
    }
}

pub(super) async fn service(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let operation = exchange.route.operation;
    if operation == Operation::ServiceCreate {
        return validate_spec(proxy, team, None, exchange).await;
    }
    let found = ownership::service(&proxy.manager.cluster(), team, exchange.name())?.clone();
    exchange.route.name = found.id.to_string();
    match operation {
        // The team may have lost a grant since.
        Operation::ServiceUpdate if is_rollback(exchange)? => match &found.previous {
            Some(previous) => proxy
                .manager
                .view(|view| withdrawn::check_stored_spec(view, team, previous)),
            None => Ok(()),
        },
        Operation::ServiceUpdate if exchange.peer.caller.role == ClientRole::Deployer => {
            validate_spec(proxy, team, Some(&found), exchange).await
        }
        Operation::ServiceUpdate if !team.withdrawn.is_empty() => proxy
            .manager
            .view(|view| withdrawn::check_service(view, team, &found)),
        _ => Ok(()),
    }
}

pub(crate) async fn validate_spec(
    proxy: &Proxy,
    team: &Team,
    before: Option<&Service>,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let body = exchange.read_body().await?;
    let text = std::str::from_utf8(&body)
        .map_err(|_| ApiError::bad_parameter("invalid JSON: it is not UTF-8"))?;
    proxy.fleet.until_listed().await;
    // An upload needs no grant.
    let (text, _) = crate::files::with_uploads(proxy, exchange, text.to_owned()).await?;
    let text = proxy
        .manager
        .view(|view| service::validate(view, team, &text))?;
    let image = ServiceSpec::parse(&text)?.task.container.image;
    let is_allowed = proxy.manager.view(|view| {
        may_use(view, team, &image)
            || before.is_some_and(|service| withdrawn::may_keep_image(view, team, service, &image))
    });
    if !is_allowed {
        let name = in_allowed_registry(team, &image)?;
        if api_compat::images::reference::is_id_prefix(&image) {
            return Err(crate::forward::reply::no_such_image(&image));
        }
        prove_access(proxy, team, &name, exchange).await?;
    }
    set_body(exchange, text);
    Ok(())
}

/// Replaces an operator's spec with the stored one, scaled or restarted.
pub(super) async fn limit_to_scaling(
    proxy: &Proxy,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    exchange.request.headers_mut().remove(REGISTRY_AUTH);
    if is_rollback(exchange)? {
        return Ok(());
    }
    let mut query = exchange.query()?;
    query.remove("registryAuthFrom");
    super::request::set_query(exchange, &query)?;
    let found = proxy
        .manager
        .view(|view| find_service(view, exchange.name()).cloned())?;
    // The spec must be the one that the client has seen, and stay so until the commit.
    if query.text("version") != found.version.to_string() && !exchange.attempt.is_repeated {
        return Err(reply::out_of_sequence());
    }
    let spec = operator::scaled_or_restarted(&found.spec.text, &exchange.read_body().await?)?;
    set_body(exchange, spec);
    exchange.route.name = found.id.to_string();
    // An older version would drop the fields that it does not have.
    exchange.version = ApiVersion::MAX;
    Ok(())
}

fn is_rollback(exchange: &Exchange) -> Result<bool, ApiError> {
    Ok(exchange.query()?.text("rollback") == "previous")
}

pub(super) fn task(proxy: &Proxy, team: &Team, exchange: &mut Exchange) -> Result<(), ApiError> {
    let own =
        |view: &View<'_>| find_task(view, Some(&team.name), exchange.name()).map(|task| task.id);
    exchange.route.name = proxy.manager.view(own)?.to_string();
    Ok(())
}

pub(super) async fn file(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    use Operation as O;
    let operation = exchange.route.operation;
    let kind = match operation {
        O::SecretCreate | O::SecretInspect | O::SecretUpdate | O::SecretRemove => Kind::Secret,
        _ => Kind::Config,
    };
    if matches!(operation, O::SecretCreate | O::ConfigCreate) {
        let body = exchange.read_body().await?;
        objects::check_file(&proxy.manager.cluster(), team, kind, &body)?;
        set_body(exchange, body);
    } else {
        exchange.route.name =
            ownership::file(&proxy.manager.cluster(), team, kind, exchange.name())?
                .id
                .to_string();
    }
    Ok(())
}
