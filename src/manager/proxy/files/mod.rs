//! Files that containers bind from clients' machines. See `docs/development/architecture/files.md`.

pub(crate) mod deploy_keys;
pub(crate) mod local_client;
pub(crate) mod routes;
pub(crate) mod volume_labels;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_model::files::{HEADER, Report};
use flotilla_planner::access::roles::Permission;
use http::HeaderMap;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::from_manager;

/// Returns a request's report, or `None` if the client's files cannot be read.
pub(crate) fn report(headers: &HeaderMap) -> Result<Option<Report>, ApiError> {
    let report = headers
        .get(HEADER)
        .map(|value| serde_json::from_slice(value.as_bytes()));
    report
        .transpose()
        .map_err(|error| ApiError::bad_parameter(format!("invalid header {HEADER}: {error}")))
}

/// Returns the report of a restart whose client may deploy its edits.
pub(crate) fn report_of_restart(exchange: &Exchange) -> Result<Option<Report>, ApiError> {
    let caller = &exchange.peer.caller;
    let applies = exchange.route.operation == Operation::ContainerRestart
        && Permission::Deploy.is_held_by(caller.role, caller.team.is_some());
    match applies {
        true => report(exchange.headers()),
        false => Ok(None),
    }
}

/// Returns the service spec of a request with the uploads for its binds, and the warnings about them.
pub(crate) async fn with_uploads(
    proxy: &Proxy,
    exchange: &mut Exchange,
    spec: String,
) -> Result<(String, Vec<String>), ApiError> {
    let caller = &exchange.peer.caller;
    if !Permission::Deploy.is_held_by(caller.role, caller.team.is_some()) {
        return Ok((spec, Vec::new()));
    }
    let mut specs = [spec];
    let report = report(exchange.headers())?;
    let resolved =
        proxy
            .manager
            .containers
            .resolve_service_binds(&mut specs, report.as_ref(), caller);
    let warnings = resolved.await.map_err(from_manager)?;
    let [spec] = specs;
    Ok((spec, warnings))
}
