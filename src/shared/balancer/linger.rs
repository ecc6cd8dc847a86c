//! Closes a connection whose client may still be sending, like nginx's `lingering_close`.
//!
//! Closing a socket with unread data resets the connection. A client that is still uploading would then lose the
//! response that rejected its upload.
//!
//! **Invariant**: a connection lingers for at most [`TOTAL`].

use std::io;
use std::net::Shutdown;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for the client's next bytes.
const IDLE: Duration = Duration::from_secs(5);
/// Timeout for the rest of an upload.
const TOTAL: Duration = Duration::from_secs(30);
/// Bytes per read.
const BUFFER_BYTES: usize = 64 << 10;

/// Ends the sending side, then discards what the client sends until it closes or falls silent.
pub(super) async fn close(stream: &TcpStream) {
    if SockRef::from(stream).shutdown(Shutdown::Write).is_ok() {
        let _ = timeout(TOTAL, discard(stream)).await;
    }
}

async fn discard(stream: &TcpStream) -> io::Result<()> {
    loop {
        timeout(IDLE, stream.readable()).await??;
        match stream.try_read_buf(&mut Vec::with_capacity(BUFFER_BYTES)) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
        // `readable` does not yield while a fast client keeps the socket full.
        tokio::task::yield_now().await;
    }
}

/// Returns true if the error means that the peer has closed the connection without reading everything. What it sent
/// before can still be read.
pub(super) fn is_reset(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected};
    matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected)
}
