//! A client for a running manager: one request, one answer.
//!
//! **Invariant**: every wait has a deadline. Every error names the address and says how to give another one.

use std::future::Future;
use std::io::{self, Write};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use flotilla_model::Endpoint;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_stream;
use flotilla_transport::{Connection, Dial, Dials as _, Transports, io_cause};
use futures_util::future::{Either, select};
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::{TcpStream, UnixStream};

use crate::address::{self, Address};
use crate::command::Error as AskError;

/// Time limit for a connection. A running manager accepts at once.
const CONNECT_PATIENCE: Duration = Duration::from_secs(5);
/// Time limit for an ssh login, which may be slow on a distant host.
const LOGIN_PATIENCE: Duration = Duration::from_secs(20);
/// Time limit for an answer. Adding an engine includes waiting for that engine.
const ANSWER_PATIENCE: Duration = Duration::from_secs(30);
/// Time limit for the answer to a browser. Creating a container includes pulling its image.
const PAGE_PATIENCE: Duration = Duration::from_secs(600);
/// Size limit of an answer. Thousands of nodes need a few megabytes.
const ANSWER_MAX_BYTES: usize = 64 << 20;

/// The error when a manager does not carry out a request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The manager's address is unknown.
    #[error(transparent)]
    Address(#[from] address::Error),
    /// No manager answers at the address.
    #[error(
        "no manager answers at {address}: {source} (is `flotilla serve` running? --host or FLOTILLA_HOST say where it \
         listens)"
    )]
    Unreachable {
        /// The address.
        address: Address,
        /// The operating system's error.
        source: io::Error,
    },
    /// Something answers, but not a manager that knows the request.
    #[error(
        "what answers at {address} is no Flotilla manager, or an older one: give --host or set FLOTILLA_HOST to the \
         manager's address"
    )]
    NotAManager {
        /// The address.
        address: Address,
    },
    /// The manager refused the request. The message is its own.
    #[error("{0}")]
    Refused(String),
}

/// A client for the manager at one address. Each request opens its own connection.
#[derive(Debug, Clone)]
pub(super) struct Client {
    address: Address,
    /// Kept, so that all connections share one ssh login.
    dialler: Arc<OnceLock<Arc<dyn Dial>>>,
    /// Time limit for an answer.
    patience: Duration,
}

impl Client {
    /// Creates a client. Does not connect yet.
    pub(super) fn new(address: Address) -> Self {
        Self {
            address,
            dialler: Arc::default(),
            patience: ANSWER_PATIENCE,
        }
    }

    /// The same client for requests that may take minutes.
    pub(super) fn patient(&self) -> Self {
        Self {
            patience: PAGE_PATIENCE,
            ..self.clone()
        }
    }

