//! The managers' CA and token key, both derived from a key in `seal-key`.
//!
//! Each manager can therefore issue itself a certificate that all peers trust, without coordination. API clients have a
//! separate CA, and neither CA's certificates are valid for the other.
//!
//! **Invariant**: keys are never logged. Each certificate is issued for one handshake and never stored.

use std::sync::Arc;
use std::time::Duration;

use flotilla_model::encryption::KEY_BYTES;
use flotilla_model::{ClusterId, ManagerId};
use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKeyData as _, date_time_ymd,
};
use ring::{digest, hkdf, hmac};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::purpose::Purpose;
use crate::token::{self, Token};

/// A name in every manager's certificate. It is never resolved.
const SHARED_NAME: &str = "manager.flotilla.internal";
/// A certificate is valid for this long before and after its handshake, since clocks differ.
const VALIDITY: Duration = Duration::from_secs(24 * 3600);
/// The beginning of an Ed25519 key in PKCS #8 (RFC 8410). The seed follows.
const ED25519_KEY: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The shared keys, with this manager's own identity.
#[derive(derive_more::Debug)]
#[debug("Trust {{ cluster: {cluster:?}, member: {member:?}, .. }}")]
pub struct Trust {
    cluster: ClusterId,
    member: ManagerId,
    issuer: Issuer<'static, KeyPair>,
    issuer_certificate: CertificateDer<'static>,
    tokens: hmac::Key,
    /// This manager's own key, which lives as long as the process.
    own_key: KeyPair,
    provider: Arc<CryptoProvider>,
}

impl Trust {
    /// Derives the keys of `cluster` from its `seal-key`, for the manager `member`.
    pub fn new(cluster: ClusterId, key: [u8; KEY_BYTES], member: ManagerId) -> Self {
        let issuer_key = issuer_key(cluster, &key);
        let params = issuer_params(cluster);
        let issuer_certificate = params.self_signed(&issuer_key);
        let issuer_certificate = issuer_certificate.expect("an issuer signs its own certificate");
        Self {
            cluster,
            member,
            issuer_certificate: issuer_certificate.into(),
            issuer: Issuer::new(params, issuer_key),
            tokens: hmac::Key::new(hmac::HMAC_SHA256, &derive(cluster, &key, b"join tokens")),
            own_key: KeyPair::generate().expect("the system has random numbers"),
            provider: flotilla_transport::crypto_provider(),
        }
    }

    /// Returns the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// This manager.
    pub fn member(&self) -> ManagerId {
        self.member
    }

    /// Returns the name of this key, which a client offers as a further ALPN protocol.
    pub(super) fn protocol(&self) -> Vec<u8> {
        let issuer = u128::from_be_bytes(fingerprint(self.issuer.key().der_bytes()));
        format!("flotilla-key/{issuer:032x}").into_bytes()
    }

    /// Returns the join token. Each generation has a different secret.
    pub fn token(&self, generation: u64) -> Token {
        let tag = hmac::sign(&self.tokens, &generation.to_be_bytes());
        let mut secret = [0; token::PART_BYTES];
        secret.copy_from_slice(&tag.as_ref()[..token::PART_BYTES]);
        Token {
            issuer: fingerprint(self.issuer.key().der_bytes()),
            secret,
        }
    }

    /// Returns true if `secret` is valid for this generation. Runs in constant time.
    pub(super) fn admits(&self, secret: &[u8; token::PART_BYTES], generation: u64) -> bool {
        // Tags of both are compared instead of the secrets, because `ring` compares tags in constant time.
        let expected = hmac::sign(&self.tokens, &self.token(generation).secret);
        hmac::verify(&self.tokens, secret, expected.as_ref()).is_ok()
    }

    /// Returns the TLS configuration for an inbound connection.
    pub(super) fn server(
        &self,
        purpose: Purpose,
        now: Timestamp,
    ) -> Result<Arc<ServerConfig>, Error> {
        let config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()?;
        let config = match purpose {
            // A machine that joins has no certificate yet. Its token comes afterwards.
            Purpose::Join => config.with_no_client_auth(),
            Purpose::Log | Purpose::Api | Purpose::Keys => {
                let provider = Arc::clone(&self.provider);
                let roots = Arc::new(self.roots()?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
                config.with_client_cert_verifier(
                    verifier
                        .map_err(|error| Error::Tls(rustls::Error::General(error.to_string())))?,
                )
            }
        };
        let mut config =
            config.with_single_cert(self.certificates(now)?, self.own_private_key())?;
        config.alpn_protocols = purpose.alpn();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Returns the TLS configuration for a connection to another manager.
    pub(super) fn client(
        &self,
        purpose: Purpose,
        now: Timestamp,
    ) -> Result<Arc<ClientConfig>, Error> {
        let config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.roots()?)
            .with_client_auth_cert(self.certificates(now)?, self.own_private_key())?;
        let mut config = finish(config, purpose);
        config.alpn_protocols.push(self.protocol());
        Ok(Arc::new(config))
    }

    fn roots(&self) -> Result<RootCertStore, rustls::Error> {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer_certificate.clone())?;
        Ok(roots)
    }

