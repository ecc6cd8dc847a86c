//! The dashboard's TLS configuration, for browsers or a reverse proxy.
//!
//! **Invariant**: browsers are never prompted for a certificate. If a proxy is configured, only it can connect.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use flotilla_model::Serial;
use flotilla_runtime::clock;
use parking_lot::Mutex;
use rcgen::KeyPair;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::NoClientAuth;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, DistinguishedName, ServerConfig};

use super::authority::{self, Records};
use super::files::{BadFile, Reloading, TlsFiles, bad_key, certificates, private_key, read};
use super::names::{HostNames, server_names};
use super::server::{Error, settings};
use crate::verify_signatures;

/// The server's side of the dashboard's connections.
#[derive(Debug)]
pub struct BrowserServer {
    certificate: Source,
    verifier: Arc<dyn ClientCertVerifier>,
}

#[derive(Debug)]
enum Source {
    Cluster(Box<Signer>),
    Files(Box<Reloading<CertifiedKey>>),
}

/// Issues a certificate whenever the CA has changed.
#[derive(Debug)]
struct Signer {
    records: Arc<dyn Records>,
    names: BTreeSet<String>,
    /// The CA's certificate, and the one that it has signed.
    last: Mutex<Option<(String, Arc<CertifiedKey>)>>,
}

impl Signer {
    fn current(&self) -> Result<Arc<CertifiedKey>, Error> {
        let authority = self.records.authorities()?.oldest;
        let mut last = self.last.lock();
        if let Some((_, certified)) = last.as_ref().filter(|it| it.0 == authority.certificate()) {
            return Ok(Arc::clone(certified));
        }
        let key = KeyPair::generate().map_err(authority::Error::from)?;
        let serial = Serial::from_random(clock::random_bytes());
        let certificate = authority.sign_for_browsers(&key, &self.names, serial, clock::now())?;
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let certified = Arc::new(CertifiedKey::from_der(
            vec![certificate],
            key,
            &crate::crypto_provider(),
        )?);
        *last = Some((authority.certificate().to_owned(), Arc::clone(&certified)));
        Ok(certified)
    }
}

impl BrowserServer {
    /// Issues one certificate from the cluster CA for all connections, since browsers warn again about each new one.
    pub fn of_cluster(
        records: Arc<dyn Records>,
        names: &[String],
        address: IpAddr,
    ) -> Result<Self, Error> {
        let host = HostNames::of_this_machine();
        let outward = host.address.filter(|_| address.is_unspecified());
        let signer = Signer {
            records,
            names: server_names(&host, names, outward.unwrap_or(address)),
            last: Mutex::default(),
        };
        signer.current()?;
        Ok(Self::new(Source::Cluster(Box::new(signer))))
    }

    /// Uses `cert.pem` and `key.pem` in `dir`, and reloads them when they change.
    pub fn of_files(dir: &Path) -> Result<Self, Error> {
        let files = Reloading::new(TlsFiles::within(dir), from_files);
        files.current()?;
        Ok(Self::new(Source::Files(Box::new(files))))
    }

    fn new(certificate: Source) -> Self {
        Self {
            certificate,
            verifier: Arc::new(NoClientAuth),
        }
    }

    /// Admits only clients that have one of the certificates in this file.
    pub fn with_pinned_clients(self, file: &Path) -> Result<Self, Error> {
        let verifier = Arc::new(Pinned {
            known: certificates(file, &read(file)?)?,
            provider: crate::crypto_provider(),
        });
        Ok(Self { verifier, ..self })
    }

    /// Returns the configuration for a new connection.
    pub fn config(&self) -> Result<Arc<ServerConfig>, Error> {
        let certified = match &self.certificate {
            Source::Cluster(signer) => signer.current()?,
            Source::Files(files) => files.current_or_last()?,
        };
        let resolver = Arc::new(SingleCertAndKey::from(certified));
        Ok(Arc::new(settings(
            crate::crypto_provider(),
            Arc::clone(&self.verifier),
            resolver,
        )?))
    }
}

fn from_files(files: &TlsFiles) -> Result<CertifiedKey, BadFile> {
    let chain = certificates(&files.certificate, &read(&files.certificate)?)?;
    let key = private_key(&files.key, &read(&files.key)?)?;
    CertifiedKey::from_der(chain, key, &crate::crypto_provider())
        .map_err(|error| bad_key(files, &error))
}

/// Accepts only the pinned certificates, regardless of issuer.
#[derive(Debug)]
struct Pinned {
    known: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for Pinned {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        match self.known.iter().any(|known| known == certificate) {
            true => Ok(ClientCertVerified::assertion()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    verify_signatures!();
}
