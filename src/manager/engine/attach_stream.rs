//! The connection of an attach request, and its reuse.
//!
//! Over ssh each new connection starts a docker CLI on the host, which is too much for polling a small one.
//!
//! **Invariant**: an idle connection is read, so that it never blocks its container's output.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use api_compat::protocol::stream::{HEADER_LENGTH, Header};
use flotilla_model::ContainerId;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::Connection;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;

/// Bytes per read.
const BUFFER_BYTES: usize = 4096;
/// The time after which an unused connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A container's standard input and output.
#[derive(derive_more::Debug)]
#[debug("AttachStream")]
pub(crate) struct AttachStream {
    connection: Connection,
    /// The output that has not been discarded. It begins with the header of a frame.
    output: Vec<u8>,
}

impl AttachStream {
    pub(crate) const fn new(connection: Connection) -> Self {
        Self {
            connection,
            output: Vec::new(),
        }
    }

    /// Writes `text`, and collects the output until `read` parses a response from it.
    pub(crate) async fn exchange<T>(
        &mut self,
        text: &str,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<T> {
        self.connection.write_all(text.as_bytes()).await?;
        self.connection.flush().await?;
        loop {
            self.receive().await?;
            if let Some(response) = read(&self.output) {
                self.discard_complete_frames();
                return Ok(response);
            }
        }
    }

    /// Cancel safe.
    async fn receive(&mut self) -> io::Result<()> {
        self.output.reserve(BUFFER_BYTES);
        match self.connection.read_buf(&mut self.output).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    fn discard_complete_frames(&mut self) {
        let mut rest = self.output.as_slice();
        while let Some(after) = after_frame(rest) {
            rest = after;
        }
        self.output = rest.to_vec();
    }

    /// Discards the responses to other managers, until the connection ends.
    async fn discard_output(&mut self) {
        while self.receive().await.is_ok() {
            self.discard_complete_frames();
        }
    }
}

fn after_frame(output: &[u8]) -> Option<&[u8]> {
    let (header, rest) = output.split_first_chunk::<HEADER_LENGTH>()?;
    rest.get(usize::try_from(Header::decode(*header).ok()?.length).ok()?..)
}

/// Asks the task that reads an idle connection to hand it over.
type Claim = oneshot::Sender<oneshot::Sender<AttachStream>>;

/// The idle connections of one node, at most one for each container.
#[derive(Debug, Default)]
pub(crate) struct IdleStreams(Mutex<BTreeMap<ContainerId, Claim>>);

impl IdleStreams {
    pub(crate) fn put(&self, container: ContainerId, mut stream: AttachStream) {
        let (claim, claimed): (Claim, _) = oneshot::channel();
        spawn_detached(tracing::Span::none(), async move {
            let taker = tokio::select! {
                // Output that has already arrived is older than the next request.
                biased;
                () = stream.discard_output() => None,
                taker = tokio::time::timeout(IDLE_TIMEOUT, claimed) => taker.ok(),
            };
            if let Some(Ok(taker)) = taker {
                drop(taker.send(stream));
            }
        });
        let mut idle = self.0.lock();
        idle.retain(|_, claim| !claim.is_closed());
        idle.insert(container, claim);
    }

    pub(crate) async fn take(&self, container: ContainerId) -> Option<AttachStream> {
        let claim = self.0.lock().remove(&container)?;
        let (taker, taken) = oneshot::channel();
        claim.send(taker).ok()?;
        taken.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;

    use super::*;

    const AGENT: ContainerId = ContainerId::from_bytes([1; 32]);
    const FRAME: &[u8] = b"\x01\0\0\0\0\0\0\x03old";

    /// Returns a pool with one connection, and the engine's end of that.
    fn idle() -> (IdleStreams, DuplexStream) {
        let idle = IdleStreams::default();
        let (near, far) = tokio::io::duplex(64);
        idle.put(AGENT, AttachStream::new(Box::new(near)));
        (idle, far)
    }

    #[tokio::test(start_paused = true)]
    async fn earlier_output_is_discarded_up_to_a_frames_start() {
        for sent in 0..FRAME.len() {
            let (idle, mut engine) = idle();
            let earlier = [&FRAME.repeat(100), &FRAME[..sent]].concat();
            engine.write_all(&earlier).await.expect("a reader");
            let mut stream = idle.take(AGENT).await.expect("a connection");
            engine.write_all(&FRAME[sent..]).await.expect("a reader");
            let output = stream.exchange("?", |output| Some(output.to_vec())).await;
            assert_eq!(output.expect("a response"), FRAME);
            assert!(idle.take(AGENT).await.is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_ended_connection_is_not_reused() {
        let (idle, engine) = idle();
        drop(engine);
        assert!(idle.take(AGENT).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn an_unused_connection_is_closed() {
        let (idle, mut engine) = idle();
        assert_eq!(engine.read(&mut [0]).await.expect("the end"), 0);
        assert!(idle.take(AGENT).await.is_none());
    }
}
