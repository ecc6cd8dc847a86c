//! Keeps other owners' objects out of the errors that a team gets.

use api_compat::protocol::error::ApiError;
use flotilla_model::Team;
use flotilla_planner::access::conflicts::hide_name_holder;
use http::StatusCode;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::read_error;
use crate::forward::reply::Outcome;

/// Handles a team's create or rename of a container, whose name may be taken.
pub(super) async fn name_container(proxy: &Proxy, team: &Team, exchange: Exchange) -> Outcome {
    let name = exchange
        .query()?
        .text("name")
        .trim_start_matches('/')
        .to_owned();
    let error: ApiError = match proxy.run_handler(exchange).await {
        Ok(reply) if reply.status() != StatusCode::CONFLICT => return Ok(reply),
        Ok(reply) => read_error(reply).await?,
        Err(error) => error,
    };
    Err(proxy
        .manager
        .view(|view| hide_name_holder(view, &team.name, &name, error)))
}
