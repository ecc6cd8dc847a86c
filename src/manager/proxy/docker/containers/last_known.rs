//! Inspects a container whose engine is unreachable.

use api_compat::containers::last_known::LastKnown;
use api_compat::protocol::error::{ApiError, JSON_CONTENT_TYPE};
use flotilla_engine::EngineReply;
use flotilla_model::inventory::Container;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use jiff::Timestamp;

use super::wait::LOST;

/// Builds an inspect response from the inventory. `why` explains why the engine is unreachable.
pub(super) fn last_known(container: &Container, why: &str) -> Result<EngineReply, ApiError> {
    let item = container.list_item();
    let time = |nanos: i64| Timestamp::from_nanosecond(nanos.into()).ok();
    let (state, exit_code) = match container.state {
        // The same state and exit code as a wait for the container reports.
        state if state.is_up() => ("dead", LOST),
        state => (state.as_str(), container.exit_code().unwrap_or_default()),
    };
    let known = LastKnown {
        name: &container.name(),
        created: time(container.created_nanos).unwrap_or_default(),
        state,
        exit_code,
        started: container.since.started.and_then(time),
        finished: container.since.finished.and_then(time),
        why,
    };
    let body = known.inspect(&item);
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON_CONTENT_TYPE));
    Ok(EngineReply {
        status: StatusCode::OK,
        headers,
        body: body
            .map_err(|error| ApiError::internal(error.to_string()))?
            .into(),
    })
}
