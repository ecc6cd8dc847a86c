//! Sends a request to the task whose turn it is, on an idle connection if there is one.
//!
//! An HTTP/2 connection also carries one request at a time, as in nginx. So a slow client blocks no other, and a task's
//! limit on concurrent streams never applies.
//!
//! **Invariant**: a request that a task may have seen is sent again only if it is idempotent and has no body. An idle connection
//! keeps no task from stopping.

use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use flotilla_runtime::clock;
use flotilla_runtime::spawn::Connections;
use http::{Request, Response, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::rt::Executor as _;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::body::Body;
use super::socket::{Peer, Socket, Transport};
use super::{Failure, MAX_HEADERS};
use crate::backends::{Backends, Target};
use crate::traffic::Counted;
use crate::{keepalive, lock, tcp};

/// Most times that one request is sent.
const TRIES: usize = 3;
/// Most idle connections to one task.
const IDLE: usize = 256;
/// The time for which an idle connection is kept.
const KEPT: Duration = Duration::from_secs(30);
/// A server may be closing a connection that was idle for longer. Only requests that can be repeated take that risk.
const FRESH: Duration = Duration::from_millis(900);
/// Pause between two looks at the node of a task that has not answered.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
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
    async fn start(transport: Transport, version: Version) -> hyper::Result<Self> {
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

    /// The error has the request if none of it was sent.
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

/// The idle connections to one task. The latest is last.
#[derive(Debug, Default)]
pub(crate) struct Idle(Mutex<Vec<Unused>>);

#[derive(Debug)]
struct Unused {
    sender: Sender,
    since: Instant,
    /// The thread that runs the connection. Any other one would have to wake it for each request.
    thread: ThreadId,
}

impl Idle {
    /// Closes those that were idle for long.
    pub(crate) fn close_old(&self) {
        let now = clock::instant();
        lock(&self.0).retain(|one| !one.sender.is_closed() && now < one.since + KEPT);
    }

    fn take(&self, now: Instant, age: Duration, version: Version) -> Option<Sender> {
        let (thread, mut all) = (thread::current().id(), lock(&self.0));
        let fits = |one: &Unused| {
            one.thread == thread && one.sender.is_ready_for(version) && now < one.since + age
        };
        let at = all.iter().rposition(fits)?;
        Some(all.remove(at).sender)
    }

    fn put(&self, sender: Sender) {
        let unused = Unused {
            sender,
            since: clock::instant(),
            thread: thread::current().id(),
        };
        let mut all = lock(&self.0);
        if all.len() == IDLE {
            all.remove(0);
        }
        all.push(unused);
    }
}

/// A connection to a task that one request uses. It is closed unless it is given back.
#[derive(Debug)]
pub(super) struct Lease {
    target: Target,
    sender: Sender,
    _counted: Counted,
}

impl Lease {
    pub(super) fn give_back(self) {
        if !self.sender.is_closed() {
            self.target.idle.put(self.sender);
        }
    }
}

/// Returns the response of a task, using the request's version of HTTP. `room` limits the connections to all tasks.
pub(super) async fn send(
    backends: &Backends,
    room: &Arc<Semaphore>,
    mut request: Request<Body>,
) -> Result<(Response<Incoming>, Lease), Failure> {
    let (counted, version) = (backends.count(), request.version());
    for tried in 0..TRIES {
        let (now, copy) = (clock::instant(), repeatable(&request));
        let age = if copy.is_some() { KEPT } else { FRESH };
        let first = backends.first(now);
        let idle = first
            .as_ref()
            .filter(|_| tried == 0)
            .and_then(|target| target.idle.take(now, age, version));
        let is_new = idle.is_none();
        let (target, mut sender) = match (first, idle) {
            (Some(target), Some(sender)) => (target, sender),
            (first, _) => Box::pin(open(backends, room, first, version)).await?,
        };
        let unsent = tokio::select! {
            biased;
            sent = sender.send(request) => match sent {
                Ok(response) => return Ok((response, Lease { target, sender, _counted: counted })),
                Err(unsent) => unsent.map(|request| *request),
            },
            () = until_lost(&target), if copy.is_some() && target.host.is_up() => None,
        };
        tracing::debug!(container = %target.backend.container, "a task did not answer a request");
        request = unsent.or(copy).ok_or(Failure::NoAnswer)?;
        if is_new {
            backends.eject(target.backend);
        }
    }
    Err(Failure::NoAnswer)
}

/// A copy of a request that does no harm if it arrives twice.
fn repeatable(request: &Request<Body>) -> Option<Request<Body>> {
    (request.method().is_idempotent() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::new(Body::Own(None));
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.version_mut() = request.version();
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}

async fn until_lost(target: &Target) {
    while target.host.is_up() {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

async fn open(
    backends: &Backends,
    room: &Arc<Semaphore>,
    first: Option<Target>,
    version: Version,
) -> Result<(Target, Sender), Failure> {
    let permit = Arc::clone(room)
        .try_acquire_owned()
        .map_err(|_| Failure::Busy)?;
    let (target, stream) = connect(backends, first).await.ok_or(Failure::NoTask)?;
    let (socket, transport, released) = Socket::share(stream, Peer::Task);
    let host = Arc::clone(&target.host);
    Connections.execute(async move {
        tokio::select! {
            biased;
            _ = released => drop(permit),
            never = keepalive::watch_node(&socket.stream, &host) => match never {},
        }
    });
    let sender = Sender::start(transport, version).await;
    Ok((target, sender.map_err(|_| Failure::NoAnswer)?))
}

/// Connects to `first`, or else to any task. Waits for one that may soon accept.
async fn connect(backends: &Backends, first: Option<Target>) -> Option<(Target, TcpStream)> {
    if let Some(target) = first {
        match tcp::attempt(&target, tcp::ATTEMPT).await {
            Ok(stream) => return Some((target, stream)),
            Err(_) => backends.eject(target.backend),
        }
    }
    let mut waiting = None;
    loop {
        let connected = tcp::connect_now(backends).await;
        if connected.is_some() || !backends.will_answer(&mut waiting).await {
            return connected;
        }
    }
}
