//! The reads of new containers that the leader shares with its followers, so that they need not repeat them.
//!
//! **Invariant**: a shared read only saves work. If it is lost or late, the follower reads the container itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use flotilla_model::inventory::{Container, Details};
use flotilla_model::{NodeId, Resources};
use futures_util::Stream;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// The number of reads that a slow follower may be behind before it misses some.
const CAPACITY: usize = 1024;

/// A container's list item, with what the leader knows besides.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SharedRead {
    pub(super) node: NodeId,
    pub(super) item: Box<RawValue>,
    /// The times of its creation and its start, in nanoseconds on its engine's clock.
    pub(super) created: i64,
    pub(super) started: Option<i64>,
    /// `None` if the follower has to inspect the container.
    details: Option<SimpleDetails>,
}

/// The details of a container that has no others.
#[derive(Debug, Serialize, Deserialize)]
struct SimpleDetails {
    claim: Resources,
    stop_timeout: Option<u32>,
    auto_remove: bool,
}

impl SimpleDetails {
    fn of(details: &Details) -> Option<Self> {
        let simple = Self {
            claim: details.claim,
            stop_timeout: details.stop_timeout,
            auto_remove: details.auto_remove,
        };
        (simple.details() == *details).then_some(simple)
    }

    fn details(&self) -> Details {
        Details {
            claim: self.claim,
            stop_timeout: self.stop_timeout,
            auto_remove: self.auto_remove,
            ..Details::default()
        }
    }
}

impl SharedRead {
    pub(super) fn details(&self) -> Option<Details> {
        self.details.as_ref().map(SimpleDetails::details)
    }
}

/// This manager's part in sharing reads.
#[derive(Debug)]
pub struct SharedReads {
    lines: broadcast::Sender<Bytes>,
    is_following: AtomicBool,
}

impl Default for SharedReads {
    fn default() -> Self {
        Self {
            lines: broadcast::Sender::new(CAPACITY),
            is_following: AtomicBool::new(false),
        }
    }
}

impl SharedReads {
    /// Returns this manager's reads from now on, each as a line of JSON.
    pub fn subscribe(&self) -> impl Stream<Item = Bytes> + use<> {
        futures_util::stream::unfold(self.lines.subscribe(), |mut lines| async move {
            loop {
                match lines.recv().await {
                    Ok(line) => return Some((line, lines)),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return None,
                }
            }
        })
    }

    /// Makes the watchers expect the leader's reads until the result is dropped.
    pub fn follow(self: &Arc<Self>) -> Following {
        self.is_following.store(true, Ordering::Relaxed);
        Following(Arc::clone(self))
    }

    pub(super) fn is_following(&self) -> bool {
        self.is_following.load(Ordering::Relaxed)
    }

    pub(super) fn has_subscribers(&self) -> bool {
        self.lines.receiver_count() > 0
    }

    pub(super) fn publish(&self, container: &Container, item: Box<RawValue>) {
        let read = SharedRead {
            node: container.host.id,
            item,
            created: container.created_nanos,
            started: container.since.started,
            details: container.details.as_ref().and_then(SimpleDetails::of),
        };
        if let Ok(mut line) = serde_json::to_vec(&read) {
            line.push(b'\n');
            // An error means that the last follower has just left.
            let _ = self.lines.send(line.into());
        }
    }
}

/// See [`SharedReads::follow`].
#[derive(Debug)]
pub struct Following(Arc<SharedReads>);

impl Drop for Following {
    fn drop(&mut self) {
        self.0.is_following.store(false, Ordering::Relaxed);
    }
}
