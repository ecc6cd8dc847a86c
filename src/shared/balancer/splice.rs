//! Zero-copy forwarding between sockets through a pipe, with `splice(2)`.
//!
//! A pipe costs two file descriptors per direction, so only streams that have already carried much data get one.
//!
//! **Invariant**: the pipe is drained before each read, so it is empty when the stream ends.

use std::io;
use std::os::fd::OwnedFd;

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Capacity of a pipe. Without privileges, a user may have sixty pipes of this size.
const PIPE_BYTES: usize = 1 << 20;

/// A pipe that never blocks.
#[derive(Debug)]
pub(super) struct Pipe {
    out: OwnedFd,
    into: OwnedFd,
}

impl Pipe {
    /// Creates a pipe. Fails if no file descriptors are left.
    pub(super) fn new() -> io::Result<Self> {
        let (out, into) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        // A pipe of the default size works too, only slower.
        let _ = fcntl_setpipe_size(&into, PIPE_BYTES);
        Ok(Self { out, into })
    }

    /// Copies until EOF, then shuts down the writing side.
    pub(super) async fn transfer(
        self,
        from: &OwnedReadHalf,
        to: &mut OwnedWriteHalf,
    ) -> io::Result<()> {
        loop {
            let mut held = self.fill(from.as_ref()).await?;
            if held == 0 {
                return to.shutdown().await;
            }
            while held > 0 {
                held -= self.drain(to.as_ref(), held).await?;
            }
        }
    }

    async fn fill(&self, from: &TcpStream) -> io::Result<usize> {
        let some = || moved(splice(from, None, &self.into, None, PIPE_BYTES, FLAGS));
        from.async_io(Interest::READABLE, some).await
    }

    async fn drain(&self, to: &TcpStream, held: usize) -> io::Result<usize> {
        let some = || moved(splice(&self.out, None, to, None, held, FLAGS));
        to.async_io(Interest::WRITABLE, some).await
    }
}

const FLAGS: SpliceFlags = SpliceFlags::MOVE.union(SpliceFlags::NONBLOCK);

fn moved(result: rustix::io::Result<usize>) -> io::Result<usize> {
    result.map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let (near, far) = tokio::join!(TcpStream::connect(address), listener.accept());
        (near.expect("connects"), far.expect("accepts").0)
    }

    #[tokio::test]
    async fn forwards_all_data_and_eof() {
        for bytes in [0, 1, PIPE_BYTES - 1, 3 * PIPE_BYTES + 7] {
            let sent: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
            let (mut client, from) = pair().await;
            let (to, mut server) = pair().await;
            let (from, _from) = from.into_split();
            let (_to, mut to) = to.into_split();
            let pipe = Pipe::new().expect("a pipe");
            let mut received = Vec::new();
            let send = async {
                client.write_all(&sent).await?;
                client.shutdown().await
            };
            let (up, carried, down) = tokio::join!(
                send,
                pipe.transfer(&from, &mut to),
                server.read_to_end(&mut received)
            );
            assert!(up.is_ok() && carried.is_ok() && down.is_ok());
            assert!(received == sent, "{} of {bytes}", received.len());
        }
    }
}
