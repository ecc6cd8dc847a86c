//! Turns the configuration of a port into backends.
//!
//! **Invariant**: a service keeps its [`Backends`] across updates, including waiting clients and idle connections.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use crate::backends::Backends;
use crate::listeners::Purpose;
use crate::protocol::{Backend, Port, Protocol, Service, ShortId};
use crate::runtime::watched;
use crate::target::{Path, Target};
use crate::web::{Site, Sites};
use crate::{Balancer, Shared, lock};

/// The routing of a port, shared by its connections.
#[derive(Debug)]
pub(crate) struct Upstream {
    pub(crate) shared: Arc<Shared>,
    pub(crate) purpose: Purpose,
    /// The backends in TCP or UDP mode. Empty in HTTP mode.
    pub(crate) backends: Arc<Backends>,
    /// The services that get requests, in HTTP mode.
    pub(crate) sites: ArcSwapOption<Sites>,
    /// True once another process accepts the port's connections.
    pub(crate) is_released: watch::Sender<bool>,
}

impl Upstream {
    pub(crate) fn new(shared: Arc<Shared>, purpose: Purpose) -> Self {
        Self {
            shared,
            purpose,
            backends: Arc::default(),
            sites: ArcSwapOption::empty(),
            is_released: watched(false),
        }
    }

    pub(crate) async fn until_released(&self) {
        let _ = self.is_released.subscribe().wait_for(|it| *it).await;
    }
}

impl Balancer {
    /// Marks a container as in use until the result is dropped.
    pub fn mark(&self, container: ShortId) -> Arc<()> {
        let mut marks = lock(&self.marks);
        let mark = marks
            .get(&container)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        marks.insert(container, Arc::downgrade(&mark));
        mark
    }

    /// Returns true if a port routes to the container, or a connection to it is in use.
    pub fn is_in_use(&self, container: ShortId) -> bool {
        lock(&self.marks)
            .get(&container)
            .is_some_and(|mark| mark.strong_count() > 0)
    }

    /// Closes expired idle connections, and drops the counters of services that no longer exist. Call it every few seconds.
    pub fn sweep(&self, exists: impl Fn(&str) -> bool) {
        self.tcp_backends().iter().for_each(|it| it.close_idle());
        lock(&self.counters).retain(|service, _| exists(service));
        lock(&self.marks).retain(|_, mark| mark.strong_count() > 0);
    }

    pub(crate) fn in_use(&self) -> BTreeSet<ShortId> {
        let marks = lock(&self.marks);
        let held = marks.iter().filter(|(_, mark)| mark.strong_count() > 0);
        held.map(|(container, _)| *container).collect()
    }

    pub(crate) fn tcp_backends(&self) -> Vec<Arc<Backends>> {
        let mut all = Vec::new();
        let listeners = lock(&self.listeners);
        for (_, listener) in listeners
            .iter()
            .filter(|(id, _)| id.protocol == Protocol::Tcp)
        {
            match &*listener.upstream.sites.load() {
                Some(sites) => all.extend(sites.backends()),
                None => all.push(Arc::clone(&listener.upstream.backends)),
            }
        }
        all
    }

    pub(crate) fn set_routing(&self, port: &Port, upstream: &Upstream) {
        if let Some(service) = port.services.first().filter(|it| it.http.is_none()) {
            self.set_backends(&upstream.backends, service);
            return upstream.sites.store(None);
        }
        let before = upstream.sites.load_full();
        let sites = port.services.iter().map(|service| {
            let site = Site::new(service, before.as_deref());
            self.set_backends(&site.backends, service);
            site
        });
        upstream.sites.store(Some(Arc::new(Sites::new(sites))));
        upstream.backends.set(&Service::default(), Vec::new());
    }

    fn set_backends(&self, backends: &Backends, service: &Service) {
        let environment = &self.shared.environment;
        backends.set_wake_target(
            service
                .wakes
                .then(|| (Arc::clone(environment), service.id.clone())),
        );
        backends.set_counters(self.counters_of(&service.id));
        let accepting = service.backends.iter().filter(|it| it.accepts);
        backends.set(
            service,
            accepting.filter_map(|it| self.target(it)).collect(),
        );
    }

    fn target(&self, backend: &Backend) -> Option<Target> {
        let relay = &self.shared.relay;
        Some(Target {
            backend: backend.into(),
            host: self.shared.environment.host(backend)?,
            path: match (relay.is_own(&backend.node), backend.is_relayed) {
                (true, _) => Path::Local(backend.direct),
                (false, true) => Path::Relayed(Arc::clone(relay), backend.node.clone()),
                (false, false) => Path::Published,
            },
            proxy_protocol: backend.proxy_protocol,
            idle: Arc::default(),
            _open: self.mark(backend.container),
        })
    }
}
