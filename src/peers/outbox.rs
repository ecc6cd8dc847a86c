//! The queue of messages on their way to one manager.
//!
//! **Invariant**: it is bounded in messages and in bytes, and whoever puts a message in never waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft_store::Message;
use tokio::sync::mpsc;

/// Most messages in a queue.
const MESSAGES: usize = 1024;
/// Most bytes in a queue, if there is more than one message.
const BYTES: usize = 32 << 20;

/// The end where messages go in.
#[derive(Debug, Clone)]
pub(super) struct Outbox {
    queue: mpsc::Sender<Message>,
    bytes: Arc<AtomicUsize>,
}

/// The end where messages come out.
#[derive(Debug)]
pub(super) struct Outgoing {
    queue: mpsc::Receiver<Message>,
    bytes: Arc<AtomicUsize>,
}

/// Creates an empty queue.
pub(super) fn outbox() -> (Outbox, Outgoing) {
    let (sender, receiver) = mpsc::channel(MESSAGES);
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
    /// Puts a message in. Returns false if the queue is full or nobody takes from it any more.
    pub(super) fn put(&self, message: Message) -> bool {
        let size = message.body.len();
        let before = self.bytes.fetch_add(size, Ordering::Relaxed);
        let fits = before == 0 || before + size <= BYTES;
        let is_in = fits && self.queue.try_send(message).is_ok();
        if !is_in {
            self.bytes.fetch_sub(size, Ordering::Relaxed);
        }
        is_in
    }
}

impl Outgoing {
    /// Waits for the next message. Returns `None` once nobody can send any more.
    pub(super) async fn next(&mut self) -> Option<Message> {
        let message = self.queue.recv().await?;
        Some(self.taken(message))
    }

    /// The next message, if one is there.
    pub(super) fn next_now(&mut self) -> Option<Message> {
        let message = self.queue.try_recv().ok()?;
        Some(self.taken(message))
    }

    /// Returns true once nobody can send any more.
    pub(super) fn is_over(&self) -> bool {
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
    fn a_full_queue_takes_no_more_and_an_emptied_one_does() {
        let (outbox, mut outgoing) = outbox();
        // A single message may have any size.
        assert!(outbox.put(message(BYTES + 1)));
        assert!(!outbox.put(message(0)));
        assert!(outgoing.next_now().is_some());
        let taken = (0..MESSAGES + 10).filter(|_| outbox.put(message(1)));
        assert_eq!(taken.count(), MESSAGES);
        while outgoing.next_now().is_some() {}
        assert!(outbox.put(message(BYTES)));
        drop(outgoing);
        assert!(!outbox.put(message(0)));
    }
}
