//! A service's certificates. Each version is loaded from its secret on first use.
//!
//! **Invariant**: an invalid certificate never replaces a valid one.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::extensions::labels::TLS;
use api_compat::swarm::file_spec::Kind;
use api_compat::swarm::ingress_spec::Tls;
use flotilla_control::Manager;
use flotilla_model::{BlobId, Protocol, Service, ServiceFile};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::Mutex;

use super::acme;

/// The certificates in use, by host. The one for all hosts has the empty name.
#[derive(Debug, Default)]
pub(super) struct Certificates(Mutex<BTreeMap<String, Loaded>>);

#[derive(Debug, Default)]
struct Loaded {
    /// The blob that was last loaded, valid or not.
    read: Option<BlobId>,
    config: Option<Arc<ServerConfig>>,
}

impl Certificates {
    /// Returns the TLS configuration for a host of the service's routes.
    pub(super) async fn config(
        &self,
        manager: &Manager,
        source: &Tls,
        host: &str,
    ) -> Option<Arc<ServerConfig>> {
        let cluster = manager.cluster();
        let (key, secret) = match source {
            Tls::Secret(name) => ("", cluster.file_named(Kind::Secret, name).cloned()),
            Tls::Acme(directory) => (host, acme::secrets(&cluster, directory, host).pop()),
        };
        let mut all = self.0.lock().await;
        let loaded = all.entry(key.to_owned()).or_default();
        if let Some(secret) = secret
            && loaded.read != Some(secret.data)
            && let Err(why) = loaded.read(manager, &secret).await
        {
            tracing::warn!(secret = %secret.name, %why, "a secret is not used as a certificate");
        }
        loaded.config.clone()
    }
}

impl Loaded {
    async fn read(&mut self, manager: &Manager, secret: &ServiceFile) -> Result<(), String> {
        let pem = manager
            .services
            .file_data(secret)
            .await
            .map_err(|error| error.to_string())?;
        self.read = Some(secret.data);
        self.config = Some(Arc::new(config(&pem)?));
        Ok(())
    }
}

fn config(pem: &[u8]) -> Result<ServerConfig, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or("it has no certificate in PEM format")?;
    let key =
        PrivateKeyDer::from_pem_slice(pem).map_err(|_| "it has no private key in PEM format")?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| error.to_string())?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    Ok(config)
}

/// Returns a warning if a service enables HTTPS but will have no certificate.
pub(crate) async fn certificate_warning(manager: &Manager, service: &Service) -> Option<String> {
    let Tls::Secret(name) = service.spec.entry().tls? else {
        let is_closed = service.spec.ingress(Protocol::Tcp, 80).is_none();
        return is_closed.then(|| {
            format!("{TLS}: the CA validates each host on port 80: publish that port too")
        });
    };
    let secret = manager.cluster().file_named(Kind::Secret, &name).cloned();
    let why = match secret {
        Some(secret) => Loaded::default().read(manager, &secret).await.err()?,
        None => "it does not exist".to_owned(),
    };
    Some(format!(
        "{TLS}: the secret {name} must have the certificates and their key, but {why}"
    ))
}
