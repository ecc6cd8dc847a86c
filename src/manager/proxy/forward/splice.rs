//! Splices hijacked connections (attach, exec, BuildKit) in both directions, propagating half-closes.
//!
//! **Invariant**: nothing is parsed or accumulated here, and a running stream never times out.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use bytes::BytesMut;
use flotilla_engine::Host;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::{Body, empty};
use http::header::UPGRADE;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::ext::ReasonPhrase;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::forward::exchange::Exchange;
use crate::forward::reply::{Outcome, Reply, from_engine, strip_hop_by_hop};

/// Size of the buffer of each direction.
const BUFFER_BYTES: usize = 64 << 10;
/// How long a client's input is discarded after the end of a stream.
const LINGER: Duration = Duration::from_secs(2);

/// Records that the connection to an engine broke. A raw stream has no way to tell its client so.
#[derive(Debug, Clone, Default)]
pub(crate) struct Interruption(Arc<AtomicBool>);

impl Interruption {
    /// Returns true once after an interruption.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// Returns true if the client requests an upgrade.
pub(crate) fn wants_upgrade(headers: &HeaderMap) -> bool {
    headers.contains_key(UPGRADE)
}

/// Sends the request on a dedicated connection. Splices the connections if the engine switches protocols, and returns
/// its response otherwise.
pub(crate) async fn upgrade(
    host: &Arc<Host>,
    target: &str,
    mut exchange: Exchange,
    guard: impl Send + 'static,
    interruption: Option<Interruption>,
) -> Outcome {
    let client_side = hyper::upgrade::on(&mut exchange.request);
    let response = send(host, target, exchange).await.map_err(from_engine);
    // The docker CLI shows only the status of a rejected upgrade.
    let response = response.inspect_err(|error| {
        tracing::warn!(error = error.message, "cannot open a stream to the engine");
    })?;
    Ok(hijack_connection(
        host,
        response,
        client_side,
        guard,
        interruption,
    ))
}

/// Sends a request that may be upgraded, and returns the engine's response.
pub(crate) async fn send(
    host: &Host,
    target: &str,
    exchange: Exchange,
) -> Result<Response<Incoming>, flotilla_engine::Error> {
    host.send_upgradable(exchange.version, target, upstream(exchange))
        .await
}

/// Returns a client's request with its headers, for an engine.
pub(crate) fn upstream(exchange: Exchange) -> Request<Body> {
    let (parts, body) = exchange.request.into_parts();
    let mut upstream = Request::new(body);
    *upstream.method_mut() = parts.method;
    *upstream.headers_mut() = parts.headers;
    upstream
}

/// Joins the client's and the engine's connections if the engine has switched protocols. Returns the response for the
/// client.
pub(crate) fn hijack_connection(
    host: &Arc<Host>,
    response: Response<Incoming>,
    client_side: OnUpgrade,
    guard: impl Send + 'static,
    interruption: Option<Interruption>,
) -> Reply {
    let span = tracing::debug_span!("splice", node = %host.info.name);
    let host = Arc::clone(host);
    let lost = async move { host.lost().await.to_string() };
    hijack_until(lost, span, response, client_side, guard, interruption)
}

/// Like [`hijack_connection`], for any engine. The connections are closed when `lost` returns its reason.
pub(crate) fn hijack_until(
    lost: impl Future<Output = String> + Send + 'static,
    span: tracing::Span,
    mut response: Response<Incoming>,
    client_side: OnUpgrade,
    guard: impl Send + 'static,
    interruption: Option<Interruption>,
) -> Reply {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let mut reply = response.map(|body| body.map_err(Into::into).boxed_unsync());
        strip_hop_by_hop(reply.headers_mut());
        return reply;
    }
    let engine_side = hyper::upgrade::on(&mut response);
    spawn_detached(span, async move {
        let _guard = guard;
        let (client, engine) = match tokio::try_join!(client_side, engine_side) {
            Ok(both) => both,
            Err(error) => {
                return tracing::debug!(%error, "a connection did not switch protocols");
            }
        };
        join_until(
            lost,
            TokioIo::new(client),
            TokioIo::new(engine),
            interruption,
        )
        .await;
    });
    let mut reply = Response::new(empty());
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *reply.headers_mut() = std::mem::take(response.headers_mut());
    // The engine's reason phrase is `UPGRADED`.
    if let Some(reason) = response.extensions_mut().remove::<ReasonPhrase>() {
        reply.extensions_mut().insert(reason);
    }
    reply
}

