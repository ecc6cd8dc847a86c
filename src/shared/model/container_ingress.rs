//! The ingress configuration of a *routed container*: one that has ingress labels, and is not a task.

use std::collections::BTreeMap;
use std::time::Duration;

use api_compat::extensions::container_ingress::{self, IngressRequest};
use api_compat::extensions::labels;
use api_compat::swarm::ingress_spec::{self, IngressSpec, Tls};
use api_compat::swarm::service_spec::PortConfig;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::{PortClaim, Protocol, PublishedPort, ServiceId, ServicePort, TeamName};

/// The ports that the ingress opens for a container, and how it serves them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerIngress {
    /// The name of the group whose containers share these ports, such as the replicas of a Compose service.
    pub group: String,
    /// The ingress labels.
    pub labels: BTreeMap<String, String>,
    /// The ports.
    pub ports: Vec<ServicePort>,
}

/// What a cluster needs to route to a container that its state has lost. It is kept in a hidden label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedIngress {
    /// The configuration.
    pub ingress: ContainerIngress,
    /// The host ports through which the ingress reaches the container.
    pub backends: Vec<PortClaim>,
}

impl ContainerIngress {
    /// Returns the configuration of a new container in this group.
    pub fn new(group: String, request: &IngressRequest) -> Self {
        let ports = request.ports.iter().filter_map(|port| {
            let protocol = Protocol::read(&port.protocol)?;
            Some(ServicePort {
                protocol,
                target: port.target,
                published: port.published,
                is_ingress: true,
                is_routed: protocol == Protocol::Tcp
                    && request.spec.is_http(port.published)
                    && !request.spec.routes.is_empty(),
            })
        });
        Self {
            group,
            labels: request.labels.clone(),
            ports: ports.collect(),
        }
    }

    /// Returns the ID under which the ingress treats the group as a service. Groups of different owners never share one.
    pub fn group_id(&self, team: Option<&TeamName>) -> ServiceId {
        let text = format!("{}/{}", team.map_or("", TeamName::as_str), self.group);
        let hash = digest(&SHA256, text.as_bytes());
        let first = hash.as_ref().first_chunk().copied();
        ServiceId::from_number(first.map_or(0, u128::from_be_bytes))
    }

    /// Returns true if both groups are services of one Compose project, provided that they have one owner.
    pub fn is_beside(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|it| labels::project_of_group(&it.group));
        own.is_some() && own == other
    }

    /// Parses the labels.
    pub fn spec(&self) -> IngressSpec {
        IngressSpec::read(&self.labels, &self.port_configs()).unwrap_or_default()
    }

    /// Returns the ports as a service's spec has them.
    pub fn port_configs(&self) -> Vec<PortConfig> {
        let config = |port: &ServicePort| {
            container_ingress::port(&port.protocol.to_string(), port.published, port.target)
        };
        self.ports.iter().map(config).collect()
    }

    /// Returns how long connections may drain before the container stops.
    pub fn drain(&self) -> Duration {
        ingress_spec::drain(&self.labels).unwrap_or(ingress_spec::DEFAULT_DRAIN)
    }

    /// Returns the name of the secret that the TLS label names, if it names one.
    pub fn certificate_secret(&self) -> Option<String> {
        match self.spec().tls? {
            Tls::Secret(name) => Some(name),
            Tls::Acme(_) => None,
        }
    }

    /// Returns the port with this number.
    pub fn port(&self, protocol: Protocol, number: u16) -> Option<ServicePort> {
        let mut ports = self.ports.iter().copied();
        ports.find(|port| (port.protocol, port.published) == (protocol, number))
    }

    /// Returns true if the ingress opens this port instead of the container's engine.
    pub fn opens(&self, port: &PublishedPort) -> bool {
        port.address.is_none() && self.port(port.protocol, port.number).is_some()
    }
}
