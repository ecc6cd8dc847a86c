//! A connection whose first bytes were read ahead and put back.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes};
use flotilla_transport::Connection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection with the bytes that were read from it put back.
pub(crate) struct ReadAhead {
    /// The bytes to read first.
    pub(crate) first: Bytes,
    /// The connection itself, read once `first` is empty.
    pub(crate) connection: Connection,
}

impl AsyncRead for ReadAhead {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.connection).poll_read(cx, buf);
        }
        let count = self.first.len().min(buf.remaining());
        buf.put_slice(&self.first[..count]);
        self.first.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead {
    flotilla_transport::delegate_io!(connection: write, write_vectored, flush, shutdown);
}
