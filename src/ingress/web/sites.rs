//! The services behind one port in HTTP mode.
//!
//! The state machine knows only that a port is routed; it is the leader that rejects duplicate routes. If a rollback
//! reintroduces a duplicate, the older service wins.
//!
//! **Invariant**: routes are replaced atomically, so a request sees one version of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::swarm::ingress_spec::{IngressSpec, Route};
use flotilla_model::{Protocol, ServiceId};

use super::routes::Routes;
use super::tls::Certificates;
use crate::backends::Backends;
use crate::services::Publisher;

const HTTPS: u16 = 443;

/// One service behind a port.
#[derive(Debug)]
pub(crate) struct Site {
    service: ServiceId,
    pub(crate) backends: Arc<Backends>,
    pub(super) spec: IngressSpec,
    pub(super) certificates: Arc<Certificates>,
    /// True if the service serves HTTP on port 443.
    pub(super) has_https_port: bool,
}

/// All services behind a port.
#[derive(Debug)]
pub(crate) struct Sites {
    all: BTreeMap<ServiceId, Arc<Site>>,
    routes: Routes<Arc<Site>>,
}

impl Site {
    /// Creates a site, reusing the service's backends and certificates from `before`.
    pub(crate) fn new(publisher: Publisher, before: Option<&Sites>) -> Self {
        let Publisher { service, spec } = publisher;
        let before = before.and_then(|sites| sites.all.get(&service.id));
        Self {
            service: service.id,
            backends: before
                .map(|site| Arc::clone(&site.backends))
                .unwrap_or_default(),
            certificates: before
                .map(|site| Arc::clone(&site.certificates))
                .unwrap_or_default(),
            has_https_port: service.spec.ingress(Protocol::Tcp, HTTPS).is_some()
                && spec.is_http(HTTPS),
            spec,
        }
    }
}

impl Sites {
    pub(crate) fn new(sites: impl Iterator<Item = Site>) -> Self {
        let (mut all, mut routes) = (BTreeMap::new(), Routes::new());
        for site in sites.map(Arc::new) {
            let everything = site.spec.routes.is_empty().then(Route::default);
            for route in site.spec.routes.iter().chain(&everything) {
                routes.add(route, Arc::clone(&site));
            }
            all.insert(site.service, site);
        }
        Self { all, routes }
    }

    /// Closes expired idle connections to tasks.
    pub(crate) fn close_idle(&self) {
        self.all
            .values()
            .for_each(|site| site.backends.close_idle());
    }

    /// Returns the site that a request is for.
    pub(super) fn find(&self, host: &str, path: &str) -> Option<Arc<Site>> {
        self.routes.find(host, path).cloned()
    }

    /// Returns the site that has the certificate for a host.
    pub(super) fn tls_site(&self, host: &str) -> Option<Arc<Site>> {
        self.routes
            .first(host, |_, site| site.spec.tls.is_some())
            .cloned()
    }
}
