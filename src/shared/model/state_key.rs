//! The key that locks the cluster's keys in the backups that go to the repository.
//!
//! Nodes that back up volumes can read the whole repository, and so can a removed manager. They have its master key, but not
//! its password, which is also all that is left after a total loss. So the password gives an X25519 key pair, of which the
//! cluster keeps only the public half.

use std::num::NonZeroU32;

use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use serde::{Deserialize, Serialize};
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

use crate::encryption::{KEY_BYTES, Seal};
use crate::keyring::Keyring;

/// OWASP's recommendation for this hash. Stored backups depend on it.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
const SALT_BYTES: usize = 16;
const CONTEXT: &[u8] = b"keys in a backup";

/// The public key from a password.
#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[debug("StateKey")]
pub struct StateKey {
    salt: [u8; SALT_BYTES],
    public: [u8; KEY_BYTES],
}

impl StateKey {
    /// Derives the key, which is slow on purpose. `salt` must be random.
    pub fn derive(password: &str, salt: [u8; SALT_BYTES]) -> Self {
        let public = x25519(secret(password, &salt), X25519_BASEPOINT_BYTES);
        Self { salt, public }
    }

    /// Encrypts the cluster's keys. The result begins with the salt and the sender's public key.
    pub fn lock(&self, keyring: &Keyring) -> Vec<u8> {
        let plain = keyring.encode();
        // It is as unpredictable as the newest of the keys, and is used for no other text. So the nonce can be constant.
        let own = Seal::new(&self.public).derive(&plain);
        let sender = x25519(own, X25519_BASEPOINT_BYTES);
        let head = [&self.salt[..], &sender].concat();
        let seal = shared_seal(x25519(own, self.public), &sender);
        seal.seal_in_place(&head, CONTEXT, Default::default(), plain)
    }

    /// Decrypts the result of [`Self::lock`]. Returns `None` if the password is wrong or the data is damaged.
    pub fn unlock(password: &str, locked: &[u8]) -> Option<Keyring> {
        let (salt, rest) = locked.split_first_chunk()?;
        let (sender, sealed) = rest.split_first_chunk()?;
        let seal = shared_seal(x25519(secret(password, salt), *sender), sender);
        Keyring::decode(&seal.open(CONTEXT, sealed).ok()?)
    }
}

fn secret(password: &str, salt: &[u8; SALT_BYTES]) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    pbkdf2::derive(
        PBKDF2_HMAC_SHA256,
        ITERATIONS,
        salt,
        password.as_bytes(),
        &mut key,
    );
    key
}

fn shared_seal(shared: [u8; KEY_BYTES], sender: &[u8; KEY_BYTES]) -> Seal {
    Seal::new(&Seal::new(&shared).derive(sender))
}
