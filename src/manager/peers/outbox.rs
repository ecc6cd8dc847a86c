//! The queue of outgoing messages for one peer.
//!
//! **Invariant**: it is bounded in messages and bytes, and enqueueing never blocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft_store::Message;
use tokio::sync::mpsc;

/// Maximum number of messages in a queue.
const MAX_MESSAGES: usize = 1024;
/// Maximum number of bytes in a queue, if there is more than one message.
const MAX_BYTES: usize = 32 << 20;

/// The sending half.
#[derive(Debug, Clone)]
pub(super) struct Outbox {
    queue: mpsc::Sender<Message>,
    bytes: Arc<AtomicUsize>,
}

/// The receiving half.
#[derive(Debug)]
pub(super) struct Outgoing {
    queue: mpsc::Receiver<Message>,
    bytes: Arc<AtomicUsize>,
}

/// Creates an empty queue.
pub(super) fn outbox() -> (Outbox, Outgoing) {
    let (sender, receiver) = mpsc::channel(MAX_MESSAGES);
    let bytes = Arc::<AtomicUsize>::default();
    let outbox = Outbox {
        queue: sender,
        bytes: Arc::clone(&bytes),
    };
    let outgoing = Outgoing {
        queue: receiver,
        bytes,
    };
    (outbox, outgoing)
}

impl Outbox {
    /// Enqueues a message. Returns false if the queue is full or closed.
    pub(super) fn put(&self, message: Message) -> bool {
        let size = message.body.len();
        let before = self.bytes.fetch_add(size, Ordering::Relaxed);
        let fits = before == 0 || before + size <= MAX_BYTES;
        let is_in = fits && self.queue.try_send(message).is_ok();
        if !is_in {
            self.bytes.fetch_sub(size, Ordering::Relaxed);
        }
        is_in
    }
}

impl Outgoing {
    /// Waits for the next message. Returns `None` once all senders are dropped.
    pub(super) async fn next(&mut self) -> Option<Message> {
        let message = self.queue.recv().await?;
        Some(self.taken(message))
    }

    /// Returns the next message without waiting.
    pub(super) fn try_next(&mut self) -> Option<Message> {
        let message = self.queue.try_recv().ok()?;
        Some(self.taken(message))
    }

    /// Returns true once all senders are dropped.
    pub(super) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    fn taken(&self, message: Message) -> Message {
        self.bytes.fetch_sub(message.body.len(), Ordering::Relaxed);
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_store::{ClusterId, MemberId};

    fn message(bytes: usize) -> Message {
        Message {
            cluster: ClusterId([1; 16]),
            from: MemberId([1; 16]),
            to: MemberId([2; 16]),
            body: vec![0; bytes].into(),
        }
    }

    #[test]
    fn full_queue_rejects_messages_until_drained() {
        let (outbox, mut outgoing) = outbox();
        // A single message may have any size.
        assert!(outbox.put(message(MAX_BYTES + 1)));
        assert!(!outbox.put(message(0)));
        assert!(outgoing.try_next().is_some());
        let taken = (0..MAX_MESSAGES + 10).filter(|_| outbox.put(message(1)));
        assert_eq!(taken.count(), MAX_MESSAGES);
        while outgoing.try_next().is_some() {}
        assert!(outbox.put(message(MAX_BYTES)));
        drop(outgoing);
        assert!(!outbox.put(message(0)));
    }
}
