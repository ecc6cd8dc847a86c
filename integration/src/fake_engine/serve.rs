//! Serves simulated engines over HTTP in real time. Adds the streams, which the simulation lacks.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use fake_engine::{Engine, EngineRequest, error, unversioned};
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use raft_store::watch;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::paced::{Meter, Pace, Paced, chunk};
use super::pull::{Pull, Pulls};
use super::requests::Counters;
use super::stats::Stats;
use super::{Condition, Spec};

type Reply = Response<UnsyncBoxBody<Bytes, Infallible>>;

/// The counters, timing and streams of all engines.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) requests: Counters,
    pub(super) pulls: Arc<Pulls>,
    create_and_start: Mutex<(Duration, Duration)>,
    stream: Pace,
}

impl Shared {
    pub(super) fn new(spec: &Spec) -> Self {
        Self {
            requests: Counters::new(),
            pulls: Arc::default(),
            create_and_start: Mutex::new(spec.create_and_start),
            stream: spec.stream,
        }
    }

    pub(super) fn set_create_and_start(&self, durations: (Duration, Duration)) {
        *self.create_and_start() = durations;
    }

    fn create_and_start(&self) -> MutexGuard<'_, (Duration, Duration)> {
        let durations = self.create_and_start.lock();
        durations.unwrap_or_else(PoisonError::into_inner)
    }
}

/// An engine with the state that its connections use.
#[derive(Debug)]
pub(super) struct ServedEngine {
    pub(super) engine: Arc<Engine>,
    pub(super) condition: watch::Sender<Condition>,
    shared: Arc<Shared>,
}

impl ServedEngine {
    pub(super) fn new(engine: Arc<Engine>, shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self {
            engine,
            condition: watch::Sender::new(Condition::Well),
            shared,
        })
    }

    pub(super) async fn answer(&self, request: Request<Incoming>) -> Reply {
        let uri = request.uri().clone();
        let path = unversioned(uri.path());
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        self.shared.requests.count(request.method(), uri.path());
        let get = request.method() == Method::GET;
        let post = request.method() == Method::POST;
        match parts.as_slice() {
            ["containers", id, "logs" | "archive" | "export"] if get => {
                let stream = || streaming(Paced::new(self.shared.stream));
                self.of_container(id).unwrap_or_else(stream)
            }
            ["images", "create"] if post && is_pull(&uri) => {
                Response::new(Pull::new(&self.shared.pulls).boxed_unsync())
            }
            ["containers", id, "stats"] if get => {
                let stats = || Response::new(Stats::new(id, uri.query()).boxed_unsync());
                self.of_container(id).unwrap_or_else(stats)
            }
            ["containers", id, "attach"] if post && self.engine.is_switch(id) => {
                let engine = Arc::clone(&self.engine);
                let id = (*id).to_owned();
                attach(request, |stream| emulate_switch(stream, engine, id))
            }
            ["containers", id, "attach"] if post => {
                let pace = self.shared.stream;
                let stream = || attach(request, move |stream| send_paced(stream, pace));
                self.of_container(id).unwrap_or_else(stream)
            }
            ["containers", id, "archive"] if request.method() == Method::PUT => {
                let error_text = self.of_container(id);
                discard(request).await;
                error_text.unwrap_or_else(|| empty(200))
            }
            _ => self.call(path, request).await,
        }
    }

    async fn call(&self, path: &str, request: Request<Incoming>) -> Reply {
        let parsed = EngineRequest {
            method: request.method().clone(),
            path: path.to_owned(),
            query: request.uri().query().unwrap_or_default().to_owned(),
            body: match request.into_body().collect().await {
                Ok(body) => body.to_bytes(),
                Err(failed) => return error(400, &failed.to_string()).map(BodyExt::boxed_unsync),
            },
        };
        let (create, start) = *self.shared.create_and_start();
        if path == "/containers/create" {
            pause(create).await;
        } else if path.ends_with("/start") {
            pause(start).await;
        }
        self.engine.answer(&parsed).map(BodyExt::boxed_unsync)
    }

    /// Returns the error response if there is no such container.
    fn of_container(&self, id: &str) -> Option<Reply> {
        let (status, message) = self.engine.exists(id).err()?;
        Some(error(status, &message).map(BodyExt::boxed_unsync))
    }
}

/// Returns true for a pull. Simulated engines have no registry.
fn is_pull(uri: &Uri) -> bool {
    uri.query()
        .is_some_and(|query| query.contains("fromImage="))
}

async fn discard(request: Request<Incoming>) {
    let mut body = request.into_body();
    while let Some(Ok(_)) = body.frame().await {}
}

async fn pause(duration: Duration) {
    if !duration.is_zero() {
        tokio::time::sleep(duration).await;
    }
}

async fn send_paced(mut stream: TokioIo<Upgraded>, pace: Pace) -> io::Result<()> {
    let mut meter = Meter::new(pace);
    let chunk = chunk();
    while let Some(due) = meter.next() {
        tokio::time::sleep_until(due).await;
        stream.write_all(&chunk).await?;
    }
    stream.shutdown().await
}

/// Responds to each line as an overlay switch does.
async fn emulate_switch(
    stream: TokioIo<Upgraded>,
    engine: Arc<Engine>,
    id: String,
) -> io::Result<()> {
    let (input, mut output) = tokio::io::split(stream);
    let mut lines = BufReader::new(input).lines();
    while let Some(line) = lines.next_line().await? {
        if let Some(answer) = engine.send_line(&id, &line) {
            output.write_all(&answer).await?;
        }
    }
    Ok(())
}

/// Upgrades the connection and hands it to `talk`.
fn attach<Talk: Future<Output = io::Result<()>> + Send>(
    mut request: Request<Incoming>,
    talk: impl FnOnce(TokioIo<Upgraded>) -> Talk + Send + 'static,
) -> Reply {
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            // The client may have left already.
            drop(talk(TokioIo::new(upgraded)).await);
        }
    });
    let mut reply = empty(101);
    let headers = reply.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("tcp"));
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/vnd.docker.raw-stream"),
    );
    reply
}

fn empty(status: u16) -> Reply {
    let mut reply = Response::new(Full::default().boxed_unsync());
    *reply.status_mut() = StatusCode::from_u16(status).unwrap_or_default();
    reply
}

fn streaming(
    body: impl hyper::body::Body<Data = Bytes, Error = Infallible> + Send + 'static,
) -> Reply {
    let mut reply = Response::new(body.boxed_unsync());
    reply.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/vnd.docker.multiplexed-stream"),
    );
    reply
}
