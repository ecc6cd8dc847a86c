//! The link between an agent and the leader: HTTP/2 with the agent as the client. Each connection is a request whose
//! path names its scope, and whose bodies are the connection's bytes.
//!
//! **Invariant**: a connection that is not read delays no other, because the link's window covers those of all streams.

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{Ping, RecvStream, SendStream};
use http::{Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const MAX_STREAMS: u32 = 4096;
const LINK_WINDOW_BYTES: u32 = STREAM_WINDOW_BYTES * MAX_STREAMS;
/// Bytes per read, and the default size of a frame.
const CHUNK_BYTES: usize = 16 << 10;
const MAX_HEADER_BYTES: u32 = 4 << 10;
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for the handshake, and for the response to a ping.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The leader's end of a link. Runs until the link fails or the agent stops responding, and passes each new connection
/// to `admit`.
pub async fn serve(
    link: impl AsyncRead + AsyncWrite + Unpin,
    mut admit: impl FnMut(Client),
) -> io::Result<()> {
    let handshake = h2::server::Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(LINK_WINDOW_BYTES)
        .max_concurrent_streams(MAX_STREAMS)
        // Clients may disconnect in any number.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_header_list_size(MAX_HEADER_BYTES)
        .handshake(link);
    let mut link = timeout(TIMEOUT, handshake)
        .await?
        .map_err(io::Error::other)?;
    let mut pings = link.ping_pong().ok_or(io::ErrorKind::Unsupported)?;
    let heartbeat = async {
        loop {
            sleep(PING_INTERVAL).await;
            timeout(TIMEOUT, pings.ping(Ping::opaque()))
                .await?
                .map_err(io::Error::other)?;
        }
    };
    let accepting = async {
        while let Some(accepted) = link.accept().await {
            let (request, response) = accepted.map_err(io::Error::other)?;
            admit(Client { request, response });
        }
        Ok(())
    };
    tokio::select! {
        biased;
        ended = accepting => ended,
        ended = heartbeat => ended,
    }
}

/// A connection that waits for the leader's decision.
#[derive(Debug)]
pub struct Client {
    request: Request<RecvStream>,
    response: SendResponse<Bytes>,
}

impl Client {
    /// Returns the scope that the agent claims for it.
    pub fn scope(&self) -> &str {
        self.request.uri().path().trim_start_matches('/')
    }

    /// Refuses the connection.
    pub fn refuse(mut self) {
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::FORBIDDEN;
        // The client may be gone.
        let _ = self.response.send_response(response, true);
    }

    /// Accepts the connection, and copies between it and `server` until it ends.
    pub async fn relay(mut self, server: impl AsyncRead + AsyncWrite) {
        if let Ok(send) = self.response.send_response(Response::new(()), false) {
            let receive = self.request.into_body();
            let _ = Stream { send, receive }
                .relay(server, OnClose::Discard)
                .await;
        }
    }
}

/// The agent's end of a link.
#[derive(Debug, Clone)]
pub(crate) struct Dialer(h2::client::SendRequest<Bytes>);

impl Dialer {
    /// Starts a link. It works while the returned future is polled.
    pub(crate) async fn over<S: AsyncRead + AsyncWrite + Unpin>(
        link: S,
    ) -> Result<(Self, h2::client::Connection<S>), h2::Error> {
        let handshake = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(LINK_WINDOW_BYTES)
            .handshake(link);
        let (requests, driver) = handshake.await?;
        Ok((Self(requests), driver))
    }

    /// Opens a stream. Returns `None` if the leader refuses it.
    pub(crate) async fn open(self, scope: &str) -> Result<Option<Stream>, h2::Error> {
        let Ok(request) = Request::post(format!("http://leader/{scope}")).body(()) else {
            return Ok(None);
        };
        let (response, send) = self.0.ready().await?.send_request(request, false)?;
        let (head, receive) = response.await?.into_parts();
        Ok(head.status.is_success().then_some(Stream { send, receive }))
    }
}

/// One connection within a link.
#[derive(Debug)]
pub(crate) struct Stream {
    send: SendStream<Bytes>,
    receive: RecvStream,
}

/// What happens to data for a local end that no longer reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnClose {
    /// The stream is reset, so that a server stops writing for a client that is gone.
    Reset,
    /// It is dropped. A reset would lose the response of a server that has not read the whole request.
    Discard,
}

impl Stream {
    /// Copies between the stream and a container's connection until it ends.
    pub(crate) async fn relay_client(self, client: impl AsyncRead + AsyncWrite) {
        let _ = self.relay(client, OnClose::Reset).await;
    }

    /// Each direction ends on its own, as attach and exec need.
    async fn relay(
        mut self,
        local: impl AsyncRead + AsyncWrite,
        on_close: OnClose,
    ) -> io::Result<()> {
        let (reader, writer) = tokio::io::split(local);
        tokio::try_join!(biased; receive(&mut self.receive, writer, on_close), send(reader, &mut self.send)).map(drop)
    }
}

/// Takes frames as they arrive, because `h2` closes a link that queues too many small ones. The window limits the buffer.
async fn receive(
    from: &mut RecvStream,
    mut to: impl AsyncWrite + Unpin,
    on_close: OnClose,
) -> io::Result<()> {
    let mut pending = BytesMut::new();
    let mut is_open = true;
    loop {
        tokio::select! {
            biased;
            data = from.data(), if is_open => match data {
                Some(data) => pending.extend_from_slice(&data.map_err(io::Error::other)?),
                None => is_open = false,
            },
            written = to.write(&pending), if !pending.is_empty() => {
                let length = match (written, on_close) {
                    (Err(_), OnClose::Discard) => pending.len(),
                    (written, _) => written?,
                };
                pending.advance(length);
                from.flow_control().release_capacity(length).map_err(io::Error::other)?;
            }
            else => break,
        }
    }
    // The local end may be closed already.
    let _ = to.shutdown().await;
    Ok(())
}

/// Ends without an error if the other side stops reading, because what it has sent must still be delivered.
async fn send(mut from: impl AsyncRead + Unpin, to: &mut SendStream<Bytes>) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let length = tokio::select! {
            biased;
            _ = poll_fn(|context| to.poll_reset(context)) => return Ok(()),
            read = from.read(&mut buffer) => read?,
        };
        if length == 0 {
            let _ = to.send_data(Bytes::new(), true);
            return Ok(());
        }
        let mut data = Bytes::copy_from_slice(&buffer[..length]);
        while !data.is_empty() {
            to.reserve_capacity(data.len());
            while to.capacity() == 0 {
                if !matches!(
                    poll_fn(|context| to.poll_capacity(context)).await,
                    Some(Ok(_))
                ) {
                    return Ok(());
                }
            }
            let part = data.split_to(to.capacity().min(data.len()));
            if to.send_data(part, false).is_err() {
                return Ok(());
            }
        }
    }
}
