//! Decides which TLS keys the ingress of a [dedicated](Dedication) node gets.
//!
//! **Invariant**: it gets only the keys of its own teams' sites, even if another owner's task runs there.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::{NodeId, TeamName};
use flotilla_protocol::ingress::{CertificateName, Port, PortId, Service};
use flotilla_state::Cluster;

use crate::access::dedication::Dedication;
use crate::routing::protocol_of;
use crate::view::View;

/// Redirects to HTTPS and the challenges of ACME need no key.
const HTTP: PortId = PortId::tcp(80);

/// What a dedicated node serves.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) certificates: BTreeSet<CertificateName>,
    /// The ports on which it could complete no handshake. Clients try another address only if a connection is refused.
    pub(super) closed: BTreeSet<PortId>,
}

/// Returns the limits of each dedicated node.
pub(super) fn limits(view: &View<'_>, ports: &[Port]) -> BTreeMap<NodeId, Limits> {
    let dedication = Dedication::of(view);
    let of_node = |node| {
        let mut limits = Limits::default();
        for port in ports {
            let mut serves_any = port.id == HTTP;
            for site in &port.services {
                let names = certificates(site);
                if names.is_empty() || dedication.admits(node, owner(view.cluster, port.id, site)) {
                    limits.certificates.extend(names);
                    serves_any = true;
                }
            }
            limits.closed.extend((!serves_any).then_some(port.id));
        }
        (node, limits)
    };
    dedication.nodes().map(of_node).collect()
}

fn certificates(site: &Service) -> Vec<CertificateName> {
    let http = site.http.as_ref();
    let Some((http, tls)) = http.and_then(|it| Some((it, it.tls.as_ref()?))) else {
        return Vec::new();
    };
    let hosts = http.routes.iter().map(|route| &*route.host).chain([""]);
    hosts.map(|host| tls.certificate_for(host)).collect()
}

fn owner<'a>(cluster: &'a Cluster, port: PortId, site: &Service) -> Option<&'a TeamName> {
    let protocol = protocol_of(port);
    let services = cluster.services_at(protocol, port.number);
    let services = services.map(|it| (it.id, &it.team));
    let containers = cluster.routed_at(protocol, port.number);
    let mut all = services.chain(containers.map(|(group, it)| (group, &it.team)));
    all.find(|(id, _)| id.to_string() == site.id)?.1.as_ref()
}
