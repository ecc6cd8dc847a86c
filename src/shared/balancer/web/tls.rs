//! A service's certificates. Each version is loaded on first use.
//!
//! **Invariant**: an invalid certificate never replaces a valid one.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::Mutex;

use crate::Environment;
use crate::protocol::CertificateName;

/// The certificates in use, by host. The one for all hosts has the empty name.
#[derive(Debug, Default)]
pub(super) struct Certificates(Mutex<BTreeMap<String, Loaded>>);

#[derive(Debug, Default)]
struct Loaded {
    /// The version that was last loaded, valid or not.
    version: Option<String>,
    config: Option<Arc<ServerConfig>>,
}

impl Certificates {
    /// Returns the TLS configuration with a certificate.
    pub(super) async fn config(
        &self,
        environment: &dyn Environment,
        name: &CertificateName,
    ) -> Option<Arc<ServerConfig>> {
        let mut all = self.0.lock().await;
        let loaded = all.entry(name.host.clone()).or_default();
        let version = environment.certificate_version(name);
        if version != loaded.version
            && let Some(pem) = environment.certificate(name).await
        {
            loaded.version = version;
            match config(&pem) {
                Ok(config) => loaded.config = Some(Arc::new(config)),
                Err(why) => {
                    tracing::warn!(source = ?name.source, %why, "a secret is not used as a certificate")
                }
            }
        }
        loaded.config.clone()
    }
}

/// Why a PEM text cannot serve HTTPS.
#[derive(Debug, thiserror::Error)]
pub enum BadCertificate {
    /// It has no readable certificate.
    #[error("it has no certificate in PEM format")]
    NoCertificate,
    /// It has no readable private key.
    #[error("it has no private key in PEM format")]
    NoPrivateKey,
    /// The TLS library does not accept them, for example because they do not belong together.
    #[error("{0}")]
    Rejected(rustls::Error),
}

/// Fails if the PEM text cannot serve HTTPS.
pub fn check_certificate(pem: &[u8]) -> Result<(), BadCertificate> {
    config(pem).map(drop)
}

fn config(pem: &[u8]) -> Result<ServerConfig, BadCertificate> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or(BadCertificate::NoCertificate)?;
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| BadCertificate::NoPrivateKey)?;
    let provider = flotilla_agent::identity::crypto_provider();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(BadCertificate::Rejected)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    Ok(config)
}
