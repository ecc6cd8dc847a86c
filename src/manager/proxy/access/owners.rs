//! Shows owners to every role, and keeps an admin from adding to a team's objects by accident.
//!
//! **Invariant**: a cluster without teams pays nothing for this.

use api_compat::json::edit::{Edit, quote};
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::route::Operation;
use flotilla_model::{BadTeamName, TeamName};
use flotilla_planner::access::{ownership, projects};
use flotilla_planner::routes::{Owners, Route};
use flotilla_transport::full;
use http::header::{CONTENT_LENGTH, USER_AGENT};

use super::RESPONSE_MAX_BYTES;
use super::request::set_query;
use crate::Proxy;
use crate::forward::exchange::{Exchange, read_body};
use crate::forward::reply::{Outcome, Reply};

/// The filter of lists, and the field of inspect responses.
const FILTER: &str = "team";
const FIELD: &str = "Team";

/// Returns true if [`handle`] has something to do for the request.
pub(crate) fn applies(proxy: &Proxy, exchange: &Exchange) -> bool {
    let operation = exchange.route.operation;
    let owners = Route::of(operation).owners;
    if owners == Owners::List {
        return exchange.raw_query().contains(FILTER);
    }
    (owners != Owners::None || operation == Operation::ServiceUpdate)
        && proxy.manager.cluster().teams().next().is_some()
}

/// Handles a list, an inspect, a create or a service update, within the client's rights.
pub(crate) async fn handle(proxy: &Proxy, mut exchange: Exchange) -> Outcome {
    let operation = exchange.route.operation;
    let owners = Route::of(operation).owners;
    if owners == Owners::List
        && let Some(team) = take_filter(&mut exchange)?
    {
        return list_as(proxy, team, exchange).await;
    }
    if owners == Owners::Create && exchange.peer.caller.role.is_admin() {
        check_create(proxy, &mut exchange).await?;
    }
    if operation == Operation::ServiceUpdate && exchange.peer.caller.role.is_admin() {
        check_update(proxy, &mut exchange).await?;
    }
    let mut reply = proxy.handle_by_role(exchange).await?;
    if owners == Owners::Inspect && reply.status().is_success() {
        add_team(proxy, operation, &mut reply).await?;
    }
    Ok(reply)
}

/// Responds with the list that a member of the team would get.
async fn list_as(proxy: &Proxy, team: TeamName, mut exchange: Exchange) -> Outcome {
    let caller = &mut exchange.peer.caller;
    if !caller.sees(Some(&team)) || proxy.manager.cluster().team(&team).is_err() {
        return Err(ApiError::not_found(format!("No such team: {team}")));
    }
    caller.team = Some(team);
    if caller.role.is_admin() {
        caller.role = flotilla_model::ClientRole::Deployer;
    }
    super::handle(proxy, exchange).await
}

fn take_filter(exchange: &mut Exchange) -> Result<Option<TeamName>, ApiError> {
    let mut query = exchange.query()?;
    let mut filters = Filters::parse(query.text("filters"))?;
    let team = match filters.get(FILTER).collect::<Vec<_>>()[..] {
        [] => return Ok(None),
        [team] => team
            .parse()
            .map_err(|error: BadTeamName| ApiError::bad_parameter(error.to_string()))?,
        _ => {
            return Err(ApiError::bad_parameter(
                "invalid filter 'team': give one team",
            ));
        }
    };
    filters.remove(FILTER);
    query.set("filters", &filters.to_json());
    set_query(exchange, &query).map(|()| Some(team))
}

async fn check_create(proxy: &Proxy, exchange: &mut Exchange) -> Result<(), ApiError> {
    let body = exchange.read_body().await?;
    proxy.fleet.until_listed().await;
    proxy
        .manager
        .view(|view| projects::check_for_admin(view, &body))?;
    if exchange.route.operation == Operation::VolumeCreate
        && let Some(name) = Json::parse(&body)
            .ok()
            .and_then(|it| it.get_folded("Name")?.str())
    {
        let name = name.rsplit('/').next().unwrap_or_default();
        let checked = proxy
            .manager
            .view(|view| ownership::check_uncontested(view, name));
        checked.map_err(|error| ApiError::conflict(error.to_string()))?;
    }
    *exchange.request.body_mut() = full(body);
    Ok(())
}

async fn check_update(proxy: &Proxy, exchange: &mut Exchange) -> Result<(), ApiError> {
    let query = exchange.query()?;
    let body = exchange.read_body().await?;
    let manager = &proxy.manager;
    manager.view(|view| projects::check_update_for_admin(view, &body))?;
    // Only the docker CLI deploys stacks. Its `service update` and `service rollback` each send one of these parameters.
    let client = exchange.headers().get(USER_AGENT);
    if client.is_some_and(|client| client.as_bytes().starts_with(b"Docker-Client/"))
        && query.text("registryAuthFrom").is_empty()
        && query.text("rollback").is_empty()
    {
        manager.view(|view| projects::check_deploy_for_admin(view, &body))?;
    }
    *exchange.request.body_mut() = full(body);
    Ok(())
}

async fn add_team(proxy: &Proxy, operation: Operation, reply: &mut Reply) -> Result<(), ApiError> {
    let mut body = read_body(reply.body_mut(), RESPONSE_MAX_BYTES).await?;
    let edited = Edit::new(&body).ok().and_then(|mut edit| {
        let team = proxy
            .manager
            .view(|view| ownership::team_of_inspected(view, operation, edit.root()).cloned())?;
        edit.set(&[FIELD], &quote(team.as_str()));
        Some(edit.finish())
    });
    if let Some(edited) = edited {
        body = edited.into();
        reply
            .headers_mut()
            .insert(CONTENT_LENGTH, body.len().into());
    }
    *reply.body_mut() = full(body);
    Ok(())
}