    fn own_private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.own_key.serialize_der().into())
    }

    /// Issues this manager's certificate chain. It includes the CA for joining managers, which know only its
    /// fingerprint.
    fn certificates(&self, now: Timestamp) -> Result<Vec<CertificateDer<'static>>, rcgen::Error> {
        let names = vec![SHARED_NAME.to_owned(), name_of(self.member)];
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = named(&self.member.to_string());
        let now = date_time_ymd(1970, 1, 1)
            + Duration::from_secs(u64::try_from(now.as_second()).unwrap_or_default());
        params.not_before = now - VALIDITY;
        params.not_after = now + VALIDITY;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let signed = params.signed_by(&self.own_key, &self.issuer)?;
        Ok(vec![signed.into(), self.issuer_certificate.clone()])
    }
}

/// A failure to build the TLS configuration for a peer connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("this manager's certificate cannot be signed: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("the managers' certificates cannot be used: {0}")]
    Tls(#[from] rustls::Error),
}

/// Returns the TLS configuration for a joining manager, which has no certificate yet.
pub(super) fn join_client_config(
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<ClientConfig, rustls::Error> {
    let provider = flotilla_transport::crypto_provider();
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    Ok(finish(config, Purpose::Join))
}

fn finish(mut config: ClientConfig, purpose: Purpose) -> ClientConfig {
    config.alpn_protocols = purpose.alpn();
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    config
}

/// Returns the server name of one manager, or the name shared by all.
pub(super) fn server_name(member: Option<ManagerId>) -> ServerName<'static> {
    let name = member.map_or_else(|| SHARED_NAME.to_owned(), name_of);
    ServerName::try_from(name).expect("an id is a part of a name")
}

fn name_of(member: ManagerId) -> String {
    format!("{member}.{SHARED_NAME}")
}

/// Returns the fingerprint of the issuer with this public key.
pub(super) fn fingerprint(public_key: &[u8]) -> [u8; token::PART_BYTES] {
    let mut fingerprint = [0; token::PART_BYTES];
    let hash = digest::digest(&digest::SHA256, public_key);
    fingerprint.copy_from_slice(&hash.as_ref()[..token::PART_BYTES]);
    fingerprint
}

/// Returns the fingerprint of the issuer that a cluster with this `seal-key` has.
pub(super) fn issuer_of(cluster: ClusterId, key: &[u8; KEY_BYTES]) -> [u8; token::PART_BYTES] {
    fingerprint(issuer_key(cluster, key).der_bytes())
}

fn issuer_key(cluster: ClusterId, key: &[u8; KEY_BYTES]) -> KeyPair {
    let mut pkcs8 = ED25519_KEY.to_vec();
    pkcs8.extend_from_slice(&derive(cluster, key, b"issuer of managers"));
    let pkcs8 = PrivatePkcs8KeyDer::from(pkcs8);
    KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &PKCS_ED25519).expect("any seed is a key")
}

/// Derives a key for one purpose (RFC 5869).
fn derive(cluster: ClusterId, key: &[u8; KEY_BYTES], purpose: &[u8]) -> [u8; 32] {
    let mut derived = [0; 32];
    let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, cluster.as_bytes());
    let info = [b"flotilla/1 ".as_slice(), purpose];
    salt.extract(key)
        .expand(&info, hkdf::HKDF_SHA256)
        .and_then(|okm| okm.fill(&mut derived))
        .expect("the length is that of the hash");
    derived
}

fn issuer_params(cluster: ClusterId) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(&format!("Managers of Flotilla cluster {cluster}"));
    params.serial_number = Some(vec![1].into());
    params.not_before = date_time_ymd(1970, 1, 1);
    // RFC 5280 uses this year for certificates that never expire.
    params.not_after = date_time_ymd(9999, 12, 31);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn named(name: &str) -> DistinguishedName {
    let mut full = DistinguishedName::new();
    full.push(DnType::CommonName, name);
    full
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trust(cluster: u8, key: u8, member: u8) -> Trust {
        Trust::new(
            ClusterId::from_bytes([cluster; 16]),
            [key; KEY_BYTES],
            ManagerId::from_bytes([member; 16]),
        )
    }

    #[test]
    fn managers_of_a_cluster_have_the_same_issuer_and_no_others_do() {
        let one = trust(1, 1, 1);
        assert_eq!(one.issuer_certificate, trust(1, 1, 2).issuer_certificate);
        assert_eq!(one.token(0), trust(1, 1, 2).token(0));
        for other in [trust(2, 1, 1), trust(1, 2, 1)] {
            assert_ne!(one.token(0).issuer, other.token(0).issuer);
            assert_ne!(one.token(0).secret, other.token(0).secret);
        }
        let issuer = issuer_of(one.cluster, &[1; KEY_BYTES]);
        assert_eq!(issuer, one.token(0).issuer);
    }

    #[test]
    fn rotation_invalidates_a_token() {
        let trust = trust(1, 1, 1);
        let secret = trust.token(4).secret;
        assert!(trust.admits(&secret, 4));
        assert!(!trust.admits(&secret, 5));
        assert!(!trust.admits(&[0; token::PART_BYTES], 4));
    }
}
