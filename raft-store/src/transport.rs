//! The interface for sending messages to other members.

use crate::message::Message;

/// Sends messages to other members. The store calls it from the driver thread.
///
/// The receiving end passes them to [`Store::deliver`](crate::Store::deliver). Messages may be lost, delayed,
/// duplicated or reordered, but in-order delivery performs best.
pub trait Transport: Send + 'static {
    /// Sends a message without blocking. Returns false if it was dropped because the member is unreachable or its queue
    /// is full. The store retransmits as needed.
    fn send(&mut self, message: Message) -> bool;
}

impl<F: FnMut(Message) -> bool + Send + 'static> Transport for F {
    fn send(&mut self, message: Message) -> bool {
        self(message)
    }
}

/// A transport that drops all messages, for a single-member cluster.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoTransport;

impl Transport for NoTransport {
    fn send(&mut self, _: Message) -> bool {
        false
    }
}
