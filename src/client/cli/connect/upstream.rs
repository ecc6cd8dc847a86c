//! The connections to one manager.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::Endpoint;
use flotilla_model::admin_api::{MANAGERS, Manager};
use flotilla_runtime::clock;
use flotilla_transport::{Body, Connection, empty, io_cause};
use http::Request;
use http::header::HOST;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::address::{Address, Origin};
use crate::client::{Client, message, read_body, with_timeout};

/// Marks health probes.
pub(super) const PROBE_HEADER: &str = "flotilla-connect-probe";

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// For the first probe on a connection, which over ssh waits for a remote program to start.
pub(super) const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// For a command's only manager. There is no other one to turn to, and new ssh logins would add to a busy host's load.
const ONLY_MANAGER_PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// Short enough that no NAT has forgotten the connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const POOL_MAX: usize = 8;

/// One manager.
pub(super) struct Upstream {
    pub(super) endpoint: Endpoint,
    client: Client,
    /// Connections and their expiry, oldest first. Some are still streaming a response.
    pool: Mutex<Vec<(SendRequest<Body>, Instant)>>,
    /// Probes have their own connection, so that a burst of requests cannot delay them.
    prober: Mutex<Option<SendRequest<Body>>>,
    lost: Arc<Notify>,
    /// True if the endpoint must not be the socket of a `flotilla connect`, which could form a loop.
    must_be_manager: bool,
}

impl Upstream {
    pub(super) fn new(endpoint: Endpoint, must_be_manager: bool) -> Self {
        let address = Address {
            endpoint: endpoint.clone(),
            origin: Origin::Argument,
        };
        Self {
            endpoint,
            client: Client::new(address),
            pool: Mutex::default(),
            prober: Mutex::default(),
            lost: Arc::default(),
            must_be_manager,
        }
    }

    /// Opens a byte stream.
    pub(super) async fn dial(&self) -> io::Result<Connection> {
        self.client.connect().await
    }

    /// Returns an idle HTTP connection, or opens one.
    pub(super) async fn acquire(&self) -> io::Result<SendRequest<Body>> {
        self.expire();
        let idle = {
            let mut pool = self.pool.lock();
            let index = pool.iter().rposition(|(sender, _)| sender.is_ready());
            index.map(|index| pool.remove(index))
        };
        match idle {
            Some((sender, _)) => Ok(sender),
            None => self.open().await,
        }
    }

    /// Keeps a connection for reuse once its response has ended.
    pub(super) fn release(&self, sender: SendRequest<Body>) {
        let mut pool = self.pool.lock();
        if pool.len() == POOL_MAX {
            pool.remove(0);
        }
        pool.push((sender, clock::deadline(IDLE_TIMEOUT)));
    }

    /// Stops reusing the present connections. Responses in progress continue.
    pub(super) fn close_idle(&self) {
        self.pool.lock().clear();
        self.prober.lock().take();
    }

    /// Ends all requests and streams.
    pub(super) fn close_all(&self) {
        self.lost.notify_waiters();
    }

    /// Resolves at the next [`Self::close_all`].
    pub(super) fn lost(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.lost).notified_owned()
    }

    /// Returns the manager's view of the cluster, which it serves without the leader.
    pub(super) async fn probe(&self, is_only_manager: bool) -> io::Result<Vec<Manager>> {
        self.expire();
        let open = self.prober.lock().take().filter(SendRequest::is_ready);
        let (mut sender, timeout) = match open {
            Some(sender) => (sender, PROBE_TIMEOUT),
            None => (self.open().await?, FIRST_PROBE_TIMEOUT),
        };
        let timeout = if is_only_manager {
            ONLY_MANAGER_PROBE_TIMEOUT
        } else {
            timeout
        };
        let mut request = Request::get(MANAGERS).header(HOST, "localhost");
        if self.must_be_manager {
            request = request.header(PROBE_HEADER, "1");
        }
        let request = request.body(empty()).map_err(io::Error::other)?;
        let round_trip = async {
            let response = sender.send_request(request).await;
            read_body(response.map_err(|error| io_cause(&error))?.into_body()).await
        };
        let body = with_timeout(timeout, round_trip).await?;
        *self.prober.lock() = Some(sender);
        serde_json::from_slice(&body).map_err(|_| match message(&body) {
            Some(message) if message != "page not found" => io::Error::other(message),
            _ => io::Error::other("not a Flotilla manager"),
        })
    }

    async fn open(&self) -> io::Result<SendRequest<Body>> {
        self.client.open(|| self.lost()).await
    }

    fn expire(&self) {
        let now = clock::instant();
        self.pool
            .lock()
            .retain(|(sender, expiry)| !sender.is_closed() && now < *expiry);
    }
}
