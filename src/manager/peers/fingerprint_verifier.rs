//! Authenticates the cluster to a joining manager, which has only a token.
//!
//! **Invariant**: a server is accepted only if its CA matches the token's fingerprint.

use std::sync::Arc;

use flotilla_transport::verify_signatures;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, RootCertStore};
use x509_parser::parse_x509_certificate;

use crate::token::PART_BYTES;
use crate::trust::fingerprint;

/// Accepts a manager whose issuer has this fingerprint.
#[derive(Debug)]
pub(super) struct FingerprintVerifier {
    issuer: [u8; PART_BYTES],
    provider: Arc<CryptoProvider>,
}

impl FingerprintVerifier {
    /// Creates a verifier pinned to this fingerprint.
    pub(super) fn new(issuer: [u8; PART_BYTES]) -> Self {
        let provider = flotilla_transport::crypto_provider();
        Self { issuer, provider }
    }

    fn is_issuer(&self, certificate: &CertificateDer<'_>) -> bool {
        parse_x509_certificate(certificate).is_ok_and(|(_, certificate)| {
            fingerprint(&certificate.public_key().subject_public_key.data) == self.issuer
        })
    }
}

impl ServerCertVerifier for FingerprintVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let issuer = others.iter().find(|other| self.is_issuer(other));
        let issuer = issuer.ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(issuer.clone().into_owned())?;
        let provider = Arc::clone(&self.provider);
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_server_cert(certificate, &[], name, ocsp_response, now)
    }

    verify_signatures!();
}
