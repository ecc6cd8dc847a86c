//! The TLS configuration of the API listener.
//!
//! With the cluster CA, a certificate is issued for each connection, so it is never expired or missing a new address.
//! Its key exists only in memory.
//!
//! **Invariant**: every client must present a certificate. Session resumption is disabled, since it would skip
//! verification.

use std::net::IpAddr;
use std::sync::Arc;

use flotilla_model::Serial;
use flotilla_model::files::Hasher;
use jiff::Timestamp;
use rcgen::KeyPair;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{CertificateError, DistinguishedName, RootCertStore, ServerConfig};

use super::authority::Records;
use super::files::{BadFile, Reloading, TlsFiles, bad_key, certificates, private_key, roots};
use super::names::{HostNames, server_names};
use super::subject::Subject;
use crate::verify_signatures;

/// A failure to build the TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster's CA cannot sign.
    #[error(transparent)]
    Authority(#[from] super::authority::Error),
    /// rustls rejected the certificates.
    #[error("the manager's certificate cannot be used: {0}")]
    Tls(#[from] rustls::Error),
    /// An operator's file cannot be used.
    #[error(transparent)]
    File(#[from] BadFile),
}

/// The server's side of TLS connections.
#[derive(Debug)]
pub enum Server {
    /// Uses the cluster CA.
    Cluster(Box<ClusterServer>),
    /// Uses the operator's files.
    Files(Reloading<ServerConfig>),
}

/// Signs a certificate for each connection.
#[derive(derive_more::Debug)]
#[debug("ClusterServer")]
pub struct ClusterServer {
    records: Arc<dyn Records>,
    /// Additional names from the operator.
    names: Vec<String>,
    key: KeyPair,
    signing_key: Arc<dyn SigningKey>,
    provider: Arc<CryptoProvider>,
}

impl Server {
    /// Uses the cluster CA. `names` are added to the machine's own.
    pub fn of_cluster(records: Arc<dyn Records>, names: Vec<String>) -> Result<Self, Error> {
        let key = KeyPair::generate().map_err(super::authority::Error::from)?;
        let provider = crate::crypto_provider();
        let signing_key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let signing_key = provider.key_provider.load_private_key(signing_key)?;
        Ok(Self::Cluster(Box::new(ClusterServer {
            records,
            names,
            key,
            signing_key,
            provider,
        })))
    }

    /// Uses the operator's files, and reloads them when they change.
    pub fn of_files(files: TlsFiles) -> Self {
        Self::Files(Reloading::new(files, from_files))
    }

    /// Returns true if clients need certificates of the cluster.
    pub fn uses_cluster_ca(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }

    /// Returns the configuration for a connection accepted on `local`.
    pub fn config(
        &self,
        host: &HostNames,
        local: IpAddr,
        serial: Serial,
        now: Timestamp,
    ) -> Result<Arc<ServerConfig>, Error> {
        match self {
            Self::Cluster(server) => {
                let names = server_names(host, &server.names, local);
                let authorities = server.records.authorities()?;
                let certificate =
                    authorities
                        .oldest
                        .sign_server(&server.key, &names, serial, now)?;
                let signing_key = Arc::clone(&server.signing_key);
                let certified = CertifiedKey::new(vec![certificate], signing_key);
                let resolver = Arc::new(SingleCertAndKey::from(certified));
                let verifier = Arc::new(RevocationVerifier {
                    signed: verifier(authorities.roots()?, &server.provider)?,
                    records: Arc::clone(&server.records),
                    provider: Arc::clone(&server.provider),
                });
                let config = settings(Arc::clone(&server.provider), verifier, resolver)?;
                Ok(Arc::new(config))
            }
            Self::Files(files) => Ok(files.current_or_last()?),
        }
    }
}

/// Checks that an operator's files can be used.
pub fn check_files(files: &TlsFiles) -> Result<(), BadFile> {
    from_files(files).map(drop)
}

fn from_files(files: &TlsFiles) -> Result<ServerConfig, BadFile> {
    let provider = crate::crypto_provider();
    let content = files.read()?;
    let roots = roots(&files.ca, &content.ca)?;
    let certificates = certificates(&files.certificate, &content.cert)?;
    let key = private_key(&files.key, &content.key)?;
    let verifier = verifier(roots, &provider).map_err(|error| BadFile::new(&files.ca, error))?;
    let certified = CertifiedKey::from_der(certificates, key, &provider)
        .map_err(|error| bad_key(files, &error))?;
    let resolver = Arc::new(SingleCertAndKey::from(certified));
    settings(provider, verifier, resolver).map_err(|error| BadFile::new(&files.certificate, error))
}

/// Accepts certificates that one of `roots` has signed for a client.
fn verifier(
    roots: RootCertStore,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, rustls::Error> {
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider))
        // With hints, a client whose certificate is from another CA would send none and get a misleading error.
        .clear_root_hint_subjects()
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))
}

pub(super) fn settings(
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ClientCertVerifier>,
    resolver: Arc<dyn ResolvesServerCert>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(resolver);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Accepts only certificates that the cluster has on record.
#[derive(derive_more::Debug)]
#[debug("Recorded")]
struct RevocationVerifier {
    signed: Arc<dyn ClientCertVerifier>,
    records: Arc<dyn Records>,
    provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for RevocationVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.signed.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self
            .signed
            .verify_client_cert(certificate, intermediates, now)?;
        let serial = Subject::of(certificate).and_then(|subject| subject.serial);
        if serial.is_some_and(|serial| self.records.admits(serial, Hasher::of(certificate))) {
            Ok(verified)
        } else {
            Err(CertificateError::Revoked.into())
        }
    }

    verify_signatures!();
}
