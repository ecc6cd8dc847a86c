//! Encrypts data that must not be on a disk in plain text: the bodies of create requests, whose environment variables
//! often contain secrets.
//!
//! The cipher is ChaCha20-Poly1305 (RFC 8439), with the keys in the data directory. Each ciphertext is bound to a
//! context, so that ciphertexts cannot be swapped.
//!
//! **Invariant**: callers provide the nonces, and no key is ever shown.

use std::sync::{Arc, PoisonError, RwLock};

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};

use crate::keyring::Keyring;

/// The layout of a sealed value: this byte, the nonce, the ciphertext with its tag.
const FORMAT: u8 = 1;

/// Length of a key in bytes.
pub const KEY_BYTES: usize = 32;

/// Length of a nonce in bytes.
pub const NONCE_BYTES: usize = NONCE_LEN;

/// The ciphertext is corrupt, or belongs to another key or context.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it was sealed with another key, or is damaged")]
pub struct DecryptionError;

/// Encrypts with the current key of a [`Keyring`], and decrypts with any of its keys.
#[derive(derive_more::Debug)]
#[debug("Seal")]
pub struct Seal(RwLock<Arc<Keys>>);

struct Keys {
    keyring: Keyring,
    current: Cipher,
    others: Vec<Cipher>,
}

struct Cipher(LessSafeKey, Prk);

impl From<Keyring> for Seal {
    fn from(keyring: Keyring) -> Self {
        Self(RwLock::new(Keys::new(keyring)))
    }
}

impl Seal {
    /// Creates a sealer with this key.
    pub fn new(key: &[u8; KEY_BYTES]) -> Self {
        Keyring::from(*key).into()
    }

    /// Returns the keys.
    pub fn keyring(&self) -> Keyring {
        self.keys().keyring.clone()
    }

    /// Replaces the keys, which must be on the disk already.
    pub fn set_keyring(&self, keyring: Keyring) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Keys::new(keyring);
    }

    /// Returns the generation of the current key.
    pub fn generation(&self) -> usize {
        self.keys().keyring.generation()
    }

    /// Returns a sealer with only the current or retired key of a generation.
    pub fn of_generation(&self, generation: usize) -> Option<Self> {
        self.keys().keyring.of_generation(generation).map(Self::new)
    }

    /// Derives an independent secret for a purpose from the current key. It is the same on all managers.
    pub fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        self.keys().current.derive(purpose)
    }

    /// Encrypts `plain` for `context`. `nonce` must be random, because no two values may share one under the same
    /// key.
    pub fn seal(&self, context: &[u8], nonce: [u8; NONCE_BYTES], plain: &[u8]) -> Vec<u8> {
        self.seal_in_place(&[], context, nonce, plain.to_vec())
    }

    /// Like [`Self::seal`], for values that are too large to copy. The result begins with `prefix`.
    pub fn seal_in_place(
        &self,
        prefix: &[u8],
        context: &[u8],
        nonce: [u8; NONCE_BYTES],
        mut text: Vec<u8>,
    ) -> Vec<u8> {
        let header = [prefix, &[FORMAT], &nonce].concat();
        text.reserve_exact(header.len() + CHACHA20_POLY1305.tag_len());
        self.keys().current.seal(context, nonce, &mut text);
        text.splice(..0, header);
        text
    }

    /// Decrypts a stored value that was sealed for `context`.
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, DecryptionError> {
        let keys = self.keys();
        let mut all = [&keys.current].into_iter().chain(&keys.others);
        all.find_map(|it| it.open(context, sealed).ok())
            .ok_or(DecryptionError)
    }

    /// Decrypts a value from a client, which could have forged it with a retired key.
    pub fn open_current(&self, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, DecryptionError> {
        self.keys().current.open(context, sealed)
    }

    fn keys(&self) -> Arc<Keys> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Keys {
    fn new(keyring: Keyring) -> Arc<Self> {
        Arc::new(Self {
            current: Cipher::new(keyring.current()),
            others: keyring.all().skip(1).map(Cipher::new).collect(),
            keyring,
        })
    }
}

impl Cipher {
    fn new(key: &[u8; KEY_BYTES]) -> Self {
        let root = Salt::new(HKDF_SHA256, b"flotilla derived keys").extract(key);
        let key = UnboundKey::new(&CHACHA20_POLY1305, key).expect("a key of the right length");
        Self(LessSafeKey::new(key), root)
    }

    fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        let mut secret = [0; 32];
        let filled = self
            .1
            .expand(&[purpose], HKDF_SHA256)
            .and_then(|it| it.fill(&mut secret));
        filled.expect("the secret has the length of the hash");
        secret
    }

    fn seal(&self, context: &[u8], nonce: [u8; NONCE_BYTES], text: &mut Vec<u8>) {
        let nonce = Nonce::assume_unique_for_key(nonce);
        self.0
            .seal_in_place_append_tag(nonce, Aad::from(context), text)
            .expect("far less than the 256 GiB that one sealing takes");
    }

    fn open(&self, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, DecryptionError> {
        let (format, rest) = sealed.split_first().ok_or(DecryptionError)?;
        let (nonce, text) = rest.split_first_chunk().ok_or(DecryptionError)?;
        if *format != FORMAT {
            return Err(DecryptionError);
        }
        let mut text = text.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let plain = self.0.open_in_place(nonce, Aad::from(context), &mut text);
        let length = plain.map_err(|_| DecryptionError)?.len();
        text.truncate(length);
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_needs_the_same_key_and_context() {
        let seal = Seal::new(&[7; KEY_BYTES]);
        let sealed = seal.seal(b"web", [1; NONCE_BYTES], b"PASSWORD=x");
        assert!(!sealed.windows(8).any(|part| part == b"PASSWORD"));
        assert_eq!(
            seal.open(b"web", &sealed).as_deref(),
            Ok(&b"PASSWORD=x"[..])
        );
        assert_eq!(seal.open(b"db", &sealed), Err(DecryptionError));
        let other = Seal::new(&[8; KEY_BYTES]);
        assert_eq!(other.open(b"web", &sealed), Err(DecryptionError));
    }

    #[test]
    fn corrupt_ciphertext_is_rejected() {
        let seal = Seal::new(&[7; KEY_BYTES]);
        let sealed = seal.seal(b"web", [1; NONCE_BYTES], b"PASSWORD=x");
        for at in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[at] ^= 1;
            assert_eq!(
                seal.open(b"web", &damaged),
                Err(DecryptionError),
                "byte {at}"
            );
            assert_eq!(seal.open(b"web", &sealed[..at]), Err(DecryptionError));
        }
    }

    #[test]
    fn a_rotation_keeps_old_data_readable_and_hides_new_data() {
        let old = [7; KEY_BYTES];
        let new = [8; KEY_BYTES];
        let seal = Seal::new(&old);
        let sealed = |seal: &Seal| seal.seal(b"", [1; NONCE_BYTES], b"text");
        let before = sealed(&seal);
        let secret = seal.derive(b"");
        let mut keyring = seal.keyring();
        keyring.propose(1, new);
        seal.set_keyring(keyring.clone());
        assert_eq!(sealed(&seal), before);
        assert!(seal.open(b"", &sealed(&Seal::new(&new))).is_ok());
        keyring.follow([Keyring::id_of(&new)].into_iter());
        seal.set_keyring(keyring);
        assert!(seal.open(b"", &before).is_ok());
        assert!(seal.open_current(b"", &before).is_err());
        assert!(Seal::new(&old).open(b"", &sealed(&seal)).is_err());
        assert_ne!(seal.derive(b""), secret);
    }
}
