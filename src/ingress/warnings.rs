//! Explains to users why a port that they publish does not lead to their container at the manager.
//!
//! **Invariant**: each text says where the container is reached, or what opens the port.

use std::io;
use std::net::IpAddr;

use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_model::inventory::Container;
use flotilla_model::{NodeName, PortClaim};
use flotilla_planner::view::is_isolated;
use flotilla_state::Cluster;

use crate::port_table::EntryPort;

/// The warning for a container on `node` if its port leads to `other`. On the same node the engine refuses the port.
pub(super) fn leads_to(other: &Container, node: &NodeName, claim: &PortClaim) -> Option<String> {
    let number = claim.port.number;
    (other.host.name != *node).then(|| {
        format!(
            "port {number} of the cluster leads to container {} on {}; this container is reached at {node}:{number} only: give both the \
             label com.flotilla.entry to share the port, or publish another",
            other.name(),
            other.host.name
        )
    })
}

/// The warning for a container on `node` whose port is not open at the manager.
pub(super) fn is_closed(port: EntryPort, node: &NodeName, why: &str) -> String {
    let EntryPort { protocol, number } = port;
    format!(
        "port {number}/{protocol} is not open at the manager: {why}. This container is reached at {node}:{number} only"
    )
}

/// The warning for a service whose port leads to an unrelated container.
pub(super) fn leads_to_container(port: EntryPort, other: &Container) -> String {
    let EntryPort { protocol, number } = port;
    format!(
        "port {number}/{protocol} leads to container {} on {}, and to the service once that is gone",
        other.name(),
        other.host.name
    )
}

/// The warning for a service whose port is not open at the manager.
pub(super) fn is_closed_to_service(port: EntryPort, why: &str) -> String {
    let EntryPort { protocol, number } = port;
    format!("port {number}/{protocol} is not open at the manager: {why}")
}

/// The warning for a service whose ports no engine will publish.
pub(super) fn closed_by_networks(cluster: &Cluster, spec: &ServiceSpec) -> Option<String> {
    let has_only_host_ports = !spec.ports.is_empty() && !spec.has_ingress_ports();
    (has_only_host_ports && is_isolated(cluster, spec)).then(|| {
        "ports with mode=host stay closed, because all networks of the service are internal: add another network, or use \
         mode=ingress"
            .to_owned()
    })
}

/// The reason why a port could not be opened on this address, or on all.
pub(super) fn why_closed(error: &io::Error, address: Option<IpAddr>) -> String {
    match (error.kind(), address) {
        (io::ErrorKind::AddrInUse, _) => {
            "something else on its machine listens there (publish another port, or see --entry-point-address)".to_owned()
        }
        (io::ErrorKind::PermissionDenied, _) => {
            "it may not open ports below 1024 (run it as root, or give it CAP_NET_BIND_SERVICE)".to_owned()
        }
        (io::ErrorKind::AddrNotAvailable, Some(address)) => {
            format!("its machine does not have the address {address} (--entry-point-address, com.flotilla.listen)")
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_port_says_what_opens_it() {
        let check = |kind: io::ErrorKind, address: Option<&str>, expected: &str| {
            let address = address.map(|address| address.parse().expect("an address"));
            let why = why_closed(&kind.into(), address);
            assert!(why.contains(expected), "{why}");
        };
        check(io::ErrorKind::AddrInUse, None, "publish another port");
        check(io::ErrorKind::PermissionDenied, None, "run it as root");
        let missing = io::ErrorKind::AddrNotAvailable;
        check(missing, Some("192.0.2.1"), "have the address 192.0.2.1");
        check(missing, None, "not available");
    }
}
