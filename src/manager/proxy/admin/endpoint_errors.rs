//! Errors for an endpoint that was rejected for a new or existing node.
//!
//! **Invariant**: they name the endpoint, since the engine has no name yet.

use api_compat::protocol::error::ApiError;
use flotilla_model::Endpoint;

use crate::forward::reply::from_manager;

/// Converts the error of a failed join.
pub(super) fn join_error(endpoint: &Endpoint, error: flotilla_control::Error) -> ApiError {
    refused(endpoint, "cannot join", error)
}

/// Converts the error of a failed endpoint change.
pub(super) fn endpoint_change_error(
    node: &str,
    endpoint: &Endpoint,
    error: flotilla_control::Error,
) -> ApiError {
    refused(endpoint, &format!("cannot be node {node}"), error)
}

fn refused(endpoint: &Endpoint, verdict: &str, error: flotilla_control::Error) -> ApiError {
    let endpoint = endpoint.shown();
    match error {
        flotilla_control::Error::Engine(flotilla_engine::Error::Unreachable { source, .. }) => {
            ApiError::unavailable(format!(
                "the engine at {endpoint} cannot be reached: {source}"
            ))
        }
        flotilla_control::Error::Engine(flotilla_engine::Error::Incompatible { why, .. }) => {
            ApiError::conflict(format!("the engine at {endpoint} {verdict}: {why}"))
        }
        flotilla_control::Error::Engine(flotilla_engine::Error::InvalidResponse {
            why, ..
        }) => ApiError::conflict(format!(
            "the server at {endpoint} is not a compatible Docker Engine: {why}"
        )),
        flotilla_control::Error::Conflict(why) => {
            ApiError::conflict(format!("the engine at {endpoint} {verdict}: {why}"))
        }
        error => from_manager(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::NodeName;

    #[test]
    fn the_endpoint_is_named() {
        let endpoint: Endpoint = "tcp://10.0.0.1:2375".parse().expect("an endpoint");
        let node: NodeName = "10.0.0.1".parse().expect("a name");
        let check = |error: flotilla_control::Error, status: u16, expected: &str| {
            let actual = join_error(&endpoint, error);
            assert_eq!(actual.message, expected);
            assert_eq!(actual.status.as_u16(), status);
        };
        let refused = std::io::Error::other("connection refused");
        let unreachable = flotilla_engine::Error::Unreachable {
            node: node.clone(),
            source: refused,
        };
        check(
            unreachable.into(),
            503,
            "the engine at tcp://10.0.0.1:2375 cannot be reached: connection refused",
        );
        let incompatible = flotilla_engine::Error::Incompatible {
            node,
            why: "it is too old".to_owned(),
        };
        check(
            incompatible.into(),
            409,
            "the engine at tcp://10.0.0.1:2375 cannot join: it is too old",
        );
    }
}
