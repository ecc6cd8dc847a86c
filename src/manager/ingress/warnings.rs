//! Warnings about published ports that the ingress does not route to their container.
//!
//! **Invariant**: each warning states where the container is reachable, or how to open the port.

use api_compat::extensions::labels::TLS;
use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::ingress_spec::{IngressSpec, Tls};
use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_balancer::check_certificate;
use flotilla_control::Manager;
use flotilla_model::{NodeName, PortClaim, Protocol, ServicePort};
use flotilla_planner::view::is_isolated;
use flotilla_state::Cluster;

use crate::port_error::PortError;
use crate::port_table::IngressPort;

/// Returns the warning for a container on `node` whose port belongs to the container `owner` on the node `on`.
pub(super) fn container_conflict(
    owner: &str,
    on: &NodeName,
    node: &NodeName,
    claim: &PortClaim,
) -> String {
    let own = claim.port.number;
    let number = claim.substitutes.unwrap_or(own);
    format!(
        "port {number} of the cluster is routed to container {owner} on {on}, even while that is stopped; this container \
         is reached at {node}:{own} only: remove {owner}, publish another port, or give both the label \
         com.flotilla.entry to share it"
    )
}

/// Returns the warning for a container on `node` whose port is not open at the manager.
pub(super) fn container_port_closed(port: IngressPort, node: &NodeName, why: &PortError) -> String {
    let IngressPort { protocol, number } = port;
    format!(
        "port {number}/{protocol} is not open at the manager: {why}. This container is reached at {node}:{number} only"
    )
}

/// Returns the warning for a service whose port is routed to an unrelated container.
pub(super) fn service_conflict(port: IngressPort, owner: &str, on: &NodeName) -> String {
    let IngressPort { protocol, number } = port;
    format!(
        "port {number}/{protocol} is routed to container {owner} on {on}, and to the service once that is removed"
    )
}

/// Returns the warning for a service whose port is not open at the manager.
pub(super) fn service_port_closed(port: IngressPort, why: &PortError) -> String {
    let IngressPort { protocol, number } = port;
    format!("port {number}/{protocol} is not open at the manager: {why}")
}

/// Returns the warning for a service whose ports no engine will publish.
pub(super) fn closed_by_networks(cluster: &Cluster, spec: &ServiceSpec) -> Option<String> {
    let has_only_host_ports = !spec.ports.is_empty() && !spec.has_ingress_ports();
    (has_only_host_ports && is_isolated(cluster, spec)).then(|| {
        "ports with mode=host stay closed, because all networks of the service are internal: add another network, or use \
         mode=ingress"
            .to_owned()
    })
}

/// Returns a warning if a service or container enables HTTPS but will have no certificate.
pub(super) async fn certificate_warning(
    manager: &Manager,
    spec: &IngressSpec,
    ports: &[ServicePort],
) -> Option<String> {
    let Tls::Secret(name) = spec.tls.clone()? else {
        let is_http = |port: &ServicePort| {
            port.is_ingress && (port.protocol, port.published) == (Protocol::Tcp, 80)
        };
        let is_closed = !ports.iter().any(is_http);
        return is_closed.then(|| {
            format!("{TLS}: the CA validates each host on port 80: publish that port too")
        });
    };
    let secret = manager.cluster().file_named(Kind::Secret, &name).cloned();
    let why = match secret {
        Some(secret) => match manager.core.file_data(&secret).await {
            Ok(pem) => check_certificate(&pem).err()?.to_string(),
            Err(error) => error.to_string(),
        },
        None => "it does not exist".to_owned(),
    };
    Some(format!(
        "{TLS}: the secret {name} must have the certificates and their key, but {why}"
    ))
}
