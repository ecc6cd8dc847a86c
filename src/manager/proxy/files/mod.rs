//! Files that containers bind from clients' machines. See `docs/architecture/files.md`.

pub(crate) mod deploy_keys;
pub(crate) mod local_client;
pub(crate) mod routes;

use api_compat::protocol::error::ApiError;
use flotilla_model::files::{HEADER, Report};
use http::HeaderMap;

/// Returns a request's report, or `None` if the client's files cannot be read.
pub(crate) fn report(headers: &HeaderMap) -> Result<Option<Report>, ApiError> {
    let report = headers
        .get(HEADER)
        .map(|value| serde_json::from_slice(value.as_bytes()));
    report
        .transpose()
        .map_err(|error| ApiError::bad_parameter(format!("invalid header {HEADER}: {error}")))
}
