//! The contents of an engine's TLS files, for sharing with managers that lack them.
//!
//! **Invariant**: the private key is never logged, and leaves this process only encrypted.

use flotilla_model::encryption::{NONCE_BYTES, Seal};
use flotilla_model::{NodeId, Sealed};
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use x509_parser::parse_x509_certificate;

/// The content of `ca.pem`, `cert.pem` and `key.pem`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
#[debug("TlsContent")]
pub struct TlsContent {
    /// The CAs trusted for the peer's certificate.
    pub ca: String,
    /// The local certificate.
    pub cert: String,
    /// The local private key.
    pub key: String,
}

impl TlsContent {
    /// Encrypts the files for a node. `nonce` must be random.
    pub fn seal(&self, seal: &Seal, node: NodeId, nonce: [u8; NONCE_BYTES]) -> Sealed {
        let plain = serde_json::to_vec(self).expect("texts");
        Sealed::new(seal.seal(&context(node), nonce, &plain))
    }

    /// Decrypts the files of a node. `None` if they are damaged, or another node's.
    pub fn open(seal: &Seal, node: NodeId, sealed: &Sealed) -> Option<Self> {
        let plain = seal.open(&context(node), sealed.as_bytes()).ok()?;
        serde_json::from_slice(&plain).ok()
    }

    /// Returns true if these files should replace `former`. A stale directory on another manager must not undo a
    /// renewal.
    pub fn replace(&self, former: Option<&Self>) -> bool {
        former.is_none_or(|former| self != former && self.valid_from() >= former.valid_from())
    }

    /// Returns the beginning of the certificate's validity.
    fn valid_from(&self) -> Option<Timestamp> {
        let certificate = CertificateDer::from_pem_slice(self.cert.as_bytes()).ok()?;
        let (_, certificate) = parse_x509_certificate(&certificate).ok()?;
        Timestamp::from_second(certificate.validity().not_before.timestamp()).ok()
    }
}

/// Binds sealed files to their node and purpose.
fn context(node: NodeId) -> Vec<u8> {
    [b"engine tls ", &node.as_bytes()[..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::encryption::KEY_BYTES;

    /// Files whose certificate is valid from this year on.
    fn files(year: i32) -> TlsContent {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::generate().expect("a key");
        let cert = params.self_signed(&key).expect("a certificate").pem();
        TlsContent {
            ca: cert.clone(),
            cert,
            key: key.serialize_pem(),
        }
    }

    #[test]
    fn encrypted_files_are_bound_to_their_node() {
        let seal = Seal::new(&[7; KEY_BYTES]);
        let node = NodeId::from_bytes([1; 16]);
        let other = NodeId::from_bytes([2; 16]);
        let files = files(2027);
        let sealed = files.seal(&seal, node, [1; NONCE_BYTES]);
        assert_eq!(TlsContent::open(&seal, node, &sealed), Some(files.clone()));
        assert_eq!(TlsContent::open(&seal, other, &sealed), None);
        assert_eq!(format!("{files:?}"), "TlsContent");
    }

    #[test]
    fn stale_files_do_not_replace_renewed_ones() {
        let old = files(2026);
        let new = files(2027);
        let also_new = files(2027);
        for (found, former, expected) in [
            (&old, None, true),
            (&new, Some(&old), true),
            (&also_new, Some(&new), true),
            (&new, Some(&new), false),
            (&old, Some(&new), false),
        ] {
            assert_eq!(found.replace(former), expected);
        }
    }
}
