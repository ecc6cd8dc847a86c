//! In-memory connections that can be stalled and reset. Over a faulty [`Link`] they behave like TCP: data arrives in
//! order, and lost data is retransmitted with exponential backoff.
//!
//! **Invariant**: data written before an end is dropped stays readable unless the connection is reset. A stalled
//! connection delivers neither data nor the peer's close.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::{Buf as _, Bytes, BytesMut};
use flotilla_runtime::clock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use crate::link::{Condition, Direction, Link};
use crate::steps::Incarnation;

/// The bytes in flight per direction at which a writer blocks.
const IN_FLIGHT_BYTES: usize = 256 << 10;
/// The longest pause between two retransmissions. Linux gives up a closed connection when it gets there.
const MAX_BACKOFF: Duration = Duration::from_secs(120);

/// The contents of a segment.
#[derive(Debug)]
enum Payload {
    Data(Bytes),
    End,
    Failure(io::ErrorKind),
}

/// One write in flight on a faulty link.
#[derive(Debug)]
struct Segment {
    payload: Payload,
    /// The time of its next transmission, or of its arrival once one has succeeded.
    due: Instant,
    /// The pause after its next loss. `None` once a transmission has succeeded.
    backoff: Option<Duration>,
}

/// One direction.
#[derive(Debug, Default)]
struct Flow {
    /// Received but unread data.
    bytes: BytesMut,
    /// The segments in flight, oldest first.
    segments: VecDeque<Segment>,
    /// The error that its reader gets.
    failure: Option<io::ErrorKind>,
    /// True once the writer has closed.
    ended: bool,
    /// True once the reader is dropped.
    unread: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Debug, Default)]
struct Wire {
    /// The flows from the dialing end and to it.
    flows: [Flow; 2],
    held: bool,
    link: Option<Arc<Link>>,
}

impl Flow {
    fn receive(&mut self, payload: Payload) {
        match payload {
            Payload::Data(bytes) => self.bytes.extend_from_slice(&bytes),
            Payload::End => self.ended = true,
            Payload::Failure(kind) => self.failure = Some(kind),
        }
    }

    /// Transmits the segments that are due. Returns when the next one is.
    fn transmit(&mut self, link: &Link, direction: Direction) -> Option<Instant> {
        loop {
            let last = self.segments.back()?;
            let is_closed = matches!(last.payload, Payload::End);
            let first = self.segments.front_mut()?;
            if first.due > clock::instant() {
                return Some(first.due);
            }
            let Some(backoff) = first.backoff else {
                let arrived = self.segments.pop_front()?;
                self.receive(arrived.payload);
                continue;
            };
            match link.transmit(direction) {
                Some(travel) => (first.due, first.backoff) = (first.due + travel, None),
                None if is_closed && backoff > MAX_BACKOFF / 2 => {
                    self.segments.clear();
                    self.failure = Some(io::ErrorKind::TimedOut);
                }
                None => {
                    first.due += backoff;
                    first.backoff = Some(MAX_BACKOFF.min(backoff * 2));
                }
            }
        }
    }

    /// Returns the number of bytes that were written and not read yet.
    fn in_flight(&self) -> usize {
        let sizes = self.segments.iter().map(|segment| match &segment.payload {
            Payload::Data(bytes) => bytes.len(),
            Payload::End | Payload::Failure(_) => 0,
        });
        self.bytes.len() + sizes.sum::<usize>()
    }
}

impl Wire {
    fn is_clear(&self) -> bool {
        let link = self.link.as_ref();
        link.is_none_or(|link| link.condition() == Condition::Clear)
    }

    /// Sends a payload from `side`.
    fn send(&mut self, side: usize, payload: Payload) {
        let is_direct = self.is_clear() && self.flows[side].segments.is_empty();
        let flow = &mut self.flows[side];
        match self.link.as_ref().filter(|_| !is_direct) {
            None => flow.receive(payload),
            Some(link) => flow.segments.push_back(Segment {
                payload,
                due: clock::instant(),
                backoff: Some(link.retransmission_timeout()),
            }),
        }
    }

    fn wake_all(&mut self) {
        for flow in &mut self.flows {
            flow.reader.take().into_iter().for_each(Waker::wake);
            flow.writer.take().into_iter().for_each(Waker::wake);
        }
    }
}

fn lock(wire: &Mutex<Wire>) -> MutexGuard<'_, Wire> {
    wire.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One end of a connection.
pub(super) struct End {
    wire: Arc<Mutex<Wire>>,
    side: usize,
    /// The manager incarnation that owns this end, if any.
    incarnation: Option<Arc<Incarnation>>,
    /// Wakes the reader when the next segment is due.
    timer: Option<Pin<Box<Sleep>>>,
}

impl fmt::Debug for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("End").field("side", &self.side).finish()
    }
}

/// A handle for injecting faults into a connection.
#[derive(Debug, Clone)]
pub(super) struct Handle(Weak<Mutex<Wire>>);

