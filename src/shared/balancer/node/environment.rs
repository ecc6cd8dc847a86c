//! The balancer's environment on a node: everything comes from the last configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flotilla_agent::Notifier;
use futures_util::future::BoxFuture;

use super::checks::{CheckedHost, Probe};
use crate::protocol::{Backend, Certificate, CertificateName, Configuration, Protocol};
use crate::relay::Relay;
use crate::runtime::{deadline, instant};
use crate::{Environment, Host, lock};

/// The interval between reports about a service that clients wait for.
const WAKE_INTERVAL: Duration = Duration::from_secs(1);

/// The hosts of backends by node, and by whether they are reached through the relay.
type Hosts = BTreeMap<(String, bool), Arc<CheckedHost>>;

#[derive(Debug)]
pub(super) struct NodeEnvironment {
    notifier: Notifier,
    relay: Arc<Relay>,
    current: ArcSwap<Current>,
    /// The services that clients wait for, each with the time of its next report.
    waking: Mutex<BTreeMap<String, Instant>>,
}

#[derive(Debug, Default)]
struct Current {
    hosts: Hosts,
    services: BTreeSet<String>,
    certificates: BTreeMap<CertificateName, Certificate>,
    acme_accounts: BTreeMap<String, String>,
}

impl NodeEnvironment {
    pub(super) fn new(notifier: Notifier, relay: Arc<Relay>) -> Self {
        Self {
            notifier,
            relay,
            current: ArcSwap::default(),
            waking: Mutex::default(),
        }
    }

    pub(super) fn configure(&self, configuration: &Configuration) {
        let services = configuration.ports.iter().flat_map(|port| &port.services);
        let certificates = configuration.certificates.iter();
        self.current.store(Arc::new(Current {
            hosts: self.hosts(configuration),
            services: services.map(|service| service.id.clone()).collect(),
            certificates: certificates
                .map(|it| (it.name.clone(), it.clone()))
                .collect(),
            acme_accounts: configuration.acme_accounts.clone(),
        }));
    }

    pub(super) fn has_service(&self, id: &str) -> bool {
        self.current.load().services.contains(id)
    }

    pub(super) fn waking(&self) -> BTreeSet<String> {
        let mut waking = lock(&self.waking);
        waking.retain(|_, until| instant() < *until);
        waking.keys().cloned().collect()
    }

    pub(super) fn unreachable(&self) -> BTreeSet<String> {
        let current = self.current.load();
        let down = current.hosts.iter().filter(|(_, host)| !host.responds());
        down.map(|((node, _), _)| node.clone()).collect()
    }

    fn hosts(&self, configuration: &Configuration) -> Hosts {
        // A TCP port of each host, if it has one.
        let mut wanted = BTreeMap::<_, Option<u16>>::new();
        for port in configuration
            .ports
            .iter()
            .filter(|it| !configuration.closed.contains(&it.id))
        {
            for backend in port.services.iter().flat_map(|it| &it.backends) {
                let known = wanted
                    .entry((backend.node.clone(), backend.is_relayed))
                    .or_default();
                *known = known.or((port.id.protocol == Protocol::Tcp).then_some(backend.port));
            }
        }
        let before = self.current.load();
        let health = configuration.health_port;
        let host = |(key, port): ((String, bool), Option<u16>)| {
            let remote = || Some(&*configuration.nodes.get(&key.0)?.address);
            let (address, probe) = match &key {
                (node, _) if *node == configuration.node => ("127.0.0.1", Probe::None),
                (node, true) => (
                    remote()?,
                    Probe::Relay(Arc::clone(&self.relay), node.clone()),
                ),
                (_, false) => (remote()?, Probe::Connect { health, task: port }),
            };
            let known = before.hosts.get(&key).filter(|it| it.address() == address);
            let host = known
                .cloned()
                .unwrap_or_else(|| CheckedHost::start(address.to_owned()));
            *lock(&host.probe) = probe;
            Some((key, host))
        };
        wanted.into_iter().filter_map(host).collect()
    }
}

impl Environment for NodeEnvironment {
    fn host(&self, backend: &Backend) -> Option<Arc<dyn Host>> {
        let key = (backend.node.clone(), backend.is_relayed);
        Some(self.current.load().hosts.get(&key)?.clone())
    }

    fn certificate_version(&self, name: &CertificateName) -> Option<String> {
        Some(self.current.load().certificates.get(name)?.version.clone())
    }

    fn certificate<'a>(&'a self, name: &'a CertificateName) -> BoxFuture<'a, Option<Vec<u8>>> {
        Box::pin(async {
            Some(
                self.current
                    .load()
                    .certificates
                    .get(name)?
                    .pem
                    .0
                    .clone()
                    .into(),
            )
        })
    }

    fn acme_thumbprint(&self, directory: &str) -> Option<String> {
        self.current.load().acme_accounts.get(directory).cloned()
    }

    fn wake(&self, service: &str) {
        let mut waking = lock(&self.waking);
        if waking.get(service).is_none_or(|next| *next <= instant()) {
            waking.insert(service.to_owned(), deadline(WAKE_INTERVAL));
            self.notifier.notify();
        }
    }
}
