//! Lingering close for connections whose client may still be writing.
//!
//! Closing a socket with unread data resets the connection, and the client loses any unread response. If a request body
//! was cut off, the server therefore closes only its write side at first and gives the client time to read, as Go's
//! servers do.
//!
//! **Invariant**: a connection lingers for at most [`LINGER_TIMEOUT`] and reads at most [`MAX_BYTES`].

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use crate::server::body_drain::CutOff;

/// The limit of Go's `net/http`.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum bytes read while lingering: enough to notice a client that closes soon.
const MAX_BYTES: usize = 256 << 10;
/// Bytes per read.
const CHUNK_BYTES: usize = 16 << 10;

/// A connection that, if a body was cut off, waits on shutdown until the client closes or a timeout expires.
pub(crate) struct Lingering<C> {
    connection: C,
    cut_off: CutOff,
    end: Option<Linger>,
}

/// The state of a half-closed connection.
struct Linger {
    deadline: Pin<Box<Sleep>>,
    left: usize,
}

impl<C> Lingering<C> {
    pub(crate) fn new(connection: C, cut_off: CutOff) -> Self {
        Self {
            connection,
            cut_off,
            end: None,
        }
    }
}

impl Linger {
    fn new() -> Self {
        Self {
            deadline: Box::pin(tokio::time::sleep(LINGER_TIMEOUT)),
            left: MAX_BYTES,
        }
    }

    /// Resolves when the client closes or the timeout expires.
    fn poll<C: AsyncRead + Unpin>(&mut self, connection: &mut C, cx: &mut Context<'_>) -> Poll<()> {
        let mut chunk = [0; CHUNK_BYTES];
        while self.left > 0 {
            let limit = self.left.min(CHUNK_BYTES);
            let mut chunk = ReadBuf::new(&mut chunk[..limit]);
            match Pin::new(&mut *connection).poll_read(cx, &mut chunk) {
                Poll::Ready(Ok(())) if !chunk.filled().is_empty() => {
                    self.left -= chunk.filled().len();
                }
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => break,
            }
        }
        self.deadline.as_mut().poll(cx)
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for Lingering<C> {
    flotilla_transport::delegate_io!(connection: read);
}

impl<C: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Lingering<C> {
    flotilla_transport::delegate_io!(connection: write, write_vectored, flush);

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.end.is_none() {
            ready!(Pin::new(&mut this.connection).poll_shutdown(cx))?;
            if !this.cut_off.is_noted() {
                return Poll::Ready(Ok(()));
            }
        }
        let end = this.end.get_or_insert_with(Linger::new);
        end.poll(&mut this.connection, cx).map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::time::Instant;

    use super::*;

    /// Shuts down a connection. Returns the elapsed time and the bytes that the client wrote. The client must always
    /// see EOF.
    async fn end(is_cut_off: bool, to_write: usize, leaves: bool) -> (Duration, usize) {
        let (connection, client) = tokio::io::duplex(CHUNK_BYTES);
        let cut_off = CutOff::default();
        if is_cut_off {
            cut_off.note();
        }
        let mut connection = Lingering::new(connection, cut_off);
        let (mut reads, mut writes) = tokio::io::split::<DuplexStream>(client);
        let began = Instant::now();
        let server = async move {
            connection.shutdown().await.expect("it ends");
            began.elapsed()
        };
        let response = async move {
            assert_eq!(reads.read(&mut [0]).await.expect("no reset"), 0);
            reads
        };
        let writer = async {
            let mut written = 0;
            while written < to_write && writes.write_all(&[0; 1024]).await.is_ok() {
                written += 1024;
            }
            if leaves {
                writes.shutdown().await.expect("it leaves");
            }
            written
        };
        let (took, _reads, written) = tokio::join!(server, response, writer);
        (took, written)
    }

    #[tokio::test(start_paused = true)]
    async fn connection_lingers_after_a_cut_off_body() {
        let no_time = Duration::ZERO;
        assert_eq!(end(false, 0, false).await, (no_time, 0));
        assert_eq!(end(true, 100 << 10, true).await, (no_time, 100 << 10));
        let (took, _) = end(true, 100 << 10, false).await;
        assert!(
            took >= LINGER_TIMEOUT && took < LINGER_TIMEOUT * 2,
            "{took:?}"
        );
        // The server stops reading a client that writes forever, and gives it no more time.
        let (took, written) = end(true, usize::MAX, false).await;
        assert!(
            took >= LINGER_TIMEOUT && took < LINGER_TIMEOUT * 2,
            "{took:?}"
        );
        assert_eq!(written, MAX_BYTES + CHUNK_BYTES);
    }
}
