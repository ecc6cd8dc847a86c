//! Sends a request to the next task, reusing an idle connection if possible.
//!
//! As in nginx, even an HTTP/2 connection carries one request at a time, so a slow client blocks no other and a task's
//! stream limit never applies.
//!
//! **Invariant**: a request that a task may have seen is retried only if it is idempotent and has no body. Idle
//! connections never delay stopping a task.

use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use http::{Request, Response, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::rt::Executor as _;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;

use super::body::Body;
use super::{MAX_HEADERS, OwnResponse};
use crate::backends::Backends;
use crate::runtime::{self, Connections, poll_until};
use crate::socket::{Peer, Socket};
use crate::target::{Connection, Target};
use crate::traffic::ActiveRequest;
use crate::{keepalive, lock, tcp};

/// Maximum number of attempts per request.
const MAX_ATTEMPTS: usize = 3;
/// Maximum number of idle connections to one task.
const MAX_IDLE_CONNECTIONS: usize = 256;
/// The time for which an idle connection is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection that was idle for longer may race with the server closing it, so only retryable requests use it.
const SAFE_REUSE_AGE: Duration = Duration::from_millis(900);
/// How long a relayed connection is reused. Without a limit, a replaced relay could never drain.
const RELAYED_LIFETIME: Duration = Duration::from_secs(15);
/// How often a pending request checks whether its node is down. A signal would make all workers share a lock.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Limit for the size of an HTTP/2 response's headers.
const RESPONSE_HEADER_BYTES: u32 = 256 << 10;

/// The sending side of a connection to a task.
#[derive(Debug)]
enum Sender {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

impl Sender {
    /// Starts a connection. It runs in a task of its own.
    async fn start(
        transport: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        version: Version,
    ) -> hyper::Result<Self> {
        let transport = TokioIo::new(transport);
        // The request or its response gets any error of the connection.
        if version == Version::HTTP_2 {
            let mut builder = http2::Builder::new(Connections);
            builder.max_header_list_size(RESPONSE_HEADER_BYTES);
            let (sender, connection) = builder.handshake(transport).await?;
            Connections.execute(connection);
            return Ok(Self::Http2(sender));
        }
        let mut builder = http1::Builder::new();
        builder.max_headers(MAX_HEADERS);
        let (sender, connection) = builder.handshake(transport).await?;
        Connections.execute(connection.with_upgrades());
        Ok(Self::Http1(sender))
    }

    fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }

    fn is_ready_for(&self, version: Version) -> bool {
        match self {
            Self::Http1(sender) => version != Version::HTTP_2 && sender.is_ready(),
            Self::Http2(sender) => version == Version::HTTP_2 && sender.is_ready(),
        }
    }

    /// Sends a request. On failure, returns it if none of it was written.
    async fn send(
        &mut self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, Option<Box<Request<Body>>>> {
        let sent = match self {
            Self::Http1(sender) => sender.try_send_request(request).await,
            Self::Http2(sender) => sender.try_send_request(request).await,
        };
        sent.map_err(|mut error| error.take_message().map(Box::new))
    }
}

/// A connection to a task.
#[derive(Debug)]
struct Pooled {
    sender: Sender,
    expires: Option<Instant>,
}

impl Pooled {
    fn is_reusable(&self, now: Instant) -> bool {
        !self.sender.is_closed() && self.expires.is_none_or(|at| now < at)
    }
}

/// The idle connections to one task. The latest is last.
#[derive(Debug, Default)]
pub(crate) struct IdlePool(Mutex<Vec<IdleConnection>>);

#[derive(Debug)]
struct IdleConnection {
    connection: Pooled,
    since: Instant,
    /// The thread that runs the connection. Any other one would have to wake it for each request.
    thread: ThreadId,
}

impl IdlePool {
    /// Closes expired connections.
    pub(crate) fn close_old(&self) {
        let now = runtime::instant();
        lock(&self.0)
            .retain(|one| one.connection.is_reusable(now) && now < one.since + IDLE_TIMEOUT);
    }

    fn take(&self, now: Instant, age: Duration, version: Version) -> Option<Pooled> {
        let thread = thread::current().id();
        let mut all = lock(&self.0);
        let fits = |one: &IdleConnection| {
            one.thread == thread
                && one.connection.sender.is_ready_for(version)
                && now < one.since + age
        };
        let at = all.iter().rposition(fits)?;
        Some(all.remove(at).connection)
    }

    fn put(&self, connection: Pooled) {
        let since = runtime::instant();
        if !connection.is_reusable(since) {
            return;
        }
        let unused = IdleConnection {
            connection,
            since,
            thread: thread::current().id(),
        };
        let mut all = lock(&self.0);
        if all.len() == MAX_IDLE_CONNECTIONS {
            all.remove(0);
        }
        all.push(unused);
    }
}

/// A connection checked out for one request. It is closed unless released.
#[derive(Debug)]
pub(super) struct Lease {
    target: Arc<Target>,
    connection: Pooled,
    _active: ActiveRequest,
}

impl Lease {
    pub(super) fn release(self) {
        self.target.idle.put(self.connection);
    }
}

/// Sends a request to a task, using the request's HTTP version. `capacity` limits the connections to all tasks.
pub(super) async fn send(
    backends: &Backends,
    capacity: &Arc<Semaphore>,
    mut request: Request<Body>,
) -> Result<(Response<Incoming>, Lease), OwnResponse> {
    let active = backends.count();
    let version = request.version();
    for tried in 0..MAX_ATTEMPTS {
        let now = runtime::instant();
        let copy = repeatable(&request);
        let age = if copy.is_some() {
            IDLE_TIMEOUT
        } else {
            SAFE_REUSE_AGE
        };
        let first = backends.first(now);
        let idle = first
            .as_ref()
            .filter(|_| tried == 0)
            .and_then(|target| target.idle.take(now, age, version));
        let is_new = idle.is_none();
        let (target, mut connection) = match (first, idle) {
            (Some(target), Some(idle)) => (target, idle),
            (first, _) => Box::pin(open(backends, capacity, first, version)).await?,
        };
        let unsent = tokio::select! {
            biased;
            sent = connection.sender.send(request) => match sent {
                Ok(response) => return Ok((response, Lease { target, connection, _active: active })),
                Err(unsent) => unsent.map(|request| *request),
            },
            () = until_lost(&target), if copy.is_some() && target.host.is_up() => None,
        };
        tracing::debug!(container = %target.backend.container, "upstream request failed");
        request = unsent.or(copy).ok_or(OwnResponse::NoResponse)?;
        if is_new {
            backends.eject(target.backend);
        }
    }
    Err(OwnResponse::NoResponse)
}

/// Clones a request if it is safe to retry.
fn repeatable(request: &Request<Body>) -> Option<Request<Body>> {
    (request.method().is_idempotent() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::new(Body::Local(None));
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.version_mut() = request.version();
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}

async fn until_lost(target: &Target) {
    poll_until(POLL_INTERVAL, || !target.host.is_up()).await;
}

async fn open(
    backends: &Backends,
    capacity: &Arc<Semaphore>,
    first: Option<Arc<Target>>,
    version: Version,
) -> Result<(Arc<Target>, Pooled), OwnResponse> {
    let permit = Arc::clone(capacity)
        .try_acquire_owned()
        .map_err(|_| OwnResponse::Busy)?;
    let (target, stream) = connect(backends, first).await.ok_or(OwnResponse::NoTask)?;
    let (sender, socket, released, expires) = match stream {
        Connection::Plain(stream) => {
            let (socket, transport, released) = Socket::share(stream, Peer::Task);
            (
                Sender::start(transport, version).await,
                socket,
                released,
                None,
            )
        }
        Connection::Relayed(stream) => {
            let expires = Some(runtime::deadline(RELAYED_LIFETIME));
            (
                Sender::start(stream.io, version).await,
                stream.socket,
                stream.released,
                expires,
            )
        }
    };
    let host = Arc::clone(&target.host);
    Connections.execute(async move {
        tokio::select! {
            biased;
            _ = released => drop(permit),
            never = keepalive::watch_node(&socket.stream, &*host) => match never {},
        }
    });
    let sender = sender.map_err(|_| OwnResponse::NoResponse)?;
    Ok((target, Pooled { sender, expires }))
}

/// Connects to `first`, or else to any task. Waits for one that may soon accept.
async fn connect(
    backends: &Backends,
    first: Option<Arc<Target>>,
) -> Option<(Arc<Target>, Connection)> {
    if let Some(target) = first {
        match target.connect(tcp::CONNECT_TIMEOUT).await {
            Ok(stream) => return Some((target, stream)),
            Err(_) => backends.eject(target.backend),
        }
    }
    let mut waiting = None;
    loop {
        let connected = tcp::connect_now(backends).await;
        if connected.is_some() || !backends.wait_for_retry(&mut waiting).await {
            return connected;
        }
    }
}
