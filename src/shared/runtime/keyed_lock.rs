//! Asynchronous locks by key.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The permits of one lock. A shared holder takes one, and an exclusive holder takes all.
const PERMITS: u32 = 1 << 28;

/// Each key's lock, with the number of its holders and waiters.
type Entries<K> = Arc<Mutex<BTreeMap<K, (Arc<Semaphore>, usize)>>>;

/// One read-write lock per key, granted in FIFO order. A key takes memory only while it has a holder or a waiter.
#[derive(Debug)]
pub struct KeyedLock<K>(Entries<K>);

/// Holds the lock of a key until it is dropped.
#[derive(Debug)]
pub struct KeyGuard<K: Ord> {
    entries: Entries<K>,
    key: K,
    permit: Option<OwnedSemaphorePermit>,
}

impl<K> Default for KeyedLock<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Clone> KeyedLock<K> {
    /// Locks a key exclusively.
    pub async fn lock(&self, key: K) -> KeyGuard<K> {
        self.acquire(key, PERMITS).await
    }

    /// Locks a key against exclusive holders only.
    pub async fn lock_shared(&self, key: K) -> KeyGuard<K> {
        self.acquire(key, 1).await
    }

    /// Returns true if the key has no exclusive holder or waiter.
    pub fn can_share(&self, key: &K) -> bool {
        let entries = self.0.lock();
        entries
            .get(key)
            .is_none_or(|(lock, _)| lock.available_permits() > 0)
    }

    async fn acquire(&self, key: K, permits: u32) -> KeyGuard<K> {
        let lock = {
            let mut entries = self.0.lock();
            let unlocked = || (Arc::new(Semaphore::new(PERMITS as usize)), 0);
            let (lock, users) = entries.entry(key.clone()).or_insert_with(unlocked);
            *users += 1;
            Arc::clone(lock)
        };
        // The guard exists before the wait, so that cancellation frees the entry too.
        let mut guard = KeyGuard {
            entries: Arc::clone(&self.0),
            key,
            permit: None,
        };
        // The semaphore is never closed, so this cannot fail.
        guard.permit = lock.acquire_many_owned(permits).await.ok();
        guard
    }
}

impl<K: Ord> Drop for KeyGuard<K> {
    fn drop(&mut self) {
        drop(self.permit.take());
        let mut entries = self.entries.lock();
        match entries.get_mut(&self.key) {
            Some((_, users)) if *users > 1 => *users -= 1,
            _ => drop(entries.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_lock_excludes_only_its_own_key() {
        let locks = KeyedLock::default();
        let _held = locks.lock(1).await;
        assert!(locks.lock(1).now_or_never().is_none());
        assert!(locks.lock_shared(1).now_or_never().is_none());
        assert!(locks.lock(2).now_or_never().is_some());
    }

    #[tokio::test]
    async fn waiters_are_served_in_order() {
        let locks = KeyedLock::default();
        let shared = (locks.lock_shared(1).await, locks.lock_shared(1).await);
        assert!(locks.can_share(&1));
        let mut first = locks.lock(1).boxed();
        let mut second = locks.lock_shared(1).boxed();
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        assert!(!locks.can_share(&1));
        drop(shared);
        assert!((&mut second).now_or_never().is_none());
        assert!(first.now_or_never().is_some());
        assert!(second.now_or_never().is_some());
        assert!(locks.0.lock().is_empty());
    }

    #[tokio::test]
    async fn a_cancelled_waiter_frees_the_entry() {
        let locks = KeyedLock::default();
        let held = locks.lock(1).await;
        let mut waiter = locks.lock(1).boxed();
        assert!((&mut waiter).now_or_never().is_none());
        drop(held);
        drop(waiter);
        assert!(locks.0.lock().is_empty());
    }
}