/// Joins two streams until both directions have ended or the node is lost. If the engine stops reading, only that
/// direction ends: its remaining output still reaches the client.
pub(crate) async fn join<A, B>(
    host: &Host,
    client: A,
    engine: B,
    interruption: Option<Interruption>,
) where
    A: AsyncRead + AsyncWrite + Unpin,
    B: AsyncRead + AsyncWrite + Unpin,
{
    join_until(
        async { host.lost().await.to_string() },
        client,
        engine,
        interruption,
    )
    .await;
}

async fn join_until<A, B>(
    lost: impl Future<Output = String>,
    client: A,
    engine: B,
    interruption: Option<Interruption>,
) where
    A: AsyncRead + AsyncWrite + Unpin,
    B: AsyncRead + AsyncWrite + Unpin,
{
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_engine, mut to_engine) = tokio::io::split(engine);
    let has_input = AtomicBool::new(false);
    let up = async {
        let on_data = || has_input.store(true, Ordering::Relaxed);
        let copied = copy(&mut from_client, &mut to_engine, on_data).await;
        match copied {
            Ok(()) | Err(Broken::Write(_)) => Ok(()),
            Err(Broken::Read(error)) => Err(error),
        }
    };
    let down = async {
        match copy(&mut from_engine, &mut to_client, || ()).await {
            Ok(()) => Ok(()),
            Err(Broken::Write(error)) => Err(error),
            Err(Broken::Read(error)) => {
                // An engine also resets the connection if a process ends without having read all its input.
                let may_be_complete = has_input.load(Ordering::Relaxed)
                    && !matches!(
                        error.kind(),
                        io::ErrorKind::ConnectionAborted | io::ErrorKind::TimedOut
                    );
                if let Some(interruption) = interruption.filter(|_| !may_be_complete) {
                    interruption.0.store(true, Ordering::Relaxed);
                }
                Err(error)
            }
        }
    };
    let copied = tokio::select! {
        biased;
        copied = async { tokio::try_join!(up, down) } => copied.map(drop),
        why = lost => Err(io::Error::other(why)),
    };
    if let Err(error) = copied {
        tracing::debug!(%error, "stream failed");
    }
    // Closing a socket that has unread input resets it, and the client may then miss the end of the output.
    // The server's lingering close cannot discard the input: it starts when the output ends, and the engine may still want input.
    if has_input.load(Ordering::Relaxed) {
        let discard = async {
            // It may be shut down already.
            let _ = to_client.shutdown().await;
            tokio::io::copy(&mut from_client, &mut tokio::io::sink()).await
        };
        let _ = tokio::time::timeout(LINGER, discard).await;
    }
}

/// The side of a copy that failed.
enum Broken {
    Read(io::Error),
    Write(io::Error),
}

/// Copies until the reading side ends, then ends the writing side.
async fn copy<R, W>(from: &mut R, to: &mut W, on_data: impl Fn()) -> Result<(), Broken>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
    loop {
        buffer.clear();
        buffer.reserve(BUFFER_BYTES);
        if from.read_buf(&mut buffer).await.map_err(Broken::Read)? == 0 {
            return to.shutdown().await.map_err(Broken::Write);
        }
        on_data();
        to.write_all(&buffer).await.map_err(Broken::Write)?;
        to.flush().await.map_err(Broken::Write)?;
    }
}

/// Returns the engine's error for an upgrade request without a protocol.
pub(crate) fn no_upgrade() -> ApiError {
    ApiError::bad_parameter("no upgrade proto in request")
}
