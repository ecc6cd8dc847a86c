//! Marks objects that are in use by an operation, so that others can wait for its end.
//!
//! **Invariant**: a mark counts until it is dropped, however its holder ends.

use std::hash::Hash;
use std::sync::Arc;

use dashmap::DashMap;

/// The marked keys, such as requests or nodes, each with its number of marks.
#[derive(Debug, Clone)]
pub struct InProgress<K: Hash + Eq>(Arc<DashMap<K, usize>>);

impl<K: Hash + Eq> Default for InProgress<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

/// A mark on one key. It ends when dropped.
#[derive(Debug)]
pub struct Mark<K: Hash + Eq> {
    all: InProgress<K>,
    key: K,
}

impl<K: Hash + Eq + Clone> InProgress<K> {
    /// Marks a key.
    pub fn mark(&self, key: K) -> Mark<K> {
        *self.0.entry(key.clone()).or_default() += 1;
        Mark {
            all: self.clone(),
            key,
        }
    }

    /// Returns true if the key has a mark.
    pub fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }
}

impl<K: Hash + Eq> Drop for Mark<K> {
    fn drop(&mut self) {
        self.all.0.remove_if_mut(&self.key, |_, count| {
            *count -= 1;
            *count == 0
        });
    }
}
