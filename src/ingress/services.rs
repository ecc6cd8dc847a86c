//! Leads a port to the services that have it, in the way that their labels ask for.
//!
//! **Invariant**: a service keeps its backends through changes, and with them its waiting clients and idle connections.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api_compat::labels;
use api_compat::swarm::entry_spec::{EntrySpec, ProxyProtocol};
use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_model::{ContainerId, Protocol, Scaling, Service, ServiceId};
use flotilla_state::Cluster;
use jiff::Timestamp;

use crate::backends::Backends;
use crate::port_table::EntryPort;
use crate::web::{Site, Sites};
use crate::{Behind, EntryPoint, lock};

/// Pause between two looks for what is no longer used.
const SWEEP: Duration = Duration::from_secs(5);

/// A service that has a port.
#[derive(Debug)]
pub(super) struct Publisher {
    pub(super) service: Arc<Service>,
    pub(super) spec: EntrySpec,
}

impl Publisher {
    fn of(service: &Arc<Service>, port: EntryPort) -> Option<Self> {
        let (spec, _) = service.ingress(port.protocol, port.number)?;
        Some(Self {
            service: Arc::clone(service),
            spec: spec.entry(),
        })
    }
}

impl EntryPoint {
    /// The services to which a port leads, oldest first. Empty if a container that is no task has had it for longer.
    pub(super) fn publishers(&self, port: EntryPort) -> Vec<Publisher> {
        if lock(&self.book).is_of_containers(port) {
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

    /// The address on which to open a port for which a service wants this one. No service gets past the operator's limit.
    pub(super) fn address_for(&self, wanted: Option<IpAddr>) -> Result<Option<IpAddr>, String> {
        match (wanted, self.address) {
            (Some(wanted), Some(only)) if wanted != only && !only.is_unspecified() => Err(format!(
                "{} asks for {wanted}, but --entry-point-address allows only {only}",
                labels::LISTEN
            )),
            _ => Ok(wanted.or(self.address)),
        }
    }

    /// Makes a port lead to these services. With none, it leads to the containers that own it.
    pub(super) fn lead(&self, port: EntryPort, behind: &Behind, publishers: Vec<Publisher>) {
        match publishers.first() {
            Some(first) if port.protocol == Protocol::Tcp && first.spec.is_http(port.number) => {
                return self.lead_requests(port, behind, publishers);
            }
            Some(first) => self.lead_to_tasks(port, &behind.backends, first.service.id),
            None => {
                let containers = lock(&self.book).backends(port);
                behind
                    .backends
                    .set(&containers, self.targets(&containers), None);
                behind.backends.count_with(Arc::default());
            }
        }
        behind.sites.store(None);
    }

    fn lead_requests(&self, port: EntryPort, behind: &Behind, publishers: Vec<Publisher>) {
        let before = behind.sites.load_full();
        let sites = publishers.into_iter().map(|publisher| {
            let id = publisher.service.id;
            let site = Site::new(publisher, before.as_deref());
            self.lead_to_tasks(port, &site.backends, id);
            site
        });
        behind.sites.store(Some(Arc::new(Sites::new(sites))));
        behind.backends.set(&[], Vec::new(), None);
    }

    fn lead_to_tasks(&self, port: EntryPort, backends: &Backends, service: ServiceId) {
        let group = labels::service_group(&service.to_string());
        let tasks = lock(&self.book).backends_in(port, &group);
        let cluster = self.manager.cluster();
        let scaling = cluster
            .service(service)
            .and_then(|one| one.spec.autoscaled());
        let may_sleep = scaling.is_some_and(Scaling::may_sleep);
        let answers = cluster
            .first_answer_by(service)
            .or(may_sleep.then_some(Timestamp::MAX));
        backends.wake_with(may_sleep.then(|| (Arc::clone(&self.manager), service)));
        backends.count_with(self.counters_of(service));
        backends.set(&tasks, self.targets(&tasks), answers);
    }

    /// Closes connections to tasks that were idle for long, and forgets the traffic of removed services. Never returns.
    pub(super) async fn sweep(&self) {
        loop {
            tokio::time::sleep(SWEEP).await;
            let listeners = self.listeners.lock().await;
            for sites in listeners
                .values()
                .filter_map(|one| one.behind.sites.load_full())
            {
                sites.close_idle();
            }
            let cluster = self.manager.cluster();
            lock(&self.counters).retain(|id, _| cluster.service(*id).is_some());
        }
    }
}

/// The header that a container expects. Its own spec counts: during an update, old and new tasks may differ.
pub(super) fn proxy_protocol_of(
    cluster: &Cluster,
    container: ContainerId,
) -> Option<ProxyProtocol> {
    let text = cluster.spec_of(cluster.task_in(container)?);
    let text = text.filter(|text| text.contains(labels::PROXY_PROTOCOL))?;
    ServiceSpec::parse(text).ok()?.entry().proxy_protocol
}
