//! The queue of objects to check. Each object is in it once, and callers can wait until it is empty.
//!
//! **Invariant**: the queue never has more entries than there are objects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use flotilla_model::Key;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The queue.
#[derive(Debug, Default)]
pub(crate) struct WorkQueue {
    due: Mutex<Due>,
    wake: Notify,
}

/// The objects that are due, taken out together.
#[derive(Debug, Default)]
pub(crate) struct Due {
    pub(crate) keys: BTreeSet<Key>,
    /// Callers of [`WorkQueue::drained`]. They are notified when these are dropped.
    pub(crate) waiting: Vec<oneshot::Sender<()>>,
    later: BTreeMap<Key, Instant>,
    /// Objects that are not taken out before these times.
    throttled: BTreeMap<Key, Instant>,
}

impl WorkQueue {
    /// Adds objects to check now.
    pub(crate) fn add(&self, keys: impl IntoIterator<Item = Key>) {
        let mut due = self.due.lock();
        let before = due.keys.len();
        due.keys.extend(keys);
        if due.keys.len() > before {
            self.wake.notify_one();
        }
    }

    /// Adds an object to check at a later time. An earlier time for the same object wins.
    pub(crate) fn add_at(&self, key: Key, at: Instant) {
        let mut due = self.due.lock();
        let known = due.later.entry(key).or_insert(at);
        *known = at.min(*known);
        self.wake.notify_one();
    }

    /// Holds an object back until this time, whenever it is added.
    pub(crate) fn throttle(&self, key: Key, until: Instant) {
        self.due.lock().throttled.insert(key, until);
    }

    /// Resolves once all objects that are due now have been checked and the resulting commands are committed.
    pub(crate) fn drained(&self) -> oneshot::Receiver<()> {
        let (waiting, done) = oneshot::channel();
        self.due.lock().waiting.push(waiting);
        self.wake.notify_one();
        done
    }

    /// Waits until an object may be due.
    pub(crate) async fn wait(&self) {
        let next = self.due.lock().later.values().min().copied();
        let next = next.map(tokio::time::Instant::from_std);
        let later = async {
            match next {
                Some(next) => tokio::time::sleep_until(next).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.wake.notified() => {}
            () = later => {}
        }
    }

    /// Takes out all objects that are due.
    pub(crate) fn take(&self, now: Instant) -> Due {
        let mut due = self.due.lock();
        let mut taken = Due {
            keys: std::mem::take(&mut due.keys),
            waiting: std::mem::take(&mut due.waiting),
            ..Due::default()
        };
        due.later.retain(|key, at| {
            let is_later = *at > now;
            if !is_later {
                taken.keys.insert(*key);
            }
            is_later
        });
        let Due {
            throttled, later, ..
        } = &mut *due;
        throttled.retain(|_, until| *until > now);
        later.extend(throttled.iter().filter(|(key, _)| taken.keys.remove(key)));
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use flotilla_model::ServiceId;

    #[test]
    fn throttled_key_is_delayed_without_blocking_others() {
        let [large, small] = [1, 2].map(|number| Key::Service(ServiceId::from_number(number)));
        let queue = WorkQueue::default();
        let now = flotilla_runtime::clock::instant();
        let at = |millis| now + Duration::from_millis(millis);
        queue.throttle(large, at(100));
        queue.add([large, small]);
        assert_eq!(queue.take(at(0)).keys, [small].into());
        queue.add_at(large, at(10));
        assert!(queue.take(at(99)).keys.is_empty());
        assert_eq!(queue.take(at(100)).keys, [large].into());
        assert!(queue.take(at(200)).keys.is_empty());
    }
}
