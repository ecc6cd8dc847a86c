//! The cluster's certificate authority (CA).
//!
//! Keys are ECDSA P-256, which every TLS client supports. The caller supplies times and serial numbers.
//!
//! **Invariant**: a client certificate is never valid for a server, or vice versa.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use flotilla_model::encryption::DecryptionError;
use flotilla_model::files::Hasher;
use flotilla_model::{ClientName, ClusterId, Digest, Serial};
use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, date_time_ymd,
};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// Certificates are backdated by this much to allow for clock skew.
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The validity of a manager's certificate. Each connection gets a new one.
const SERVER_VALIDITY: Duration = Duration::from_secs(30 * 24 * 3600);

/// A failure to issue a certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The client's request cannot be used.
    #[error(
        "the certificate request cannot be used: {0} (it must be PEM, as `openssl req -new` writes it)"
    )]
    Request(rcgen::Error),
    /// No manager has created the CA yet.
    #[error("the cluster has no certificate authority yet")]
    Missing,
    /// The CA's key cannot be decrypted.
    #[error("the key of the cluster's certificate authority cannot be used: {0}")]
    Sealed(DecryptionError),
    /// The CA's own key or certificate does not work.
    #[error("the cluster's certificate authority cannot sign: {0}")]
    Authority(#[from] rcgen::Error),
}

/// Issues the cluster's certificates.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

/// The CAs that clients depend on. There are several after a rotation.
#[derive(Debug)]
pub struct Authorities {
    /// The one that every client trusts, which signs the managers' certificates.
    pub oldest: Authority,
    /// The certificates of all of them, as PEM.
    pub bundle: String,
}

impl Authorities {
    pub(super) fn roots(&self) -> Result<RootCertStore, Error> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(self.bundle.as_bytes()) {
            let added = certificate.ok().and_then(|it| roots.add(it).ok());
            added.ok_or(rcgen::Error::CouldNotParseCertificate)?;
        }
        Ok(roots)
    }
}

/// The cluster's CAs and its records of certificates, as they are now.
pub trait Records: fmt::Debug + Send + Sync {
    /// Opens the CAs.
    fn authorities(&self) -> Result<Authorities, Error>;

    /// Returns true if this certificate is on record and not revoked.
    fn admits(&self, serial: Serial, fingerprint: Digest) -> bool;
}

/// The parts of a new CA to persist.
pub struct NewAuthority {
    /// Its certificate, as PEM.
    pub certificate: String,
    /// Its private key, as PKCS #8.
    pub key: Vec<u8>,
}

impl Authority {
    /// Creates the CA of a cluster. Its certificate does not expire.
    pub fn create(
        cluster: ClusterId,
        generation: usize,
        serial: Serial,
        now: Timestamp,
    ) -> Result<NewAuthority, Error> {
        let key = KeyPair::generate()?;
        // Some clients find an issuer by its name alone.
        let name = match generation {
            0 => format!("Flotilla cluster {cluster}"),
            _ => format!("Flotilla cluster {cluster} G{generation}"),
        };
        let mut params = params(&name, serial, now);
        // RFC 5280 uses this date for certificates that never expire.
        params.not_after = date_time_ymd(9999, 12, 31) + (DAY - Duration::from_secs(1));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.use_authority_key_identifier_extension = false;
        Ok(NewAuthority {
            certificate: params.self_signed(&key)?.pem(),
            key: key.serialize_der(),
        })
    }

    /// Loads a CA from the output of [`Authority::create`].
    pub fn open(certificate: String, key: &[u8]) -> Result<Self, Error> {
        let issuer = Issuer::from_ca_cert_pem(&certificate, KeyPair::try_from(key)?)?;
        Ok(Self {
            issuer,
            certificate,
        })
    }

    /// Returns the CA's certificate, as PEM. Clients check a manager's certificate with it.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Signs a client's certificate, and returns it as PEM with its fingerprint. Takes only the public key from the request.
    pub fn sign_client(
        &self,
        request: &str,
        name: &ClientName,
        serial: Serial,
        now: Timestamp,
        expires: Timestamp,
    ) -> Result<(String, Digest), Error> {
        let request = CertificateSigningRequestParams::from_pem(request).map_err(Error::Request)?;
        let mut params = params(name.as_str(), serial, now);
        params.not_after = date_time_ymd(1970, 1, 1) + since_epoch(expires);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let signed = params.signed_by(&request.public_key, &self.issuer)?;
        Ok((signed.pem(), Hasher::of(signed.der())))
    }

    /// Signs a manager's certificate for these names and IP addresses.
    pub fn sign_server(
        &self,
        key: &impl PublicKeyData,
        names: &BTreeSet<String>,
        serial: Serial,
        now: Timestamp,
    ) -> Result<CertificateDer<'static>, Error> {
        self.sign_names(key, names, serial, now, SERVER_VALIDITY)
    }

    /// Signs the dashboard's certificate, for a little less than the 825 days that Apple's browsers accept.
    pub fn sign_for_browsers(
        &self,
        key: &impl PublicKeyData,
        names: &BTreeSet<String>,
        serial: Serial,
        now: Timestamp,
    ) -> Result<CertificateDer<'static>, Error> {
        self.sign_names(key, names, serial, now, 820 * DAY)
    }

    fn sign_names(
        &self,
        key: &impl PublicKeyData,
        names: &BTreeSet<String>,
        serial: Serial,
        now: Timestamp,
        validity: Duration,
    ) -> Result<CertificateDer<'static>, Error> {
        let named = CertificateParams::new(names.iter().cloned().collect::<Vec<_>>())?;
        let mut params = params("Flotilla manager", serial, now);
        params.subject_alt_names = named.subject_alt_names;
        params.not_after = date_time_ymd(1970, 1, 1) + since_epoch(now) + validity;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Ok(params.signed_by(key, &self.issuer)?.into())
    }
}

/// Returns the parameters that all certificates share.
fn params(name: &str, serial: Serial, now: Timestamp) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial.as_bytes().to_vec().into());
    params.not_before = date_time_ymd(1970, 1, 1) + since_epoch(now) - DAY;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Required by strict clients such as Python 3.13.
    params.use_authority_key_identifier_extension = true;
    params
}

fn since_epoch(at: Timestamp) -> Duration {
    Duration::from_secs(u64::try_from(at.as_second()).unwrap_or_default())
}
