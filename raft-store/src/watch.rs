//! A channel that retains only the latest value. Unlike tokio's `watch`, it wakes tasks in FIFO rather than random
//! order, which keeps simulations deterministic.
//!
//! **Invariant**: no wakeup is lost, although a receiver may see only the last of several values.

use std::fmt;
use std::ops::Deref;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

#[derive(Debug)]
struct Shared<T> {
    latest: Mutex<Latest<T>>,
    changed: Notify,
}

#[derive(Debug)]
struct Latest<T> {
    value: Arc<T>,
    version: u64,
    closed: bool,
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, Latest<T>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error returned after the sender is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the watch channel is closed")]
pub struct Closed;

/// A snapshot of the value. It holds no lock.
#[derive(Debug)]
pub struct Ref<T>(Arc<T>);

impl<T> Deref for Ref<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// Sends values. Dropping it wakes every waiting receiver with [`Closed`].
pub struct Sender<T>(Arc<Shared<T>>);

/// Receives values.
#[derive(Debug)]
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T: fmt::Debug> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&self.0.lock().value).finish()
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            seen: self.seen,
        }
    }
}

impl<T> Sender<T> {
    /// Creates a sender with an initial value.
    pub fn new(value: T) -> Self {
        Self(Arc::new(Shared {
            latest: Mutex::new(Latest {
                value: Arc::new(value),
                version: 0,
                closed: false,
            }),
            changed: Notify::new(),
        }))
    }

    /// Returns the current value.
    pub fn borrow(&self) -> Ref<T> {
        Ref(Arc::clone(&self.0.lock().value))
    }

    /// Adds a receiver. The current value counts as seen.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver {
            seen: self.0.lock().version,
            shared: Arc::clone(&self.0),
        }
    }

    /// Sends a new value and returns the previous one.
    pub fn send_replace(&self, value: T) -> Ref<T> {
        let mut latest = self.0.lock();
        let before = std::mem::replace(&mut latest.value, Arc::new(value));
        latest.version += 1;
        drop(latest);
        self.0.changed.notify_waiters();
        Ref(before)
    }
}

impl<T: Clone> Sender<T> {
    /// Changes the value in place.
    pub fn send_modify(&self, change: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            change(value);
            true
        });
    }

    /// Changes the value in place. Notifies receivers only if `change` returns true.
    pub fn send_if_modified(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let mut latest = self.0.lock();
        let modified = change(Arc::make_mut(&mut latest.value));
        if modified {
            latest.version += 1;
            drop(latest);
            self.0.changed.notify_waiters();
        }
        modified
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.lock().closed = true;
        self.0.changed.notify_waiters();
    }
}

impl<T> Receiver<T> {
    /// Returns the current value.
    pub fn borrow(&self) -> Ref<T> {
        Ref(Arc::clone(&self.shared.lock().value))
    }

    /// Returns the current value and marks it as seen.
    pub fn borrow_and_update(&mut self) -> Ref<T> {
        let latest = self.shared.lock();
        self.seen = latest.version;
        Ref(Arc::clone(&latest.value))
    }

    /// Waits for a value that was not seen yet, and marks it as seen.
    pub async fn changed(&mut self) -> Result<(), Closed> {
        loop {
            // Register before checking the version, to avoid a lost wakeup.
            let mut notified = pin!(self.shared.changed.notified());
            notified.as_mut().enable();
            {
                let latest = self.shared.lock();
                if latest.version != self.seen {
                    self.seen = latest.version;
                    return Ok(());
                }
                if latest.closed {
                    return Err(Closed);
                }
            }
            notified.await;
        }
    }

    /// Waits until the value satisfies `predicate`, starting with the current one.
    pub async fn wait_for(
        &mut self,
        mut predicate: impl FnMut(&T) -> bool,
    ) -> Result<Ref<T>, Closed> {
        loop {
            let value = self.borrow_and_update();
            if predicate(&value) {
                return Ok(value);
            }
            self.changed().await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn receiver_sees_the_latest_value_and_closure() {
        let sender = Sender::new(1);
        let mut receiver = sender.subscribe();
        let (waited, ()) = tokio::join!(receiver.wait_for(|value| *value == 3), async {
            sender.send_replace(2);
            tokio::task::yield_now().await;
            assert!(!sender.send_if_modified(|_| false));
            sender.send_modify(|value| *value += 1);
        });
        assert_eq!(*waited.expect("sent"), 3);
        sender.send_replace(4);
        assert_eq!(receiver.changed().await, Ok(()));
        assert_eq!(*receiver.borrow(), 4);
        let (ended, ()) = tokio::join!(receiver.changed(), async { drop(sender) });
        assert_eq!(ended, Err(Closed));
    }

    #[tokio::test]
    async fn receivers_wake_in_fifo_order() {
        let sender = Sender::new(false);
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut waiting = tokio::task::JoinSet::new();
        for number in 0..32 {
            let mut receiver = sender.subscribe();
            let order = Arc::clone(&order);
            waiting.spawn(async move {
                receiver.wait_for(|go| *go).await.expect("sent");
                order.lock().expect("not poisoned").push(number);
            });
        }
        tokio::task::yield_now().await;
        sender.send_replace(true);
        while waiting.join_next().await.is_some() {}
        assert!(order.lock().expect("not poisoned").is_sorted());
    }
}
