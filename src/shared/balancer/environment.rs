//! What the balancer needs from the process that runs it.

use std::fmt::Debug;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::protocol::{Backend, CertificateName};

/// A manager or a node agent.
pub trait Environment: Debug + Send + Sync {
    /// Returns the host of a backend, or `None` if it has no address.
    fn host(&self, backend: &Backend) -> Option<Arc<dyn Host>>;

    /// Returns the current version of a certificate.
    fn certificate_version(&self, name: &CertificateName) -> Option<String>;

    /// Returns a certificate's chain and key as PEM.
    fn certificate<'a>(&'a self, name: &'a CertificateName) -> BoxFuture<'a, Option<Vec<u8>>>;

    /// Returns the thumbprint of the cluster's account at an ACME CA.
    fn acme_thumbprint(&self, directory: &str) -> Option<String>;

    /// Requests a replica of a service that may be scaled to zero. Waiting clients call this repeatedly.
    fn wake(&self, service: &str);

    /// Counts a connection, which is open until the result is dropped.
    fn connected(&self) -> Box<dyn Send> {
        Box::new(())
    }

    /// Counts a connection that no backend accepted.
    fn not_connected(&self) {}
}

/// The machine of a backend.
pub trait Host: Debug + Send + Sync {
    /// Returns its address or DNS name.
    fn address(&self) -> &str;

    /// Returns false while it is known to be down.
    fn is_up(&self) -> bool;

    /// Resolves once it is down.
    fn lost(&self) -> BoxFuture<'_, ()>;
}
