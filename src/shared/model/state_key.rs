//! The key that locks the cluster's keys in the backups that go to the repository.
//!
//! Nodes that back up volumes can read the whole repository. They have its master key, but not its password, so this key is
//! derived from the password. That is also all that is left after a total loss.

use std::num::NonZeroU32;

use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use serde::{Deserialize, Serialize};

use crate::encryption::{KEY_BYTES, Seal};
use crate::keyring::Keyring;

/// OWASP's recommendation for this hash. Stored backups depend on it.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
const SALT_BYTES: usize = 16;
const CONTEXT: &[u8] = b"keys in a backup";

/// A key from a password.
#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[debug("StateKey")]
pub struct StateKey {
    salt: [u8; SALT_BYTES],
    key: [u8; KEY_BYTES],
}

impl StateKey {
    /// Derives the key, which is slow on purpose. `salt` must be random.
    pub fn derive(password: &str, salt: [u8; SALT_BYTES]) -> Self {
        let mut key = [0; KEY_BYTES];
        let password = password.as_bytes();
        pbkdf2::derive(PBKDF2_HMAC_SHA256, ITERATIONS, &salt, password, &mut key);
        Self { salt, key }
    }

    /// Encrypts the cluster's keys. The result begins with the salt.
    pub fn lock(&self, keyring: &Keyring) -> Vec<u8> {
        let seal = Seal::new(&self.key);
        let plain = keyring.encode();
        // A keyed hash repeats only for the same keys, which reveals nothing more.
        let secret = seal.derive(&plain);
        let nonce = std::array::from_fn(|at| secret[at]);
        seal.seal_in_place(&self.salt, CONTEXT, nonce, plain)
    }

    /// Decrypts the result of [`Self::lock`]. Returns `None` if the password is wrong or the data is damaged.
    pub fn unlock(password: &str, locked: &[u8]) -> Option<Keyring> {
        let (salt, sealed) = locked.split_first_chunk()?;
        let seal = Seal::new(&Self::derive(password, *salt).key);
        Keyring::decode(&seal.open(CONTEXT, sealed).ok()?)
    }
}
