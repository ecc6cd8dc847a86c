//! Routes a port to the services that publish it, as their labels specify.
//!
//! **Invariant**: a service keeps its [`Backends`] across updates, including waiting clients and idle connections.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api_compat::extensions::labels;
use api_compat::swarm::ingress_spec::{IngressSpec, ProxyProtocol};
use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_model::{ContainerId, Protocol, Scaling, Service, ServiceId};
use flotilla_state::{Cluster, connections};
use jiff::Timestamp;

use crate::backends::Backends;
use crate::port_table::IngressPort;
use crate::web::{Site, Sites};
use crate::{IngressServer, Upstream, lock};

/// The interval between cleanups of idle connections and counters.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// A service that publishes a port.
#[derive(Debug)]
pub(super) struct Publisher {
    pub(super) service: Arc<Service>,
    pub(super) spec: IngressSpec,
}

impl Publisher {
    fn of(service: &Arc<Service>, port: IngressPort) -> Option<Self> {
        let (spec, _) = service.ingress(port.protocol, port.number)?;
        Some(Self {
            service: Arc::clone(service),
            spec: spec.entry(),
        })
    }
}

impl IngressServer {
    /// Returns the services that publish a port, oldest first. Empty if a standalone container owns it.
    pub(super) fn publishers(&self, port: IngressPort) -> Vec<Publisher> {
        if lock(&self.port_table).is_owned_by_containers(port) {
            return Vec::new();
        }
        let cluster = self.manager.cluster();
        let services = cluster.services_at(port.protocol, port.number);
        let mut all: Vec<_> = services
            .filter_map(|one| Publisher::of(one, port))
            .collect();
        all.sort_by_key(|one| one.service.created_at);
        all
    }

    /// Returns the bind address for a service that requests `wanted`. A service cannot override
    /// `--entry-point-address`.
    pub(super) fn address_for(&self, wanted: Option<IpAddr>) -> Result<Option<IpAddr>, String> {
        match (wanted, self.address) {
            (Some(wanted), Some(only)) if wanted != only && !only.is_unspecified() => Err(format!(
                "{} requests {wanted}, but --entry-point-address allows only {only}",
                labels::LISTEN
            )),
            _ => Ok(wanted.or(self.address)),
        }
    }

    /// Routes a port to these services or, if there are none, to the containers that own it.
    pub(super) fn route(&self, port: IngressPort, upstream: &Upstream, publishers: Vec<Publisher>) {
        match publishers.first() {
            Some(first) if port.protocol == Protocol::Tcp && first.spec.is_http(port.number) => {
                return self.route_http(port, upstream, publishers);
            }
            Some(first) => self.route_to_tasks(port, &upstream.backends, first.service.id),
            None => {
                let containers = lock(&self.port_table).backends(port);
                upstream
                    .backends
                    .set(&containers, self.targets(&containers), None);
                upstream.backends.set_counters(Arc::default());
            }
        }
        upstream.sites.store(None);
    }

    fn route_http(&self, port: IngressPort, upstream: &Upstream, publishers: Vec<Publisher>) {
        let before = upstream.sites.load_full();
        let sites = publishers.into_iter().map(|publisher| {
            let id = publisher.service.id;
            let site = Site::new(publisher, before.as_deref());
            self.route_to_tasks(port, &site.backends, id);
            site
        });
        upstream.sites.store(Some(Arc::new(Sites::new(sites))));
        upstream.backends.set(&[], Vec::new(), None);
    }

    fn route_to_tasks(&self, port: IngressPort, backends: &Backends, service: ServiceId) {
        let group = labels::service_group(&service.to_string());
        let tasks = lock(&self.port_table).backends_in(port, &group);
        let cluster = self.manager.cluster();
        let scaling = cluster
            .service(service)
            .and_then(|one| one.spec.autoscaled());
        let can_scale_to_zero = scaling.is_some_and(Scaling::can_scale_to_zero);
        let ready_by = connections::startup_deadline(&cluster, service)
            .or(can_scale_to_zero.then_some(Timestamp::MAX));
        backends.set_wake_target(can_scale_to_zero.then(|| (Arc::clone(&self.manager), service)));
        backends.set_counters(self.counters_of(service));
        backends.set(&tasks, self.targets(&tasks), ready_by);
    }

    /// Periodically closes expired idle connections and drops the counters of removed services. Never returns.
    pub(super) async fn sweep(&self) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let listeners = self.listeners.lock().await;
            for sites in listeners
                .values()
                .filter_map(|one| one.upstream.sites.load_full())
            {
                sites.close_idle();
            }
            let cluster = self.manager.cluster();
            lock(&self.counters).retain(|id, _| cluster.service(*id).is_some());
        }
    }
}

/// Returns the PROXY protocol version from the task's own spec, since old and new tasks may differ during an update.
pub(super) fn proxy_protocol_of(
    cluster: &Cluster,
    container: ContainerId,
) -> Option<ProxyProtocol> {
    let text = cluster.spec_of(connections::task_in(cluster, container)?);
    let text = text.filter(|text| text.contains(labels::PROXY_PROTOCOL))?;
    ServiceSpec::parse(text).ok()?.entry().proxy_protocol
}
