//! Errors and warnings of connect and disconnect.
//!
//! **Invariant**: clients never see an engine's ID for a cluster network.

use api_compat::protocol::error::ApiError;
use flotilla_model::Network;
use flotilla_model::inventory::Container;
use flotilla_state::Refusal;
use http::StatusCode;

use crate::forward::reply::from_manager;

/// Returns the warning for a container that has joined an overlay network, and whose `resolv.conf` could not be pointed
/// at a switch.
pub(super) fn warning(container: &Container, network: &Network) -> String {
    let name = container.name();
    let network = &network.name;
    format!(
        "container {name} reaches all addresses of network {network}, but cannot resolve names on other hosts: \
         recreate it with --network {network}"
    )
}

/// Replaces the engine's network ID in an error with the name. Returns `None` if the ID does not occur.
pub(super) fn with_network_name(
    status: StatusCode,
    message: &str,
    engine_id: &str,
    name: &str,
) -> Option<ApiError> {
    let has_id = !status.is_success() && message.contains(engine_id);
    has_id.then(|| ApiError {
        status,
        message: message.replace(engine_id, name),
    })
}

/// Returns the error of a container that cannot join a network. If the network is on another node, the error ends with
/// the command to type.
pub(super) fn connect_error(
    error: flotilla_control::Error,
    container: &str,
    network: &str,
) -> ApiError {
    let is_elsewhere = matches!(
        error,
        flotilla_control::Error::Refused(Refusal::NetworkElsewhere { .. })
    );
    let error = from_manager(error);
    if !is_elsewhere {
        return error;
    }
    let message = format!(
        "{}; recreate {container} there: docker run --name {container} --network {network} ...",
        error.message
    );
    ApiError { message, ..error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_hide_the_engines_network_id() {
        let check = |status: StatusCode, message: &str, expected: &str| {
            let actual = with_network_name(status, message, "0a1b", "front");
            let actual = actual.map_or("passed on".to_owned(), |error| error.message);
            assert_eq!(actual, expected);
        };
        let missing = StatusCode::NOT_FOUND;
        check(missing, "network 0a1b not found", "network front not found");
        check(
            StatusCode::INTERNAL_SERVER_ERROR,
            "container c is not connected to the network 0a1b",
            "container c is not connected to the network front",
        );
        check(missing, "No such container: c", "passed on");
        check(StatusCode::OK, "0a1b", "passed on");
    }

    #[test]
    fn connect_error_on_another_node_suggests_recreating() {
        let elsewhere = flotilla_control::Error::Refused(Refusal::NetworkElsewhere {
            network: "front".to_owned(),
            bound: "host1".to_owned(),
            node: "host2".parse().expect("a name"),
        });
        let error = connect_error(elsewhere, "web", "front");
        let hint = "; recreate web there: docker run --name web --network front ...";
        assert!(error.message.ends_with(hint), "{error}");
        let busy = flotilla_control::Error::Conflict("busy".to_owned());
        assert_eq!(connect_error(busy, "web", "front").message, "busy");
    }
}
