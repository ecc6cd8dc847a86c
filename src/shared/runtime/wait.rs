//! Waiting for a condition.
//!
//! A wait checks its condition again after each *change signal*: a future that resolves once the condition's inputs may
//! have changed. Callers add the deadline with `tokio::time::timeout`.
//!
//! **Invariant**: no wakeup is lost, provided that a signal covers all changes since its creation, not only those since
//! its first poll. That holds for [`next`], [`either`], [`KeyedSignal::next`] and tokio's `Notify::notified`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raft_store::watch;
use tokio::sync::Notify;

/// Waits until `condition` holds. `signal` is not called if it holds already.
pub async fn wait_until<F: Future>(
    mut signal: impl FnMut() -> F,
    mut condition: impl FnMut() -> bool,
) {
    if condition() {
        return;
    }
    loop {
        let changed = signal();
        if condition() {
            return;
        }
        changed.await;
    }
}

/// Checks `condition` after each `interval`. Prefer [`wait_until`].
pub fn poll_until(interval: Duration, condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    wait_until(move || tokio::time::sleep(interval), condition)
}

/// Signals the next value of a channel. Never resolves once the channel is closed, since nothing changes any more.
pub async fn next<T>(mut receiver: watch::Receiver<T>) {
    if receiver.changed().await.is_err() {
        std::future::pending().await
    }
}

/// Resolves once one of two futures does. The first has priority.
pub async fn either(first: impl Future, second: impl Future) {
    tokio::select! {
        biased;
        _ = first => {}
        _ = second => {}
    }
}

/// Change signals by key. A change wakes only the waiters of its key, in FIFO order, and takes no lock if nobody waits.
#[derive(Debug)]
pub struct KeyedSignal<K> {
    has_waiters: AtomicBool,
    waiters: Mutex<Waiters<K>>,
}

#[derive(Debug)]
struct Waiters<K> {
    /// The waiters, by key and serial number.
    by_key: BTreeMap<(K, u64), Arc<Notify>>,
    last_serial: u64,
}

impl<K> Default for KeyedSignal<K> {
    fn default() -> Self {
        Self {
            has_waiters: AtomicBool::new(false),
            waiters: Mutex::new(Waiters {
                by_key: BTreeMap::new(),
                last_serial: 0,
            }),
        }
    }
}

impl<K: Ord + Clone> KeyedSignal<K> {
    /// Reports that `key` has changed. Call it after the change, or while holding the lock that readers need.
    pub fn notify(&self, key: &K) {
        if self.has_waiters.load(Ordering::SeqCst) {
            let waiters = self.waiters.lock();
            for (_, waiter) in waiters
                .by_key
                .range((key.clone(), 0)..(key.clone(), u64::MAX))
            {
                waiter.notify_one();
            }
        }
    }

    /// Signals the next change of any of `keys`.
    pub fn next(&self, keys: Vec<K>) -> impl Future<Output = ()> {
        let waiter = Arc::new(Notify::new());
        let mut waiters = self.waiters.lock();
        waiters.last_serial += 1;
        let serial = waiters.last_serial;
        let entries = keys
            .iter()
            .map(|key| ((key.clone(), serial), Arc::clone(&waiter)));
        waiters.by_key.extend(entries);
        self.has_waiters.store(true, Ordering::SeqCst);
        let subscription = Subscription {
            signal: self,
            keys,
            serial,
        };
        async move {
            let _subscription = subscription;
            waiter.notified().await;
        }
    }
}

/// Removes a waiter when dropped.
struct Subscription<'a, K: Ord> {
    signal: &'a KeyedSignal<K>,
    keys: Vec<K>,
    serial: u64,
}

impl<K: Ord> Drop for Subscription<'_, K> {
    fn drop(&mut self) {
        let mut waiters = self.signal.waiters.lock();
        for key in self.keys.drain(..) {
            waiters.by_key.remove(&(key, self.serial));
        }
        let has_waiters = !waiters.by_key.is_empty();
        self.signal.has_waiters.store(has_waiters, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::clock;
    use crate::spawn::spawn_detached;

    #[tokio::test(start_paused = true)]
    async fn polling_ends_at_the_next_check_or_the_deadline() {
        let secs = Duration::from_secs;
        for (holds_after, timeout, expected) in [
            (0, 0, (true, 0)),
            (3, 9, (true, 4)),
            (4, 4, (true, 4)),
            (9, 5, (false, 5)),
        ] {
            let start = clock::instant();
            let elapsed = || clock::instant().duration_since(start).as_secs();
            let polling = poll_until(secs(2), || elapsed() >= holds_after);
            let met = tokio::time::timeout(secs(timeout), polling).await.is_ok();
            assert_eq!((met, elapsed()), expected);
        }
    }

    #[tokio::test]
    async fn a_change_right_after_any_check_is_not_lost() {
        for failed_checks in 1..5 {
            let keyed = KeyedSignal::default();
            let channel = watch::Sender::new(0);
            let checks = Cell::new(0);
            let condition = || {
                match checks.replace(checks.get() + 1) % 2 {
                    0 => keyed.notify(&1),
                    _ => drop(channel.send_replace(0)),
                }
                checks.get() > failed_checks
            };
            let signal = || either(keyed.next(vec![1]), next(channel.subscribe()));
            assert!(wait_until(signal, condition).now_or_never().is_some());
        }
    }

    #[tokio::test]
    async fn a_closed_channel_signals_nothing() {
        let receiver = watch::Sender::new(0).subscribe();
        assert!(next(receiver).now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_change_wakes_only_the_waiters_of_its_key() {
        let signal = KeyedSignal::default();
        let one = signal.next(vec![1]);
        let both = signal.next(vec![0, 1]);
        let other = signal.next(vec![0, 2]);
        signal.notify(&1);
        let woken = [one, both, other].map(|waiter| waiter.now_or_never().is_some());
        assert_eq!(woken, [true, true, false]);
        assert!(signal.waiters.lock().by_key.is_empty());
        assert!(!signal.has_waiters.load(Ordering::SeqCst));
    }

    #[tokio::test]
    async fn waiters_wake_in_fifo_order() {
        let signal = Arc::new(KeyedSignal::default());
        let order = Arc::new(Mutex::new(Vec::new()));
        for number in 0..16 {
            let signal = Arc::clone(&signal);
            let order = Arc::clone(&order);
            spawn_detached(tracing::Span::none(), async move {
                signal.next(vec![()]).await;
                order.lock().push(number);
            });
        }
        tokio::task::yield_now().await;
        signal.notify(&());
        tokio::task::yield_now().await;
        assert_eq!(*order.lock(), Vec::from_iter(0..16));
    }
}
