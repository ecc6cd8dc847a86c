//! A TCP connection that hyper reads and writes while the ingress watches it.
//!
//! hyper must own its transport, but the ingress needs the socket too: to notice that a client has left, to shorten the
//! timeout when a node is lost, and to close without a reset.
//!
//! **Invariant**: only the [`Transport`] reads and writes for as long as it exists.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::runtime;
use crate::{keepalive, linger, lock};

/// Timeout for a peer that accepts no more data. A slow reader with a large buffer can be silent for minutes.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// A client that closes its sending side within this time of its request is taken to wait for the response.
const HALF_CLOSE_WITHIN: Duration = Duration::from_secs(1);
/// Timeout for the next bytes of a response to a client that waits with its sending side closed.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a client that has probably left.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(5);

/// The other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    Client,
    Task,
}

/// A connection to a client or a task.
#[derive(Debug)]
pub(super) struct Socket {
    pub(super) stream: TcpStream,
    activity: Mutex<Activity>,
}

/// The last thing that happened on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    Read(Instant),
    Wrote(Instant),
    /// The peer has not accepted what was written before.
    Blocked,
}

/// hyper's handle of a [`Socket`].
#[derive(Debug)]
pub(super) struct Transport {
    socket: Arc<Socket>,
    peer: Peer,
    _released: oneshot::Sender<()>,
}

impl Socket {
    /// Shares a connection. The receiver resolves when the transport is dropped, which after an upgrade is the end of
    /// the tunnel.
    pub(super) fn share(
        stream: TcpStream,
        peer: Peer,
    ) -> (Arc<Self>, Transport, oneshot::Receiver<()>) {
        keepalive::configure(&stream);
        let socket = Arc::new(Self {
            stream,
            activity: Mutex::new(Activity::Read(runtime::instant())),
        });
        let (sender, released) = oneshot::channel();
        let transport = Transport {
            socket: Arc::clone(&socket),
            peer,
            _released: sender,
        };
        (socket, transport, released)
    }

    /// Resolves when an HTTP/1 client has left.
    ///
    /// A client that leaves and one that closes only its sending side both send a FIN. Only writing tells them apart, since
    /// the first responds with a reset. Until there is something to write, the timing of the FIN decides how long to wait.
    pub(super) async fn abandoned(&self) {
        // Unlike `READABLE`, this interest is satisfied by a FIN but not by data.
        let _ = self.stream.ready(Interest::PRIORITY).await;
        let mut seen = *lock(&self.activity);
        let mut limit = seen.timeout_after_fin(runtime::instant());
        while timeout(limit, self.stream.ready(Interest::ERROR))
            .await
            .is_err()
        {
            let latest = *lock(&self.activity);
            if latest == seen && latest != Activity::Blocked {
                return;
            }
            seen = latest;
            limit = HALF_CLOSED_TIMEOUT;
        }
    }

    fn record(&self, activity: Activity) {
        let before = std::mem::replace(&mut *lock(&self.activity), activity);
        // Not set from the start, because it would also delay the verdict of keep-alive.
        if activity == Activity::Blocked && before != activity {
            let _ = SockRef::from(&self.stream).set_tcp_user_timeout(Some(STALL_TIMEOUT));
        }
    }
}

impl Activity {
    fn timeout_after_fin(self, now: Instant) -> Duration {
        match self {
            Self::Read(at) if now < at + HALF_CLOSE_WITHIN => HALF_CLOSED_TIMEOUT,
            _ => ABANDONED_TIMEOUT,
        }
    }
}

impl Transport {
    /// Writes `length` bytes or fewer by calling `write`.
    fn poll_write_with(
        &self,
        context: &mut Context<'_>,
        length: usize,
        write: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        let socket = &self.socket;
        loop {
            ready!(socket.stream.poll_write_ready(context))?;
            match write(&socket.stream) {
                Ok(written) => {
                    socket.record(Activity::Wrote(runtime::instant()));
                    return Poll::Ready(Ok(written));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    socket.record(Activity::Blocked);
                }
                // A task may respond and close without reading the whole request, and hyper would drop that response
                // after a write error. The next read returns the response, or reports the failure.
                Err(error) if self.peer == Peer::Task && linger::is_reset(&error) => {
                    return Poll::Ready(Ok(length));
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = &self.socket.stream;
        let capacity = buffer.remaining();
        loop {
            ready!(stream.poll_read_ready(context))?;
            let mut has_read = false;
            let result = stream.try_io(Interest::READABLE, || {
                let length = stream.try_read_buf(buffer)?;
                has_read = true;
                // A short read has emptied the socket. Telling tokio so saves a system call for each request.
                match (1..capacity).contains(&length) {
                    true => Err(io::ErrorKind::WouldBlock.into()),
                    false => Ok(()),
                }
            });
            match result {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                _ if has_read => {
                    self.socket.record(Activity::Read(runtime::instant()));
                    return Poll::Ready(Ok(()));
                }
                _ => {}
            }
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_with(context, bytes.len(), |stream| stream.try_write(bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum();
        self.poll_write_with(context, length, |stream| stream.try_write_vectored(slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        match SockRef::from(&self.socket.stream).shutdown(Shutdown::Write) {
            Err(error) if linger::is_reset(&error) => Poll::Ready(Ok(())),
            result => Poll::Ready(result),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prompt_fin_counts_as_a_half_close() {
        let at = runtime::instant();
        let soon = at + HALF_CLOSE_WITHIN / 2;
        let late = at + HALF_CLOSE_WITHIN * 2;
        for (activity, fin, expected) in [
            (Activity::Read(at), soon, HALF_CLOSED_TIMEOUT),
            (Activity::Read(at), late, ABANDONED_TIMEOUT),
            (Activity::Wrote(at), soon, ABANDONED_TIMEOUT),
        ] {
            assert_eq!(activity.timeout_after_fin(fin), expected, "{activity:?}");
        }
    }
}
