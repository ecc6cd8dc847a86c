//! The cluster's keys. A rotation adds a *generation*: its key is first pending on all managers, and then current.
//!
//! **Invariant**: a key that may have encrypted something is never dropped, and no key is ever shown.

use serde::{Deserialize, Serialize};

use crate::Digest;
use crate::encryption::KEY_BYTES;
use crate::files::Hasher;

/// A secret key.
pub type Key = [u8; KEY_BYTES];

/// The content of `seal-key`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(deny_unknown_fields)]
#[debug("Keyring({})", self.generation())]
pub struct Keyring {
    /// The keys of earlier generations, from 0. They only decrypt.
    retired: Vec<Key>,
    current: Key,
    /// The keys that leaders have proposed for the next generation. The log decides which one becomes current.
    pending: Vec<Key>,
}

impl From<Key> for Keyring {
    fn from(current: Key) -> Self {
        Self {
            retired: Vec::new(),
            current,
            pending: Vec::new(),
        }
    }
}

impl Keyring {
    /// Returns the name of a key in the log, which reveals nothing about it.
    pub fn id_of(key: &Key) -> Digest {
        Hasher::of([b"flotilla key ID ", key.as_slice()].concat())
    }

    /// Reads the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let only = Key::try_from(bytes).ok().map(Self::from);
        only.or_else(|| serde_json::from_slice(bytes).ok())
    }

    /// Encodes the keys. A single one is stored as it is, which every version can read.
    pub fn encode(&self) -> Vec<u8> {
        match self.is_single() {
            true => self.current.to_vec(),
            false => serde_json::to_vec(self).expect("keys are plain data"),
        }
    }

    /// Returns true if no rotation has begun.
    pub fn is_single(&self) -> bool {
        self.retired.is_empty() && self.pending.is_empty()
    }

    /// Returns the number of completed rotations.
    pub fn generation(&self) -> usize {
        self.retired.len()
    }

    /// Returns the key that encrypts new data.
    pub fn current(&self) -> &Key {
        &self.current
    }

    /// Returns the current or retired key of a generation.
    pub fn of_generation(&self, generation: usize) -> Option<&Key> {
        self.retired.iter().chain([&self.current]).nth(generation)
    }

    /// Returns the keys that authenticate a manager: the current one, then the pending ones, newest first.
    pub fn trusted(&self) -> impl Iterator<Item = &Key> {
        [&self.current].into_iter().chain(self.pending.iter().rev())
    }

    /// Returns all keys, the trusted ones first.
    pub fn all(&self) -> impl Iterator<Item = &Key> {
        self.trusted().chain(self.retired.iter().rev())
    }

    /// Adds a pending key. Returns false unless it is for the next generation.
    pub fn propose(&mut self, generation: usize, key: Key) -> bool {
        let is_next = generation == self.generation() + 1;
        if is_next && !self.pending.contains(&key) {
            self.pending.push(key);
        }
        is_next
    }

    /// Returns the keys as they were in a generation, without pending ones.
    pub fn until(&self, generation: usize) -> Option<Self> {
        Some(Self {
            current: *self.of_generation(generation)?,
            retired: self.retired.iter().take(generation).copied().collect(),
            pending: Vec::new(),
        })
    }

    /// Returns the keys of earlier generations.
    pub fn retired(&self) -> &[Key] {
        &self.retired
    }

    /// Follows the log, which has the IDs of the keys from generation 1 on. Does nothing if it is ahead of the log.
    pub fn follow(&mut self, mut decided: impl Iterator<Item = Digest>) {
        let next = decided.nth(self.generation());
        if let Some(&key) = self.pending.iter().find(|it| Some(Self::id_of(it)) == next) {
            self.retired.push(std::mem::replace(&mut self.current, key));
            self.pending.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u8) -> Key {
        [number; KEY_BYTES]
    }

    fn follow(keys: &mut Keyring, decided: &[u8]) {
        keys.follow(decided.iter().map(|it| Keyring::id_of(&key(*it))));
    }

    fn numbers<'a>(keys: impl Iterator<Item = &'a Key>) -> Vec<u8> {
        keys.map(|key| key[0]).collect()
    }

    #[test]
    fn the_log_chooses_among_pending_keys() {
        let mut keys = Keyring::from(key(0));
        for number in [10, 11, 11] {
            assert!(keys.propose(1, key(number)));
        }
        assert!(!keys.propose(2, key(20)));
        assert_eq!(numbers(keys.trusted()), [0, 11, 10]);
        follow(&mut keys, &[10]);
        let first = keys.clone();
        assert_eq!(numbers(keys.trusted()), [10]);
        keys.propose(2, key(20));
        follow(&mut keys, &[10, 20]);
        assert_eq!(numbers(keys.trusted()), [20]);
        assert_eq!(numbers(keys.all()), [20, 10, 0]);
        assert_eq!(keys.of_generation(1), Some(&key(10)));
        assert_eq!((keys.until(1), keys.until(3)), (Some(first), None));
    }

    #[test]
    fn a_replayed_log_and_late_proposals_change_nothing() {
        let mut keys = Keyring::from(key(0));
        keys.propose(1, key(10));
        follow(&mut keys, &[10]);
        let before = keys.clone();
        follow(&mut keys, &[]);
        follow(&mut keys, &[10, 99]);
        keys.propose(1, key(11));
        assert_eq!(keys, before);
    }

    #[test]
    fn stored_keys_stay_readable() {
        let mut keys = Keyring::from(key(1));
        assert_eq!(keys.encode(), key(1));
        assert_eq!(Keyring::decode(&key(1)), Some(keys.clone()));
        keys.propose(1, key(2));
        follow(&mut keys, &[2]);
        keys.propose(2, key(3));
        let [one, two, three] = [1, 2, 3].map(key);
        let stored = format!(r#"{{"retired":[{one:?}],"current":{two:?},"pending":[{three:?}]}}"#);
        assert_eq!(keys.encode(), stored.replace(' ', "").as_bytes());
        assert_eq!(Keyring::decode(stored.as_bytes()), Some(keys));
        assert_eq!(Keyring::decode(&stored.as_bytes()[..40]), None);
    }
}
