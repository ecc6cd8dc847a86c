//! Explains why an engine could not bind a container's port.
//!
//! **Invariant**: the engine's message is only appended to.

use api_compat::protocol::error::ApiError;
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
    if lacks_address(&error.message) && !is_alone {
        error.message = format!("{} (on node {node})", error.message);
    }
    if !is_port_conflict(&error.message) {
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

/// Returns true if the engine could not listen on an address because its host does not have it.
fn lacks_address(message: &str) -> bool {
    message.contains("cannot assign requested address")
}

/// Returns true if the engine could not listen on a port, or its network had already allocated it.
fn is_port_conflict(message: &str) -> bool {
    ["address already in use", "port is already allocated"]
        .iter()
        .any(|fragment| message.contains(fragment))
}

/// Finds which of these ports an engine's message names.
fn named_port(message: &str, ports: &[PublishedPort]) -> Option<PublishedPort> {
    // A port follows its address and a colon. After any other colon there is no such number.
    let numbers = message.split(':').skip(1).filter_map(|rest| {
        let end = rest.find(|c: char| !c.is_ascii_digit());
        rest.get(..end.unwrap_or(rest.len()))?.parse::<u16>().ok()
    });
    let numbers: Vec<_> = numbers.collect();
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
        let found = is_port_conflict(message)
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

    #[test]
    fn missing_address_is_distinguished_from_a_port_conflict() {
        let lacking = "failed to bind host port for 10.64.0.12:18306:172.17.0.2:80/tcp: cannot assign requested address";
        assert!(lacks_address(lacking) && !is_port_conflict(lacking));
        let taken = "failed to bind host port 10.64.0.12:18306/tcp: address already in use";
        assert!(!lacks_address(taken) && is_port_conflict(taken));
    }
}
