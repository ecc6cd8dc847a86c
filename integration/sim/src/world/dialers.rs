//! The transport by which a simulated manager reaches hosts.
//!
//! **Invariant**: every connection of a manager goes over that manager's own link to the host.

use std::net::IpAddr;
use std::sync::Arc;

use flotilla_model::Endpoint;
use flotilla_transport::{Dial, DialFactory, HostProbe, HostProbeFuture};

use crate::host::{DialHost, Host};
use crate::steps::Incarnation;

/// The dialers of one manager incarnation.
#[derive(Debug)]
pub(super) struct HostDialers {
    pub(super) hosts: Vec<Arc<Host>>,
    /// The manager's number.
    pub(super) manager: usize,
    pub(super) incarnation: Arc<Incarnation>,
}

impl HostDialers {
    fn host(&self, endpoint: &Endpoint) -> Option<&Arc<Host>> {
        let mut hosts = self.hosts.iter();
        hosts.find(|host| [host.endpoint(), host.second_endpoint()].contains(endpoint))
    }
}

impl DialFactory for HostDialers {
    fn probe_host_port(
        &self,
        endpoint: &Endpoint,
        _: Option<IpAddr>,
        port: u16,
    ) -> HostProbeFuture {
        match self.host(endpoint) {
            Some(host) => Box::pin(Arc::clone(host).probe_host_port(self.manager, port)),
            None => Box::pin(std::future::ready(HostProbe::Refused)),
        }
    }

    fn dialler(&self, endpoint: &Endpoint) -> Arc<dyn Dial> {
        let host = self.host(endpoint);
        Arc::new(DialHost {
            host: host.cloned(),
            is_first: host.is_some_and(|host| host.endpoint() == *endpoint),
            manager: self.manager,
            incarnation: Arc::clone(&self.incarnation),
        })
    }
}
