//! Sends a request to the task whose turn it is, on an idle connection if there is one.
//!
//! **Invariant**: a request that a task may have seen is sent again only if it is idempotent and has no body. An idle connection
//! keeps no task from stopping.

use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use http::{Request, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::rt::Executor as _;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::body::Body;
use super::{Failure, tune};
use crate::balance::backends::{Backends, Target};
use crate::balance::traffic::Counted;
use crate::balance::{lock, tcp};
use crate::clock;
use crate::tasks::Connections;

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

type Sender = SendRequest<Body>;

/// The idle connections to one task. The latest is last.
#[derive(Debug, Default)]
pub(in crate::balance) struct Idle(Mutex<Vec<Unused>>);

#[derive(Debug)]
struct Unused {
    sender: Sender,
    since: Instant,
    /// The thread that runs the connection. Any other one would have to wake it for each request.
    thread: ThreadId,
}

impl Idle {
    /// Closes those that were idle for long.
    pub(in crate::balance) fn close_old(&self) {
        let now = clock::instant();
        lock(&self.0).retain(|one| !one.sender.is_closed() && now < one.since + KEPT);
    }

    fn take(&self, now: Instant, age: Duration) -> Option<Sender> {
        let (thread, mut all) = (thread::current().id(), lock(&self.0));
        let fits =
            |one: &Unused| one.thread == thread && one.sender.is_ready() && now < one.since + age;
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

/// Returns the response of a task. `room` limits the connections to all tasks.
pub(super) async fn send(
    backends: &Backends,
    room: &Arc<Semaphore>,
    mut request: Request<Body>,
) -> Result<(Response<Incoming>, Lease), Failure> {
    let counted = backends.count();
    for tried in 0..TRIES {
        let (now, copy) = (clock::instant(), repeatable(&request));
        let age = if copy.is_some() { KEPT } else { FRESH };
        let first = backends.first(now);
        let idle = first
            .as_ref()
            .filter(|_| tried == 0)
            .and_then(|target| target.idle.take(now, age));
        let is_new = idle.is_none();
        let (target, mut sender) = match (first, idle) {
            (Some(target), Some(sender)) => (target, sender),
            (first, _) => Box::pin(open(backends, room, first)).await?,
        };
        let unsent = tokio::select! {
            biased;
            sent = sender.try_send_request(request) => match sent {
                Ok(response) => return Ok((response, Lease { target, sender, _counted: counted })),
                Err(mut error) => error.take_message(),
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
) -> Result<(Target, Sender), Failure> {
    let permit = Arc::clone(room)
        .try_acquire_owned()
        .map_err(|_| Failure::Busy)?;
    let (target, stream) = connect(backends, first).await.ok_or(Failure::NoTask)?;
    tune(&stream);
    let shaken = http1::handshake::<_, Body>(TokioIo::new(stream)).await;
    let (sender, connection) = shaken.map_err(|_| Failure::NoAnswer)?;
    Connections.execute(async move {
        // The request or its response gets any error.
        let _ = connection.with_upgrades().await;
        drop(permit);
    });
    Ok((target, sender))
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
