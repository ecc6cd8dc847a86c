//! A node's private keys, and their rotation.

use flotilla_protocol::agent::{Keys, PublicKey};
use flotilla_protocol::tunnel::Configuration;
use gotatun::x25519::{self, StaticSecret};
use serde::{Deserialize, Serialize};

/// The private keys, as they are saved and passed to a successor.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Keyring {
    pub(crate) current: KeyPair,
    pub(crate) next: Option<KeyPair>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "[u8; 32]", into = "[u8; 32]")]
pub(crate) struct KeyPair {
    pub(crate) secret: StaticSecret,
    pub(crate) public: PublicKey,
}

impl Keyring {
    pub(crate) fn new(random: [u8; 32]) -> Self {
        Self {
            current: random.into(),
            next: None,
        }
    }

    pub(crate) fn public(&self) -> Keys {
        Keys {
            current: self.current.public,
            next: self.next.as_ref().map(|next| next.public),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &KeyPair> {
        std::iter::once(&self.current).chain(&self.next)
    }

    /// Returns the new keys if the configuration requests a step of a rotation.
    pub(crate) fn rotated(&self, configuration: &Configuration, random: [u8; 32]) -> Option<Self> {
        match &self.next {
            Some(next) if configuration.accepted_key == Some(next.public) => Some(Self {
                current: next.clone(),
                next: None,
            }),
            None if configuration.expired_key == Some(self.current.public) => Some(Self {
                current: self.current.clone(),
                next: Some(random.into()),
            }),
            _ => None,
        }
    }
}

impl From<[u8; 32]> for KeyPair {
    fn from(bytes: [u8; 32]) -> Self {
        let secret = StaticSecret::from(bytes);
        let public = PublicKey(x25519::PublicKey::from(&secret).to_bytes());
        Self { secret, public }
    }
}

impl From<KeyPair> for [u8; 32] {
    fn from(pair: KeyPair) -> Self {
        pair.secret.to_bytes()
    }
}

pub(crate) fn includes(keys: Keys, key: PublicKey) -> bool {
    keys.current == key || keys.next == Some(key)
}
