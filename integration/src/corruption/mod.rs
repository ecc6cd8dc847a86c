//! A proxy that corrupts a real engine's responses until it is switched to pass-through.
//!
//! Most corrupted responses are still JSON: out-of-range numbers, invalid strings, missing or mistyped fields, and
//! repeated lists. Others are truncated. Program output streams pass unchanged.
//!
//! **Invariant**: requests are never modified.

mod mutations;

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result};
use bollard::models::SystemInfo;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{Mutex, watch};

type Body = UnsyncBoxBody<Bytes, hyper::Error>;

/// A proxy in front of one engine. It stops with its owner.
#[derive(Debug)]
pub struct CorruptingProxy {
    endpoint: String,
    /// Set to false when corruption stops, which closes the existing connections.
    corrupting: watch::Sender<bool>,
    proxy_state: Arc<ProxyState>,
    _runtime: Runtime,
}

/// The state that all connections share.
#[derive(Debug)]
struct ProxyState {
    engine: String,
    corrupting: watch::Receiver<bool>,
    seed: u64,
    answers: AtomicU64,
    first_id_was_corrupted: OnceLock<bool>,
}

impl CorruptingProxy {
    /// Starts a proxy for `tcp://address:port`. The seed determines how the n-th response is corrupted.
    pub fn before(engine: &str, seed: u64) -> Result<Self> {
        let engine = engine
            .strip_prefix("tcp://")
            .with_context(|| format!("`{engine}` is not tcp://"))?
            .to_owned();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("liar")
            .enable_all()
            .build()
            .context("no runtime")?;
        let listener = runtime
            .block_on(TcpListener::bind("127.0.0.1:0"))
            .context("no port to lie at")?;
        let endpoint = format!("tcp://{}", listener.local_addr()?);
        let (corrupting, seen) = watch::channel(true);
        let proxy_state = Arc::new(ProxyState {
            engine,
            corrupting: seen,
            seed,
            answers: AtomicU64::new(0),
            first_id_was_corrupted: OnceLock::new(),
        });
        let shared = Arc::clone(&proxy_state);
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, Arc::clone(&shared)));
            }
        });
        Ok(Self {
            endpoint,
            corrupting,
            proxy_state,
            _runtime: runtime,
        })
    }

    /// Returns its address: `tcp://127.0.0.1:port`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    /// Returns true if the first readable engine ID was corrupted. A manager identifies the node by that ID.
    #[must_use]
    pub fn first_id_was_corrupted(&self) -> bool {
        self.proxy_state.first_id_was_corrupted.get() == Some(&true)
    }

    /// Forwards all further responses unchanged, and closes the corrupted streams.
    pub fn stop_corrupting(&self) {
        self.corrupting.send_replace(false);
    }
}

/// Serves a client's connection over one connection to the engine.
async fn serve(client: TcpStream, proxy_state: Arc<ProxyState>) {
    let Ok(engine) = TcpStream::connect(&proxy_state.engine).await else {
        return;
    };
    // Without this each response waits for an acknowledgement. If it fails, the connection is only slower.
    drop(client.set_nodelay(true).and(engine.set_nodelay(true)));
    let Ok((call, connection)) = handshake::<_, Incoming>(TokioIo::new(engine)).await else {
        return;
    };
    tokio::spawn(connection.with_upgrades());
    let call = Arc::new(Mutex::new(call));
    let corrupting = proxy_state.corrupting.clone();
    let service = service_fn(move |request| {
        let call = Arc::clone(&call);
        let proxy_state = Arc::clone(&proxy_state);
        async move { Ok::<_, Infallible>(proxy_state.answer(&call, request).await) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(client), service)
        .with_upgrades();
    tokio::select! {
        // A broken connection is detected at both ends.
        _ = connection => {}
        () = corruption_stopped(corrupting) => {}
    }
}

/// Resolves when corruption stops. Never resolves for a connection opened after that.
async fn corruption_stopped(mut corrupting: watch::Receiver<bool>) {
    let was_corrupting = *corrupting.borrow_and_update();
    if !was_corrupting || corrupting.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

impl ProxyState {
    async fn answer(
        self: Arc<Self>,
        call: &Mutex<SendRequest<Incoming>>,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let upgraded = hyper::upgrade::on(&mut request);
        let response = match call.lock().await.send_request(request).await {
            Ok(response) => response,
            Err(failed) => return bad_gateway(&failed),
        };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return passed_on(response, upgraded);
        }
        let is_json = response
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
        if method == Method::HEAD || !is_json || !*self.corrupting.borrow() {
            return response.map(|body| body.boxed_unsync());
        }
        if path.ends_with("/events") || path.ends_with("/wait") {
            return response.map(|body| {
                let changed = move |frame: hyper::body::Frame<Bytes>| {
                    frame.map_data(|data| self.changed(&data))
                };
                body.map_frame(changed).boxed_unsync()
            });
        }
        if path.ends_with("/stats") || path.ends_with("/images/create") || path.ends_with("/build")
        {
            return response.map(|body| body.boxed_unsync());
        }
        let (mut head, body) = response.into_parts();
        head.headers.remove(CONTENT_LENGTH);
        head.headers.remove(TRANSFER_ENCODING);
        let original = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(failed) => return bad_gateway(&failed),
        };
        let changed = self.changed(&original);
        if path.ends_with("/info")
            && let Some(id) = engine_id(&changed)
        {
            self.first_id_was_corrupted
                .get_or_init(|| Some(id) != engine_id(&original));
        }
        Response::from_parts(head, whole(changed))
    }

    /// Returns the response body, possibly corrupted.
    fn changed(&self, response: &Bytes) -> Bytes {
        let number = self.answers.fetch_add(1, Ordering::Relaxed);
        let mut random =
            StdRng::seed_from_u64(self.seed.wrapping_mul(1_000_003).wrapping_add(number));
        mutations::changed(&mut random, response).map_or_else(|| response.clone(), Into::into)
    }
}

/// Returns the engine ID of a valid response to `/info`.
fn engine_id(info: &[u8]) -> Option<String> {
    let info: SystemInfo = serde_json::from_slice(info).ok()?;
    info.id.filter(|id| !id.is_empty())
}

/// Forwards a hijacked connection unchanged in both directions.
fn passed_on(
    mut response: Response<Incoming>,
    client: hyper::upgrade::OnUpgrade,
) -> Response<Body> {
    let engine = hyper::upgrade::on(&mut response);
    tokio::spawn(async move {
        if let (Ok(client), Ok(engine)) = (client.await, engine.await) {
            let mut client = TokioIo::new(client);
            let mut engine = TokioIo::new(engine);
            // A broken connection is detected at both ends.
            drop(tokio::io::copy_bidirectional(&mut client, &mut engine).await);
        }
    });
    response.map(|_| whole(Bytes::new()))
}

fn whole(body: Bytes) -> Body {
    Full::new(body)
        .map_err(|never: Infallible| match never {})
        .boxed_unsync()
}

fn bad_gateway(failed: &hyper::Error) -> Response<Body> {
    let mut response = Response::new(whole(failed.to_string().into()));
    *response.status_mut() = StatusCode::BAD_GATEWAY;
    response
}
