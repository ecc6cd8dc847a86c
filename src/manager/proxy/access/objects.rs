//! Confines a team's requests for networks and volumes.

use api_compat::networks::list::is_builtin;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_model::Team;
use flotilla_planner::access::{admin_only, objects, ownership};
use http::StatusCode;

use super::containers::own_id;
use super::request::{set_body, validate_body};
use super::withdrawn;
use crate::Proxy;
use crate::docker::volumes::no_such_volume;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Reply};

pub(super) async fn network(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let operation = exchange.route.operation;
    if operation == Operation::NetworkCreate {
        proxy.fleet.until_listed().await;
        let validate = |body: &[u8]| {
            proxy
                .manager
                .view(|view| objects::network(view, team, body))
        };
        return validate_body(exchange, validate).await;
    }
    let reference = exchange.name().to_owned();
    let builtin = is_builtin(&reference).then(|| reference.clone());
    let (id, is_own) = match builtin.or_else(|| proxy.fleet.builtin_network(&reference)) {
        Some(name) => (name, false),
        None => {
            let cluster = proxy.manager.cluster();
            let network = ownership::network(&cluster, team, &reference)?;
            (
                network.id.to_string(),
                network.team.as_ref() == Some(&team.name),
            )
        }
    };
    match operation {
        Operation::NetworkRemove if !is_own => {
            return Err(admin_only(team, "removing a shared network"));
        }
        Operation::NetworkConnect | Operation::NetworkDisconnect => {
            let body = exchange.read_body().await?;
            let mut body = proxy
                .manager
                .view(|view| objects::member(view, team, &id, &body))?;
            let container =
                own_id(proxy, team, body["Container"].as_str().unwrap_or_default()).await?;
            if withdrawn::gives_access(operation) {
                withdrawn::check_one(proxy, team, &container).await?;
            }
            body["Container"] = container.into();
            set_body(exchange, body.to_string());
        }
        _ => {}
    }
    exchange.route.name = id;
    Ok(())
}

pub(super) async fn volume(
    proxy: &Proxy,
    team: &Team,
    exchange: &mut Exchange,
) -> Result<Option<Reply>, ApiError> {
    proxy.fleet.until_listed().await;
    let manager = &proxy.manager;
    match exchange.route.operation {
        Operation::VolumeCreate => {
            let validate = |body: &[u8]| manager.view(|view| objects::volume(view, team, body));
            validate_body(exchange, validate).await.map(|()| None)
        }
        _ if manager.view(|view| ownership::owns_volume(view, &team.name, exchange.name())) => {
            Ok(None)
        }
        Operation::VolumeRemove if exchange.query()?.bool("force") => {
            Ok(Some(reply::status(StatusCode::NO_CONTENT)))
        }
        _ => Err(no_such_volume(exchange.name())),
    }
}
