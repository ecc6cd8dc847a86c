//! Explains why an engine could not bind a container's port.
//!
//! **Invariant**: the engine's message is only appended to.

use api_compat::protocol::error::ApiError;
use api_compat::protocol::error_text::{ErrorText, named_ports};
use flotilla_model::PublishedPort;
use flotilla_model::inventory::Container;
use flotilla_planner::view::View;

/// Appends the cause to a bind error: the engine names neither the node nor the port's owner. A port allocated by the
/// cluster may be held by a process outside Docker. Allocations are permanent, so only a new container gets another
/// port.
pub(super) fn explain_port_error(
    view: &View<'_>,
    container: &Container,
    is_alone: bool,
    mut error: ApiError,
) -> ApiError {
    let node = &container.host.name;
    if ErrorText::MissingHostAddress.is_in(&error.message) && !is_alone {
        error.message = format!("{} (on node {node})", error.message);
    }
    if !ErrorText::PortInUse.is_in(&error.message) {
        return error;
    }
    let conflicts = view.host_port_conflicts(container);
    if !conflicts.is_empty() {
        let conflicts = conflicts.join(", ");
        error.message = format!("{} (on node {node} port {conflicts})", error.message);
    } else if let Some(port) = named_port(&error.message, &view.chosen_ports(container)) {
        error.message = format!(
            "{} (the cluster chose host port {port} for this container, and something else on node {node} has it: remove the \
             container and create it again to get another)",
            error.message,
        );
    }
    error
}

/// Finds which of these ports an engine's message names.
fn named_port(message: &str, ports: &[PublishedPort]) -> Option<PublishedPort> {
    let numbers: Vec<_> = named_ports(message).collect();
    let mut ports = ports.iter();
    ports.find(|port| numbers.contains(&port.number)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::Protocol;

    fn check(message: &str, chosen: &[u16], taken: Option<u16>) {
        let port = |number: &u16| PublishedPort {
            protocol: Protocol::Tcp,
            address: None,
            number: *number,
        };
        let ports: Vec<_> = chosen.iter().map(port).collect();
        let found = ErrorText::PortInUse
            .is_in(message)
            .then(|| named_port(message, &ports))
            .flatten()
            .map(|port| port.number);
        assert_eq!(found, taken, "{message}");
    }

    #[test]
    fn conflicting_port_is_taken_from_the_engines_error() {
        let allocated = "driver failed: Bind for 0.0.0.0:15000 failed: port is already allocated";
        check(allocated, &[16_096, 15_000], Some(15_000));
        check(allocated, &[16_096], None);
        check(allocated, &[1500, 5000], None);
        check(allocated, &[], None);
        let in_use = "error starting userland proxy: listen tcp4 0.0.0.0:24000: bind: address already in use";
        check(in_use, &[24_000], Some(24_000));
        let slashed = "failed to bind host port [::]:24000/tcp: address already in use";
        check(slashed, &[24_000], Some(24_000));
        check("no such image: busybox:24000", &[24_000], None);
    }
}
