//! TLS 1.3 with raw Ed25519 public keys (RFC 7250). There are no certificates that could expire while no manager runs.
//!
//! **Invariant**: after a handshake, the other side has proven that it owns [`peer_key`]. Any key is accepted, so the
//! caller must check it.

use std::io;
use std::sync::Arc;

use flotilla_protocol::agent::PublicKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::sign;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};

/// The DER that precedes an Ed25519 seed in PKCS #8, and a public key in SubjectPublicKeyInfo (RFC 8410).
const PRIVATE_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const PUBLIC_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// A key pair, ready for both sides of a handshake.
#[derive(Debug)]
pub struct Identity {
    /// The public key.
    pub key: PublicKey,
    /// The configuration for outgoing connections.
    pub client: Arc<ClientConfig>,
    /// The configuration for incoming connections.
    pub server: Arc<ServerConfig>,
}

impl Identity {
    /// Derives the key pair from a private key.
    pub fn new(seed: &[u8; 32]) -> io::Result<Self> {
        let private = sign::any_eddsa_type(&[PRIVATE_PREFIX, seed].concat().into());
        let private = private.map_err(io::Error::other)?;
        let public = private
            .public_key()
            .ok_or(io::ErrorKind::Unsupported)?
            .to_vec();
        let key = public_key(&public)?;
        let pair = Arc::new(CertifiedKey::new(vec![public.into()], private));
        let provider = crypto_provider();
        let verifier = Arc::new(Possession(provider.signature_verification_algorithms));
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                Arc::clone(&pair),
            )));
        client.resumption = Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(pair)));
        server.send_tls13_tickets = 0;
        Ok(Self {
            key,
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }
}

/// Returns the other side's key.
pub fn peer_key(connection: &CommonState) -> io::Result<PublicKey> {
    let presented = connection.peer_certificates().and_then(<[_]>::first);
    public_key(presented.ok_or(io::ErrorKind::PermissionDenied)?)
}

fn public_key(der: &[u8]) -> io::Result<PublicKey> {
    let key = der
        .strip_prefix(PUBLIC_PREFIX)
        .and_then(|it| it.try_into().ok());
    Ok(PublicKey(key.ok_or(io::ErrorKind::InvalidData)?))
}

/// Verifies only that the other side owns the key that it presents.
#[derive(Debug)]
struct Possession(WebPkiSupportedAlgorithms);

/// The methods that the verifiers of clients and servers have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, &self.0)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Possession {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Possession {
    verify_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }
}

/// Returns the cryptography of the TLS connections of node programs.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange, but aws-lc-rs is much larger and harder to cross-compile"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
