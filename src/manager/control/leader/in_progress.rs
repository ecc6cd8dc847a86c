//! Marks objects that are in use by an operation, so that others can wait for its end.
//!
//! **Invariant**: a mark counts until it is dropped, however its holder ends.

use std::hash::Hash;
use std::sync::Arc;

use dashmap::DashMap;
use flotilla_runtime::wait::{KeyedSignal, wait_until};

/// The marked keys, such as requests or nodes, each with its number of marks.
#[derive(Debug, Clone)]
pub struct InProgress<K: Hash + Ord + Clone>(Arc<Shared<K>>);

#[derive(Debug)]
struct Shared<K: Hash + Eq> {
    counts: DashMap<K, usize>,
    ended: KeyedSignal<K>,
}

impl<K: Hash + Ord + Clone> Default for InProgress<K> {
    fn default() -> Self {
        Self(Arc::new(Shared {
            counts: DashMap::new(),
            ended: KeyedSignal::default(),
        }))
    }
}

/// A mark on one key. It ends when dropped.
#[derive(Debug)]
pub struct Mark<K: Hash + Ord + Clone> {
    all: InProgress<K>,
    key: K,
}

impl<K: Hash + Ord + Clone> InProgress<K> {
    /// Marks a key.
    pub fn mark(&self, key: K) -> Mark<K> {
        *self.0.counts.entry(key.clone()).or_default() += 1;
        Mark {
            all: self.clone(),
            key,
        }
    }

    /// Returns true if the key has a mark.
    pub fn contains(&self, key: &K) -> bool {
        self.0.counts.contains_key(key)
    }

    /// Waits until the key has no mark.
    pub(crate) async fn until_unmarked(&self, key: &K) {
        wait_until(
            || self.0.ended.next(vec![key.clone()]),
            || !self.contains(key),
        )
        .await;
    }
}

impl<K: Hash + Ord + Clone> Drop for Mark<K> {
    fn drop(&mut self) {
        self.all.0.counts.remove_if_mut(&self.key, |_, count| {
            *count -= 1;
            *count == 0
        });
        self.all.0.ended.notify(&self.key);
    }
}
