//! The balancer's environment on a manager: the fleet, the replicated state and the metrics.

use std::sync::Arc;

use flotilla_balancer::Environment;
use flotilla_balancer::protocol::{Backend, CertificateName};
use flotilla_control::Core;
use flotilla_engine::Host;
use flotilla_planner::{acme, routing};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use crate::node_address;
use crate::wake_queue::WakeQueue;

#[derive(Debug)]
pub(super) struct ManagerEnvironment {
    pub(super) core: Arc<Core>,
    pub(super) wake_queue: Arc<WakeQueue>,
}

/// A host that is up while its engine responds.
#[derive(Debug)]
struct EngineHost(Arc<Host>);

impl Environment for ManagerEnvironment {
    fn host(&self, backend: &Backend) -> Option<Arc<dyn flotilla_balancer::Host>> {
        Some(Arc::new(EngineHost(
            self.core.fleet().host(&backend.node.parse().ok()?)?,
        )))
    }

    fn certificate_version(&self, name: &CertificateName) -> Option<String> {
        Some(
            routing::certificate(&self.core.cluster(), name)?
                .data
                .to_string(),
        )
    }

    fn certificate<'a>(&'a self, name: &'a CertificateName) -> BoxFuture<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            let secret = routing::certificate(&self.core.cluster(), name)?;
            let data = self.core.file_data(&secret).await;
            data.inspect_err(|error| tracing::warn!(%error, "cannot read a certificate"))
                .ok()
        })
    }

    fn acme_thumbprint(&self, directory: &str) -> Option<String> {
        acme::thumbprint(&self.core.cluster(), directory)
    }

    fn wake(&self, service: &str) {
        if let Ok(service) = service.parse() {
            self.wake_queue.add(service);
        }
    }

    fn connected(&self) -> Box<dyn Send> {
        Box::new(self.core.metrics().connected())
    }

    fn not_connected(&self) {
        self.core.metrics().not_connected();
    }
}

impl flotilla_balancer::Host for EngineHost {
    fn address(&self) -> &str {
        node_address(&self.0.info)
    }

    fn is_up(&self) -> bool {
        self.0.is_up()
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.lost().map(drop))
    }
}
