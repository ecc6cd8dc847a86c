//! Encrypts log entries and snapshots, which have the environments of services.
//!
//! **Invariant**: nothing is encrypted before all managers can read it, and what is not encrypted stays readable.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_model::encryption::{DecryptionError, Seal};
use flotilla_model::files::Hasher;

use crate::{ACCESS, Cluster, Envelope};

/// The start of encrypted data. An older version quotes this text when it refuses the data.
const PREFIX: &[u8] = br#"{"format":"encrypted by a newer version"}"#;
pub(super) const ENTRY: &[u8] = b"log entry";
pub(super) const SNAPSHOT: &[u8] = b"snapshot";

/// The cluster key. It is not a part of the state, so all keys compare as equal.
#[derive(Debug, Clone, Default)]
pub(super) struct Key(Option<Arc<Seal>>);

impl PartialEq for Key {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Cluster {
    /// Returns an empty cluster whose entries and snapshots are encrypted with this key.
    pub fn with_key(key: Arc<Seal>) -> Self {
        Self {
            key: Key(Some(key)),
            ..Self::new()
        }
    }

    /// Encodes a command for this cluster's log.
    pub fn encode(&self, envelope: &Envelope) -> Bytes {
        self.encrypt(ENTRY, envelope.encode())
    }

    pub(super) fn encrypt(&self, context: &[u8], plain: Bytes) -> Bytes {
        let Some(seal) = self
            .key
            .0
            .as_ref()
            .filter(|_| self.feature_level() >= ACCESS)
        else {
            return plain;
        };
        // This crate draws no random numbers. A keyed hash repeats only for the same text, which reveals nothing more.
        let secret = seal.derive(&[b"nonce of ", context, Hasher::of(&plain).as_bytes()].concat());
        let nonce = std::array::from_fn(|at| secret[at]);
        seal.seal_in_place(PREFIX, context, nonce, plain.into())
            .into()
    }

    pub(super) fn decrypt<'a>(
        &self,
        context: &[u8],
        stored: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, DecryptionError> {
        match stored.strip_prefix(PREFIX) {
            Some(sealed) => self
                .key
                .0
                .as_ref()
                .ok_or(DecryptionError)?
                .open(context, sealed)
                .map(Cow::Owned),
            None => Ok(Cow::Borrowed(stored)),
        }
    }
}
