//! The relay's format inside TLS. A frame is a 16-bit length and that many bytes: a JSON message or a datagram. After
//! [`Message::Connected`], TCP data follows without frames.

use std::io;
use std::pin::pin;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::linger::is_reset;
use crate::protocol::{Backend, PortId, Protocol, ShortId};
use crate::tcp::AFTER_RESET;

/// A task's published port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Destination {
    pub(crate) node: String,
    pub(crate) container: ShortId,
    pub(crate) port: PortId,
    /// See [`Backend::is_public`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_public: bool,
}

impl Destination {
    pub(super) fn of(backend: &Backend, protocol: Protocol) -> Self {
        Self {
            node: backend.node.clone(),
            container: backend.container,
            is_public: backend.is_public,
            port: PortId {
                protocol,
                number: backend.port,
            },
        }
    }
}

/// A message. Relays of different versions exchange these. A refusal closes the connection.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Message {
    Connect(Destination),
    Connected,
    /// Makes the connection a link.
    Link,
    /// Lists the nodes behind NAT to which the sender forwards.
    Heartbeat(Vec<String>),
    /// On a link, requests a connection. That connection begins with the same message.
    ConnectBack(u64),
}

impl Message {
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        Ok(serde_json::from_slice(&read_frame(from).await?)?)
    }

    pub(super) async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        write_frame(to, &serde_json::to_vec(self)?).await
    }
}

pub(crate) async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; from.read_u16().await?.into()];
    from.read_exact(&mut frame).await?;
    Ok(frame)
}

pub(crate) async fn write_frame(
    to: &mut (impl AsyncWrite + Unpin),
    frame: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(frame.len()).map_err(io::Error::other)?;
    to.write_all(&[&length.to_be_bytes(), frame].concat())
        .await?;
    to.flush().await
}

/// Copies both ways until both directions have ended, or one has failed.
pub(crate) async fn copy_both(
    a: impl AsyncRead + AsyncWrite,
    b: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let (from_a, to_a) = tokio::io::split(a);
    let (from_b, to_b) = tokio::io::split(b);
    let up = pin!(copy(from_a, to_b));
    let down = pin!(copy(from_b, to_a));
    match futures_util::future::select(up, down).await.factor_first() {
        (Ok(()), other) => other.await,
        // A server that rejects an upload responds, and then resets the connection.
        (Err(error), other) if is_reset(&error) => {
            let _ = tokio::time::timeout(AFTER_RESET, other).await;
            Err(error)
        }
        (failed, _) => failed,
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let copied = tokio::io::copy(&mut from, &mut to).await;
    if copied.as_ref().err().is_none_or(is_reset) {
        to.shutdown().await?;
    }
    copied.map(drop)
}

/// Parses bytes as relay messages, for fuzzers. Panics if one does not survive being written and read again.
pub fn fuzz(mut bytes: &[u8]) {
    use futures_util::FutureExt as _;
    while let Some(Ok(message)) = Message::read(&mut bytes).now_or_never() {
        let mut written = Vec::new();
        if let Some(Ok(())) = message.write(&mut written).now_or_never() {
            let read = Message::read(&mut &written[..]).now_or_never();
            assert_eq!(read.and_then(Result::ok), Some(message));
        }
    }
}