/// Creates a connection. Returns the dialing end, the accepting end and the fault handle.
pub(super) fn connect() -> (End, End, Handle) {
    ends(Wire::default())
}

/// Returns a new connection from a manager to a host.
pub(super) fn connect_over(link: &Arc<Link>) -> (End, End, Handle) {
    ends(Wire {
        link: Some(Arc::clone(link)),
        ..Wire::default()
    })
}

fn ends(wire: Wire) -> (End, End, Handle) {
    let wire = Arc::new(Mutex::new(wire));
    let end = |side| End {
        wire: Arc::clone(&wire),
        side,
        incarnation: None,
        timer: None,
    };
    (end(0), end(1), Handle(Arc::downgrade(&wire)))
}

impl End {
    pub(super) fn handle(&self) -> Handle {
        Handle(Arc::downgrade(&self.wire))
    }

    /// Ties this end to a manager incarnation. It does no more I/O once that has ended.
    pub(super) fn of(mut self, incarnation: &Arc<Incarnation>) -> Self {
        self.incarnation = Some(Arc::clone(incarnation));
        self
    }

    fn is_dead(&self) -> bool {
        self.incarnation
            .as_ref()
            .is_some_and(|incarnation| incarnation.is_over())
    }
}

impl Handle {
    /// Returns true if both ends are dropped.
    pub(super) fn is_gone(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// Resets the connection: both ends fail, and data in flight is lost.
    pub(super) fn reset(&self) {
        self.fail(io::ErrorKind::ConnectionReset);
    }

    /// Fails the accepting end with this error, and the other one as soon as the link lets it know.
    pub(super) fn fail(&self, kind: io::ErrorKind) {
        if let Some(wire) = self.0.upgrade() {
            let mut wire = lock(&wire);
            wire.flows[0].failure = Some(kind);
            wire.flows[1].segments.clear();
            wire.send(1, Payload::Failure(kind));
            wire.wake_all();
        }
    }

    /// Stalls or resumes delivery.
    pub(super) fn hold(&self, held: bool) {
        if let Some(wire) = self.0.upgrade() {
            let mut wire = lock(&wire);
            wire.held = held;
            wire.wake_all();
        }
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_dead() {
            return Poll::Pending;
        }
        let this = self.get_mut();
        let mut wire = lock(&this.wire);
        let Wire { flows, held, link } = &mut *wire;
        let flow = &mut flows[1 - this.side];
        let direction = [Direction::ToManager, Direction::ToHost][this.side];
        let next = link.as_ref().and_then(|it| flow.transmit(it, direction));
        if let Some(kind) = flow.failure {
            return Poll::Ready(Err(kind.into()));
        }
        if *held || (flow.bytes.is_empty() && !flow.ended) {
            flow.reader = Some(cx.waker().clone());
            this.timer = next.map(|due| Box::pin(tokio::time::sleep_until(due.into())));
            if let Some(timer) = &mut this.timer
                && timer.as_mut().poll(cx).is_ready()
            {
                cx.waker().wake_by_ref();
            }
            return Poll::Pending;
        }
        let taken = flow.bytes.len().min(into.remaining());
        into.put_slice(&flow.bytes[..taken]);
        flow.bytes.advance(taken);
        flow.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_dead() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let mut wire = lock(&self.wire);
        if let Some(kind) = wire.flows[1 - self.side].failure {
            return Poll::Ready(Err(kind.into()));
        }
        if wire.flows[self.side].unread && !wire.held && wire.is_clear() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let flow = &mut wire.flows[self.side];
        let available = IN_FLIGHT_BYTES.saturating_sub(flow.in_flight());
        if available == 0 {
            flow.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let taken = bytes.len().min(available);
        flow.reader.take().into_iter().for_each(Waker::wake);
        let data = Bytes::copy_from_slice(&bytes[..taken]);
        wire.send(self.side, Payload::Data(data));
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut wire = lock(&self.wire);
        wire.send(self.side, Payload::End);
        let flow = &mut wire.flows[self.side];
        flow.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let mut wire = lock(&self.wire);
        wire.send(self.side, Payload::End);
        wire.flows[1 - self.side].unread = true;
        wire.wake_all();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stall_delays_data_and_reset_drops_it() {
        let (mut here, mut there, handle) = connect();
        let mut read = [0; 5];
        handle.hold(true);
        here.write_all(b"hello").await.expect("the write succeeds");
        drop(here);
        let early = timeout(Duration::from_secs(9), there.read_exact(&mut read)).await;
        assert!(early.is_err());
        handle.hold(false);
        there.read_exact(&mut read).await.expect("arrives");
        assert_eq!(&read, b"hello");
        assert_eq!(there.read(&mut read).await.expect("ends"), 0);
        assert!(there.write(b"x").await.is_err());
        let (mut here, mut there, handle) = connect();
        here.write_all(b"hello").await.expect("the write succeeds");
        handle.reset();
        let error = there.read_exact(&mut read).await.expect_err("is lost");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
}
