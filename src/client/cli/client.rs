//! An HTTP client for a running manager.
//!
//! **Invariant**: every wait has a timeout. Connection errors name the address and explain how to change it.
//!
//! **Invariant**: with a version check, a manager that is too old gets no change, and supplies only a backup.

use std::future::{Future, pending};
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use flotilla_model::Endpoint;
use flotilla_model::admin_api::{BACKUP, MANAGERS};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_runtime::wait::either;
use flotilla_transport::{
    Body, Connection, Dial, DialFactory as _, Transports, connect_local, full, io_cause,
};
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::sync::OnceCell;

use crate::address::{self, Address};
use crate::command::Error as CommandError;
use crate::connect::Managers;
use crate::environment::ROOT_SOCKET;
use crate::version::{OLDEST_SUPPORTED, is_too_old};

/// A running manager accepts connections immediately.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// An SSH login to a distant host can be slow.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Allows for adding a node, which waits for its engine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// For dashboard requests and rotations. Creating a container can include an image pull.
const LONG_TIMEOUT: Duration = Duration::from_secs(600);
/// A list of thousands of nodes takes a few megabytes.
const RESPONSE_MAX_BYTES: usize = 64 << 20;

/// A failed request to a manager.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The manager's address is unknown.
    #[error(transparent)]
    Address(#[from] address::Error),
    /// The manager is unreachable.
    #[error(
        "no manager responds at {address}: {source} (is `flotilla serve` running? set its address with --host or FLOTILLA_HOST)"
    )]
    Unreachable {
        /// The address.
        address: Address,
        /// The operating system's error.
        source: io::Error,
    },
    /// The server is not a manager.
    #[error(
        "the server at {address} is not a Flotilla manager: use --host or set FLOTILLA_HOST to the manager's address"
    )]
    NotAManager {
        /// The address.
        address: Address,
    },
    /// The manager is older than the previous release.
    #[error(
        "the manager at {address} is older than version {OLDEST_SUPPORTED}: run `flotilla backup FILE`, stop all \
         managers, upgrade each, and start them again. Containers keep running meanwhile"
    )]
    TooOld {
        /// The address.
        address: Address,
    },
    /// The manager rejected the request.
    #[error("{message}")]
    Refused {
        /// The HTTP status.
        status: StatusCode,
        /// The manager's explanation.
        message: String,
    },
    /// The request's body has no JSON form.
    #[error("cannot encode the request: {0}")]
    Encode(#[source] serde_json::Error),
}

/// A client for the manager at one address. Each request opens its own connection.
#[derive(Debug, Clone)]
pub(super) struct Client {
    address: Address,
    /// Cached so that all connections share one SSH login.
    dialler: Arc<OnceLock<Arc<dyn Dial>>>,
    /// The response timeout.
    timeout: Duration,
    /// Set once the manager's version is accepted, and shared by all clones. `None` accepts every server.
    version_check: Option<Arc<OnceCell<()>>>,
}

impl Client {
    /// Creates a client for an engine or a manager of any version. Does not connect yet.
    pub(super) fn new(address: Address) -> Self {
        Self {
            address,
            dialler: Arc::default(),
            timeout: RESPONSE_TIMEOUT,
            version_check: None,
        }
    }

    /// Makes the client refuse a manager that is too old.
    pub(super) fn with_version_check(self) -> Self {
        Self {
            version_check: Some(Arc::default()),
            ..self
        }
    }

    /// Creates a client for a manager. An ssh address without a path leads to the host's Docker socket, so unless a
    /// manager listens there, the manager's default socket is used.
    pub(super) async fn of_manager(mut address: Address) -> Self {
        let given = Self::new(address.clone()).with_version_check();
        let Endpoint::Ssh {
            socket: socket @ None,
            ..
        } = &mut address.endpoint
        else {
            return given;
        };
        if let Ok(_) | Err(Error::Refused { .. }) = given
            .send_unchecked(Method::GET, MANAGERS, Bytes::new())
            .await
        {
            return given;
        }
        *socket = Some(ROOT_SOCKET.to_owned());
        Self::new(address).with_version_check()
    }

