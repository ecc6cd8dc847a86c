//! A client's request for a certificate.
//!
//! **Invariant**: the private key stays with the client. The cluster sees the public key only.

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

/// A new private key, and the request for its certificate.
pub struct Request {
    /// The key, as PEM.
    pub key: String,
    /// The request, as PEM.
    pub request: String,
}

impl Request {
    /// Generates a key and writes the request.
    pub fn new(name: &str) -> Result<Self, rcgen::Error> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        Ok(Self {
            request: params.serialize_request(&key)?.pem()?,
            key: key.serialize_pem(),
        })
    }
}
