//! Sends requests to a healthy manager. Each manager is probed in the background.
//!
//! **Invariant**: a request is repeated only if none of it was written, or if it is a read without a response.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use flotilla_model::Endpoint;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_runtime::wait::{either, wait_until};
use flotilla_transport::{Body, Connection, HostProbe, empty, io_cause};
use futures_util::future::join_all;
use http::header::{HOST, TRANSFER_ENCODING};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::roster::{Endpoints, Roster};
use super::splice::splice;
use super::upstream::Upstream;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval for a manager that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long probes must fail before open requests are given up. Streams survive a shorter outage.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(12);

/// A request that got no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Nothing was changed.
    #[error("no manager responds: {}", .0.join("; "))]
    Unreachable(Vec<String>),
    /// A change was sent, at least in part.
    #[error(
        "the request to {manager} was interrupted and may have been carried out; check before you repeat it: {source}"
    )]
    Interrupted { manager: String, source: io::Error },
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self::unavailable(format!("flotilla connect: {error}"))
    }
}

/// The managers of one cluster. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Managers(Arc<Shared>);

struct Shared {
    roster: Mutex<Roster>,
    upstreams: Mutex<BTreeMap<Endpoint, Arc<Upstream>>>,
    changed: Notify,
    /// False for a command, which may reach the cluster through a `flotilla connect`.
    must_be_managers: bool,
}

impl Managers {
    /// Connects to the first manager that responds, which also determines the cluster.
    pub(super) async fn connect(endpoints: Endpoints) -> Result<Self, Error> {
        Self::open(endpoints, true).await
    }

    async fn open(endpoints: Endpoints, must_be_managers: bool) -> Result<Self, Error> {
        let managers = Self(Arc::new(Shared {
            must_be_managers,
            roster: Mutex::new(Roster::new(endpoints.clone())),
            upstreams: Mutex::default(),
            changed: Notify::new(),
        }));
        for endpoint in endpoints.all() {
            if managers.probe(&managers.upstream(endpoint)).await.is_ok() {
                return Ok(managers);
            }
        }
        Err(managers.unreachable())
    }

    /// Connects to one manager, or to a `flotilla connect`.
    pub(crate) async fn at(endpoint: Endpoint) -> Result<Self, Error> {
        let endpoints = Endpoints {
            named: vec![endpoint],
            ..Endpoints::default()
        };
        Self::open(endpoints, false).await
    }