    /// Fails if the manager is too old. Only the first successful call sends a request.
    pub(super) async fn check_version(&self) -> Result<(), Error> {
        let Some(check) = &self.version_check else {
            return Ok(());
        };
        let read = async || {
            let body = self.send_unchecked(Method::GET, "/version", Bytes::new());
            match is_too_old(&self.decode(&body.await?)?) {
                true => Err(Error::TooOld {
                    address: self.address.clone(),
                }),
                false => Ok(()),
            }
        };
        check.get_or_try_init(|| Box::pin(read())).await.copied()
    }

    /// Returns the manager's address.
    pub(super) const fn address(&self) -> &Address {
        &self.address
    }

    /// Opens connections that stream bodies and fail over to other managers.
    pub(super) async fn managers(&self) -> anyhow::Result<Managers> {
        self.check_version().await?;
        Ok(Managers::at(self.address.endpoint.clone()).await?)
    }

    /// Returns a client for requests that may take minutes.
    pub(super) fn with_long_timeout(&self) -> Self {
        Self {
            timeout: LONG_TIMEOUT,
            ..self.clone()
        }
    }

    /// Gets the value at a path.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.fetch_json(Method::GET, path, Bytes::new()).await
    }

    /// Posts JSON and decodes the response.
    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl serde::Serialize,
    ) -> Result<T, Error> {
        let body = serde_json::to_vec(body).map_err(Error::Encode)?;
        self.fetch_json(Method::POST, path, body.into()).await
    }

    /// Posts an empty request and discards the response body.
    pub(super) async fn post_empty(&self, path: &str) -> Result<(), Error> {
        self.send(Method::POST, path, Bytes::new()).await.map(drop)
    }

    /// Deletes the object at a path.
    pub(super) async fn delete(&self, path: &str) -> Result<(), Error> {
        self.send(Method::DELETE, path, Bytes::new())
            .await
            .map(drop)
    }

    /// Deletes the object at a path, and returns the response.
    pub(super) async fn delete_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.fetch_json(Method::DELETE, path, Bytes::new()).await
    }

    async fn fetch_json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, Error> {
        self.decode(&self.send(method, path, body).await?)
    }

    /// Parses the body of a successful response.
    pub(super) fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(body).map_err(|_| self.not_a_manager())
    }

    /// Streams a response body to a writer.
    pub(super) async fn download(
        &self,
        path: &str,
        to: &mut dyn Write,
    ) -> Result<(), CommandError> {
        // The upgrade of an old cluster begins with a backup.
        if path != BACKUP {
            self.check_version().await?;
        }
        let request = self.request(Method::GET, path, Bytes::new())?;
        let mut failed = None;
        let read = async |response: Response<Incoming>| {
            let (parts, mut body) = response.into_parts();
            if !parts.status.is_success() {
                return Ok((parts.status, read_body(body).await?));
            }
            while let Some(frame) = with_timeout(RESPONSE_TIMEOUT, next_frame(&mut body)).await? {
                if let Err(error) = to.write_all(&frame) {
                    failed = Some(error);
                    break;
                }
            }
            Ok((parts.status, Bytes::new()))
        };
        let result = match self.open(pending).await {
            Ok(sender) => exchange(sender, request, self.timeout, read).await,
            Err(error) => Err(error),
        };
        self.check_status(result)?;
        match failed {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Forwards a browser's request and returns the streaming response.
    pub(super) async fn forward(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Incoming>, Error> {
        let round_trip = async {
            let mut sender = self.open(pending).await?;
            let request = request.map(|body| body.map_err(Into::into).boxed_unsync());
            sender
                .send_request(request)
                .await
                .map_err(|error| io_cause(&error))
        };
        let response = with_timeout(LONG_TIMEOUT, round_trip).await;
        response.map_err(|source| Error::Unreachable {
            address: self.address.clone(),
            source,
        })
    }

    /// Sends a request and returns the body of a successful response.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        if method != Method::GET {
            self.check_version().await?;
            return self.send_unchecked(method, path, body).await;
        }
        // A read changes nothing, so it need not wait for the check.
        let response = Box::pin(self.send_unchecked(method, path, body));
        match tokio::join!(self.check_version(), response) {
            (Err(error @ Error::TooOld { .. }), _) | (_, Err(error)) | (Err(error), _) => {
                Err(error)
            }
            (Ok(()), Ok(body)) => Ok(body),
        }
    }

    async fn send_unchecked(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        let request = self.request(method, path, body)?;
        let read = async |response: Response<Incoming>| {
            let status = response.status();
            Ok((status, read_body(response.into_body()).await?))
        };
        let result = match self.open(pending).await {
            Ok(sender) => {
                with_timeout(self.timeout, exchange(sender, request, self.timeout, read)).await
            }
            Err(error) => Err(error),
        };
        self.check_status(result)
    }

    fn request(&self, method: Method, path: &str, body: Bytes) -> Result<Request<Body>, Error> {
        let mut request = Request::new(full(body));
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().map_err(|_| self.not_a_manager())?;
        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::from_static("localhost"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(request)
    }

    /// Returns the body of a successful response, or converts the failure to an error.
    fn check_status(&self, result: io::Result<(StatusCode, Bytes)>) -> Result<Bytes, Error> {
        let (status, body) = result.map_err(|source| Error::Unreachable {
            address: self.address.clone(),
            source,
        })?;
        if status.is_success() {
            return Ok(body);
        }
        match message(&body) {
            // An engine answers an unknown path with this message.
            Some(message) if message != "page not found" => Err(Error::Refused { status, message }),
            _ => Err(self.not_a_manager()),
        }
    }

    /// Opens an HTTP connection. It lasts until its sender and its last response are dropped, or until the signal that
    /// `cancellation` returns.
    pub(super) async fn open<F: Future<Output = ()> + Send + 'static>(
        &self,
        cancellation: impl FnOnce() -> F,
    ) -> io::Result<SendRequest<Body>> {
        let handshake = http1::handshake(TokioIo::new(self.connect().await?)).await;
        let (sender, connection) = handshake.map_err(|error| io_cause(&error))?;
        // Connection errors surface in the response.
        spawn_detached(
            tracing::Span::none(),
            either(cancellation(), connection.with_upgrades()),
        );
        Ok(sender)
    }

    /// Opens a byte stream.
    pub(super) async fn connect(&self) -> io::Result<Connection> {
        match &self.address.endpoint {
            Endpoint::Unix(path) => with_timeout(CONNECT_TIMEOUT, connect_local(path)).await,
            Endpoint::Tcp {
                host,
                port,
                tls: None,
            } => {
                let address = (host.as_str(), *port);
                let stream = with_timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Endpoint::Tcp { tls: Some(_), .. } => self.dialler().dial().await,
            Endpoint::Ssh { .. } => {
                let dialler = self.dialler();
                let started = clock::instant();
                loop {
                    match dialler.dial().await {
                        // The login continues, and the next dial waits for it.
                        Err(error)
                            if error.kind() == io::ErrorKind::TimedOut
                                && clock::instant() < started + LOGIN_TIMEOUT => {}
                        done => return done,
                    }
                }
            }
        }
    }

    fn dialler(&self) -> &Arc<dyn Dial> {
        self.dialler
            .get_or_init(|| Transports::default().dialler(&self.address.endpoint))
    }

    fn not_a_manager(&self) -> Error {
        Error::NotAManager {
            address: self.address.clone(),
        }
    }
}

/// Extracts the message from a Docker error body.
pub(super) fn message(body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Refusal {
        message: String,
    }
    let refusal: Refusal = serde_json::from_slice(body).ok()?;
    Some(refusal.message)
}

pub(super) async fn read_body(body: Incoming) -> io::Result<Bytes> {
    let body = Limited::new(body, RESPONSE_MAX_BYTES).collect().await;
    Ok(body.map_err(|error| io_cause(error.as_ref()))?.to_bytes())
}

async fn next_frame(body: &mut Incoming) -> io::Result<Option<Bytes>> {
    let Some(frame) = body.frame().await else {
        return Ok(None);
    };
    let frame = frame.map_err(|error| io_cause(&error))?;
    Ok(Some(frame.into_data().unwrap_or_default()))
}

/// Sends a request and passes the response to `read`.
async fn exchange<T>(
    mut sender: SendRequest<Body>,
    request: Request<Body>,
    timeout: Duration,
    read: impl AsyncFnOnce(Response<Incoming>) -> io::Result<T>,
) -> io::Result<T> {
    let response = async {
        sender
            .send_request(request)
            .await
            .map_err(|error| io_cause(&error))
    };
    read(with_timeout(timeout, response).await?).await
}

pub(super) async fn with_timeout<T>(
    timeout: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timed_out = |_| {
        let seconds = timeout.as_secs();
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no response within {seconds}s"),
        ))
    };
    tokio::time::timeout(timeout, work)
        .await
        .unwrap_or_else(timed_out)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::service::service_fn;
    use parking_lot::Mutex;
    use serde_json::{Value, json};
    use tokio::net::TcpListener;

    use super::*;
    use crate::address::Origin;

    /// Returns a client for a server that reports this version, and the requests that the server has received.
    async fn manager(version: &'static str) -> (Client, Arc<Mutex<Vec<String>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("tcp://{}", listener.local_addr().expect("an address"));
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let received = Arc::clone(&requests);
        let service = service_fn(move |request: Request<Incoming>| {
            let path = request.uri().path();
            received.lock().push(format!("{} {path}", request.method()));
            let (status, body) = match path {
                "/version" => (
                    200,
                    json!({"Components": [{"Name": "Flotilla", "Version": version}]}),
                ),
                "/missing" => (404, json!({"message": "No such thing"})),
                _ => (200, json!({})),
            };
            let response = Response::builder()
                .status(status)
                .body(full(Bytes::from(body.to_string())));
            std::future::ready(Ok::<_, Infallible>(response.expect("a response")))
        });
        spawn_detached(tracing::Span::none(), async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = hyper::server::conn::http1::Builder::new();
                let connection = server.serve_connection(TokioIo::new(stream), service.clone());
                spawn_detached(tracing::Span::none(), async { drop(connection.await) });
            }
        });
        let address = Address {
            endpoint: endpoint.parse().expect("an endpoint"),
            origin: Origin::Flag,
        };
        (Client::of_manager(address).await, requests)
    }

    #[tokio::test]
    async fn an_old_manager_gets_no_change_and_serves_only_a_backup() {
        let (client, requests) = manager("0.1.0").await;
        let is_refused = |result: Result<Value, Error>| matches!(result, Err(Error::TooOld { .. }));
        assert!(is_refused(client.post("/change", &0).await));
        assert_eq!(*requests.lock(), ["GET /version"]);
        assert!(is_refused(client.get("/list").await));
        assert!(is_refused(client.get("/missing").await));
        assert!(client.download("/file", &mut io::sink()).await.is_err());
        let mut backup = Vec::new();
        client
            .download(BACKUP, &mut backup)
            .await
            .expect("a backup");
        assert_eq!(backup, b"{}");
    }

    #[tokio::test]
    async fn the_version_is_checked_once_and_a_refusal_keeps_its_status() {
        let (client, requests) = manager(OLDEST_SUPPORTED).await;
        client.post_empty("/change").await.expect("accepted");
        let missing = client.with_long_timeout().get::<Value>("/missing").await;
        assert!(matches!(
            missing,
            Err(Error::Refused {
                status: StatusCode::NOT_FOUND,
                ..
            })
        ));
        assert_eq!(
            *requests.lock(),
            ["GET /version", "POST /change", "GET /missing"]
        );
    }
}
