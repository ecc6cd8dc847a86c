//! The parts of an engine's create request that a container with ingress labels needs.

use api_compat::extensions::container_ingress::{self, BackendPort};
use api_compat::extensions::ingress::IngressPort;
use flotilla_model::{AdoptedIngress, PortClaim, PortOrigin};
use flotilla_planner::scheduler::Choice;
use flotilla_planner::view::View;

use crate::Error;

/// Returns the ports that the ingress opens for the container.
pub(super) fn ingress_ports(choice: &Choice) -> impl Iterator<Item = IngressPort> {
    let ports = choice.ingress.iter().flat_map(|ingress| &ingress.ports);
    ports.map(|port| IngressPort {
        published: port.published,
        target: port.target,
        protocol: port.protocol.to_string(),
    })
}

/// Returns the label from which a cluster restores the container's routes when it adopts it.
pub(super) fn spec_label(choice: &Choice) -> Option<String> {
    let adopted = AdoptedIngress {
        ingress: *choice.ingress.clone()?,
        backends: backend_claims(choice).cloned().collect(),
    };
    serde_json::to_string(&adopted).ok()
}

/// Returns the body with the backend ports in place of the ingress ports.
pub(super) fn with_backend_ports(
    view: &View<'_>,
    body: Vec<u8>,
    choice: &Choice,
) -> Result<Vec<u8>, Error> {
    let Some(ingress) = &choice.ingress else {
        return Ok(body);
    };
    // Whoever reaches such a port can forge the PROXY header, so it is not opened on the node's other addresses.
    let node = view
        .inventory
        .node(choice.node)
        .filter(|_| ingress.spec().proxy_protocol.is_some());
    let node_address = node.and_then(|node| node.info.address.as_deref()?.parse().ok());
    let backends = backend_claims(choice).map(|claim| BackendPort {
        key: format!("{}/{}", claim.container_port, claim.port.protocol),
        address: claim.port.address.or(node_address),
        number: claim.port.number,
    });
    container_ingress::with_backend_ports(&body, &Vec::from_iter(backends)).map_err(Error::Rejected)
}

fn backend_claims(choice: &Choice) -> impl Iterator<Item = &PortClaim> {
    choice
        .ports
        .iter()
        .filter(|claim| claim.origin == PortOrigin::Backend)
}