    /// Gets the value at a path.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.ask(Method::GET, path, Bytes::new()).await
    }

    /// Posts a value and returns the answer.
    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl serde::Serialize,
    ) -> Result<T, Error> {
        let body = serde_json::to_vec(body)
            .map_err(|error| Error::Refused(format!("the request cannot be written: {error}")))?;
        self.ask(Method::POST, path, body.into()).await
    }

    /// Posts a request that has neither a body nor an answer.
    pub(super) async fn tell(&self, path: &str) -> Result<(), Error> {
        self.send(Method::POST, path, Bytes::new()).await.map(drop)
    }

    /// Deletes the object at a path.
    pub(super) async fn delete(&self, path: &str) -> Result<(), Error> {
        self.send(Method::DELETE, path, Bytes::new())
            .await
            .map(drop)
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, Error> {
        let answer = self.send(method, path, body).await?;
        serde_json::from_slice(&answer).map_err(|_| self.not_a_manager())
    }

    /// Gets a large answer, and writes it as it comes.
    pub(super) async fn download(&self, path: &str, to: &mut dyn Write) -> Result<(), AskError> {
        let request = self.request(Method::GET, path, Bytes::new())?;
        let mut failed = None;
        let read = async |reply: Response<Incoming>| {
            let (parts, mut body) = reply.into_parts();
            if !parts.status.is_success() {
                return Ok((parts.status, whole(body).await?));
            }
            while let Some(frame) = in_time(ANSWER_PATIENCE, next_frame(&mut body)).await? {
                if let Err(error) = to.write_all(&frame) {
                    failed = Some(error);
                    break;
                }
            }
            Ok((parts.status, Bytes::new()))
        };
        let answer = match self.connect().await {
            Ok(stream) => exchange(stream, request, self.patience, read).await,
            Err(error) => Err(error),
        };
        self.successful(answer)?;
        match failed {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Passes a browser's request on. The answer's body comes for as long as it is read.
    pub(super) async fn pass_on(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Incoming>, Error> {
        let asking = async {
            let stream = TokioIo::new(self.connect().await?);
            let met = hyper::client::conn::http1::handshake(stream).await;
            let (mut sender, connection) = met.map_err(|error| io_cause(&error))?;
            // Its errors show in the answer.
            spawn_stream(tracing::Span::none(), async { drop(connection.await) });
            sender
                .send_request(request)
                .await
                .map_err(|error| io_cause(&error))
        };
        let reply = in_time(PAGE_PATIENCE, asking).await;
        reply.map_err(|source| Error::Unreachable {
            address: self.address.clone(),
            source,
        })
    }

    /// Sends a request and returns the body of a successful answer.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        let request = self.request(method, path, body)?;
        let read = async |reply: Response<Incoming>| {
            let status = reply.status();
            Ok((status, whole(reply.into_body()).await?))
        };
        let answer = match self.connect().await {
            Ok(stream) => {
                in_time(
                    self.patience,
                    exchange(stream, request, self.patience, read),
                )
                .await
            }
            Err(error) => Err(error),
        };
        self.successful(answer)
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Request<Full<Bytes>>, Error> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().map_err(|_| self.not_a_manager())?;
        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::from_static("localhost"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(request)
    }

    /// The body of an answer if the manager has done what was asked.
    fn successful(&self, answer: io::Result<(StatusCode, Bytes)>) -> Result<Bytes, Error> {
        let (status, body) = answer.map_err(|source| Error::Unreachable {
            address: self.address.clone(),
            source,
        })?;
        if status.is_success() {
            return Ok(body);
        }
        match message(&body) {
            // An engine answers an unknown path with this message.
            Some(message) if message != "page not found" => Err(Error::Refused(message)),
            _ => Err(self.not_a_manager()),
        }
    }

    async fn connect(&self) -> io::Result<Connection> {
        match &self.address.endpoint {
            Endpoint::Unix(path) => {
                let stream = in_time(CONNECT_PATIENCE, UnixStream::connect(path)).await;
                Ok(Box::new(stream?))
            }
            Endpoint::Tcp {
                host,
                port,
                tls: None,
            } => {
                let place = (host.as_str(), *port);
                let stream = in_time(CONNECT_PATIENCE, TcpStream::connect(place)).await;
                Ok(Box::new(stream?))
            }
            Endpoint::Tcp { tls: Some(_), .. } => self.dialler().dial().await,
            Endpoint::Ssh { .. } => {
                let dialler = self.dialler();
                let begun = clock::instant();
                loop {
                    match dialler.dial().await {
                        // The login continues, and the next dial waits for it.
                        Err(error)
                            if error.kind() == io::ErrorKind::TimedOut
                                && clock::instant() < begun + LOGIN_PATIENCE => {}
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

/// The message of an error in Docker's format.
fn message(body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Refusal {
        message: String,
    }
    let refusal: Refusal = serde_json::from_slice(body).ok()?;
    Some(refusal.message)
}

async fn whole(body: Incoming) -> io::Result<Bytes> {
    let body = Limited::new(body, ANSWER_MAX_BYTES).collect().await;
    Ok(body.map_err(|error| io_cause(error.as_ref()))?.to_bytes())
}

async fn next_frame(body: &mut Incoming) -> io::Result<Option<Bytes>> {
    let Some(frame) = body.frame().await else {
        return Ok(None);
    };
    let frame = frame.map_err(|error| io_cause(&error))?;
    Ok(Some(frame.into_data().unwrap_or_default()))
}

/// Sends a request, and has `read` take the answer.
async fn exchange<T>(
    stream: Connection,
    request: Request<Full<Bytes>>,
    patience: Duration,
    read: impl AsyncFnOnce(Response<Incoming>) -> io::Result<T>,
) -> io::Result<T> {
    let stream = TokioIo::new(stream);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream)
        .await
        .map_err(|error| io_cause(&error))?;
    let asking = pin!(async move {
        let reply = in_time(patience, async {
            let reply = sender.send_request(request).await;
            reply.map_err(|error| io_cause(&error))
        });
        read(reply.await?).await
    });
    // The connection makes progress only while it is polled.
    match select(asking, pin!(connection)).await {
        Either::Left((answer, _)) => answer,
        Either::Right((_, asking)) => asking.await,
    }
}

async fn in_time<T>(
    patience: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| {
        let seconds = patience.as_secs();
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no answer within {seconds}s"),
        ))
    };
    tokio::time::timeout(patience, work)
        .await
        .unwrap_or_else(late)
}