    /// Sends a request, whose URI is a path, and streams both bodies. If the manager accepts a client's upgrade, their
    /// connections are joined once the client has the response.
    pub(crate) async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        let (mut parts, mut body) = request.into_parts();
        let upgrade = parts.extensions.remove::<OnUpgrade>();
        parts.headers.remove(TRANSFER_ENCODING);
        parts
            .headers
            .entry(HOST)
            .or_insert(HeaderValue::from_static("localhost"));
        let is_read = parts.method.is_safe() && body.is_end_stream();
        for _ in 0..self.attempts() {
            let upstream = self.choose().await?;
            let mut sender = match upstream.acquire().await {
                Ok(sender) => sender,
                Err(error) => {
                    self.failed(&upstream, &error);
                    continue;
                }
            };
            let request = Request::from_parts(parts.clone(), std::mem::replace(&mut body, empty()));
            let is_replaced = || self.0.roster.lock().is_replaced(&upstream.endpoint);
            let result = tokio::select! {
                biased;
                result = sender.try_send_request(request) => result,
                () = self.until(is_replaced), if is_read => continue,
            };
            let mut error = match result {
                Ok(response) => {
                    upstream.release(sender);
                    return Ok(relay(response, upgrade, &upstream));
                }
                Err(error) => error,
            };
            let unsent = error.take_message();
            let source = io_cause(&error.into_error());
            match unsent {
                Some(request) => body = request.into_body(),
                None if is_read => {}
                // The client may have aborted its upload, so the manager's health is left to the probes.
                None => {
                    let manager = upstream.endpoint.shown();
                    return Err(Error::Interrupted { manager, source });
                }
            }
            self.failed(&upstream, &source);
        }
        Err(self.unreachable())
    }

    /// Opens a byte stream to a manager.
    pub(super) async fn dial(&self) -> Result<(Arc<Upstream>, Connection), Error> {
        for _ in 0..self.attempts() {
            let upstream = self.choose().await?;
            match upstream.dial().await {
                Ok(connection) => return Ok((upstream, connection)),
                Err(error) => self.failed(&upstream, &error),
            }
        }
        Err(self.unreachable())
    }

    /// Returns all known managers.
    pub(super) fn endpoints(&self) -> Endpoints {
        self.0.roster.lock().endpoints.clone()
    }

    /// Returns the manager that gets new requests, if any responds.
    pub(super) fn current(&self) -> Option<Endpoint> {
        self.0.roster.lock().current.clone()
    }

    /// Returns an error with each manager's last failure.
    pub(super) fn unreachable(&self) -> Error {
        Error::Unreachable(self.0.roster.lock().failures())
    }

    /// Waits for a condition on the managers' health.
    pub(super) async fn until(&self, condition: impl FnMut() -> bool) {
        wait_until(|| self.0.changed.notified(), condition).await;
    }

    /// One for each manager, and one for a stale connection.
    fn attempts(&self) -> usize {
        self.0.roster.lock().endpoints.all().count() + 1
    }

    /// Returns the current manager. If there is none, probes at once, so that one which has just restarted is found.
    async fn choose(&self) -> Result<Arc<Upstream>, Error> {
        if self.current().is_none() {
            let upstreams = self.upstreams();
            let probes = join_all(upstreams.iter().map(|it| self.probe(it)));
            either(probes, self.until(|| self.current().is_some())).await;
        }
        let current = self.current().ok_or_else(|| self.unreachable())?;
        Ok(self.upstream(&current))
    }

    async fn probe(&self, upstream: &Upstream) -> io::Result<()> {
        let is_only_manager = !self.0.must_be_managers && self.endpoints().all().count() == 1;
        let members = upstream
            .probe(is_only_manager)
            .await
            .inspect_err(|error| self.failed(upstream, error))?;
        self.0.roster.lock().responded(&upstream.endpoint, &members);
        self.0.changed.notify_waiters();
        // Starts monitoring those that were just discovered.
        self.upstreams();
        Ok(())
    }

    fn failed(&self, upstream: &Upstream, error: &io::Error) {
        upstream.close_idle();
        self.0
            .roster
            .lock()
            .failed(&upstream.endpoint, error.to_string());
        self.0.changed.notify_waiters();
    }

    fn upstreams(&self) -> Vec<Arc<Upstream>> {
        self.endpoints().all().map(|it| self.upstream(it)).collect()
    }

    /// Returns the connections to a manager, and monitors it from the first call on.
    fn upstream(&self, endpoint: &Endpoint) -> Arc<Upstream> {
        let mut upstreams = self.0.upstreams.lock();
        Arc::clone(upstreams.entry(endpoint.clone()).or_insert_with(|| {
            let upstream = Arc::new(Upstream::new(endpoint.clone(), self.0.must_be_managers));
            spawn_detached(
                tracing::Span::none(),
                monitor(Arc::downgrade(&self.0), Arc::clone(&upstream)),
            );
            upstream
        }))
    }
}

/// Probes a manager until it has left the cluster and stopped responding.
async fn monitor(shared: Weak<Shared>, upstream: Arc<Upstream>) {
    let mut interval = PROBE_INTERVAL;
    let mut deadline = None;
    loop {
        tokio::time::sleep(interval).await;
        let Some(managers) = shared.upgrade().map(Managers) else {
            return;
        };
        let result = managers.probe(&upstream).await;
        if result.is_err()
            && !managers
                .endpoints()
                .all()
                .any(|it| *it == upstream.endpoint)
        {
            managers.0.upstreams.lock().remove(&upstream.endpoint);
            return upstream.close_all();
        }
        interval = if result.is_ok() {
            PROBE_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        // A manager that refuses connections may be finishing its requests before it stops.
        deadline = (HostProbe::of(&result) == HostProbe::Silent)
            .then(|| deadline.unwrap_or_else(|| clock::deadline(SILENCE_TIMEOUT)));
        if deadline.is_some_and(|deadline| deadline <= clock::instant()) {
            upstream.close_all();
        }
    }
}

/// Prepares a manager's response for the client.
fn relay(
    mut response: Response<Incoming>,
    client: Option<OnUpgrade>,
    upstream: &Upstream,
) -> Response<Body> {
    if let Some(client) = client
        && response.status() == StatusCode::SWITCHING_PROTOCOLS
    {
        let manager = hyper::upgrade::on(&mut response);
        let lost = upstream.lost();
        spawn_detached(tracing::Span::none(), async move {
            if let Ok((client, manager)) = tokio::try_join!(client, manager) {
                splice(TokioIo::new(client), TokioIo::new(manager), lost).await;
            }
        });
    }
    response.headers_mut().remove(TRANSFER_ENCODING);
    response.map(|body| body.map_err(Into::into).boxed_unsync())
}
