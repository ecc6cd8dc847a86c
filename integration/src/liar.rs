//! A proxy in front of a real engine that falsifies its answers until it is told to stop.
//!
//! Most false answers are still JSON: numbers out of range, invalid strings, missing members or members of another
//! type, repeated lists, and truncated answers. Streams with a program's output pass unchanged.
//!
//! **Invariant**: requests to the engine are never changed, only answers.

mod lies;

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

/// A proxy in front of one engine. It ends with its owner.
#[derive(Debug)]
pub struct Liar {
    endpoint: String,
    /// False once it is honest. Earlier connections end then.
    lying: watch::Sender<bool>,
    mouth: Arc<Mouth>,
    _runtime: Runtime,
}

/// The state that all connections share.
#[derive(Debug)]
struct Mouth {
    engine: String,
    lying: watch::Receiver<bool>,
    seed: u64,
    answers: AtomicU64,
    first_id_was_false: OnceLock<bool>,
}

impl Liar {
    /// Listens in front of `tcp://address:port`. With the same seed, the n-th answer is changed in the same way.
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
        let (lying, seen) = watch::channel(true);
        let mouth = Arc::new(Mouth {
            engine,
            lying: seen,
            seed,
            answers: AtomicU64::new(0),
            first_id_was_false: OnceLock::new(),
        });
        let shared = Arc::clone(&mouth);
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, Arc::clone(&shared)));
            }
        });
        Ok(Self {
            endpoint,
            lying,
            mouth,
            _runtime: runtime,
        })
    }

    /// Its address: `tcp://127.0.0.1:port`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    /// Returns true if the first readable engine ID that it reported was false. A manager identifies the node by that ID.
    #[must_use]
    pub fn first_id_was_false(&self) -> bool {
        self.mouth.first_id_was_false.get() == Some(&true)
    }

    /// Passes all answers unchanged from now on. Ends streams with false content.
    pub fn be_honest(&self) {
        self.lying.send_replace(false);
    }
}

/// Serves a client's connection over one connection to the engine.
async fn serve(client: TcpStream, mouth: Arc<Mouth>) {
    let Ok(engine) = TcpStream::connect(&mouth.engine).await else {
        return;
    };
    // Without this each answer waits for an acknowledgement. If it fails, the connection is only slower.
    drop(client.set_nodelay(true).and(engine.set_nodelay(true)));
    let Ok((ask, connection)) = handshake::<_, Incoming>(TokioIo::new(engine)).await else {
        return;
    };
    tokio::spawn(connection.with_upgrades());
    let (ask, lying) = (Arc::new(Mutex::new(ask)), mouth.lying.clone());
    let service = service_fn(move |request| {
        let (ask, mouth) = (Arc::clone(&ask), Arc::clone(&mouth));
        async move { Ok::<_, Infallible>(mouth.answer(&ask, request).await) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(client), service)
        .with_upgrades();
    tokio::select! {
        // A broken connection is noticed at both ends.
        _ = connection => {}
        () = honesty(lying) => {}
    }
}

/// Resolves when the proxy becomes honest. Never resolves for a connection that began honest.
async fn honesty(mut lying: watch::Receiver<bool>) {
    let was_lying = *lying.borrow_and_update();
    if !was_lying || lying.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

impl Mouth {
    async fn answer(
        self: Arc<Self>,
        ask: &Mutex<SendRequest<Incoming>>,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let upgraded = hyper::upgrade::on(&mut request);
        let answer = match ask.lock().await.send_request(request).await {
            Ok(answer) => answer,
            Err(failed) => return bad_gateway(&failed),
        };
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
            return passed_on(answer, upgraded);
        }
        let is_json = answer
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
        if method == Method::HEAD || !is_json || !*self.lying.borrow() {
            return answer.map(|body| body.boxed_unsync());
        }
        if path.ends_with("/events") || path.ends_with("/wait") {
            return answer.map(|body| {
                let changed = move |frame: hyper::body::Frame<Bytes>| {
                    frame.map_data(|data| self.changed(&data))
                };
                body.map_frame(changed).boxed_unsync()
            });
        }
        if path.ends_with("/stats") || path.ends_with("/images/create") || path.ends_with("/build")
        {
            return answer.map(|body| body.boxed_unsync());
        }
        let (mut head, body) = answer.into_parts();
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
            self.first_id_was_false
                .get_or_init(|| Some(id) != engine_id(&original));
        }
        Response::from_parts(head, whole(changed))
    }

    /// The answer, unchanged or falsified.
    fn changed(&self, answer: &Bytes) -> Bytes {
        let number = self.answers.fetch_add(1, Ordering::Relaxed);
        let mut random =
            StdRng::seed_from_u64(self.seed.wrapping_mul(1_000_003).wrapping_add(number));
        lies::changed(&mut random, answer).map_or_else(|| answer.clone(), Into::into)
    }
}

/// Returns the engine ID of a valid response to `/info`.
fn engine_id(info: &[u8]) -> Option<String> {
    let info: SystemInfo = serde_json::from_slice(info).ok()?;
    info.id.filter(|id| !id.is_empty())
}

/// Forwards a hijacked connection unchanged in both directions.
fn passed_on(mut answer: Response<Incoming>, client: hyper::upgrade::OnUpgrade) -> Response<Body> {
    let engine = hyper::upgrade::on(&mut answer);
    tokio::spawn(async move {
        if let (Ok(client), Ok(engine)) = (client.await, engine.await) {
            let (mut client, mut engine) = (TokioIo::new(client), TokioIo::new(engine));
            // A broken connection is noticed at both ends.
            drop(tokio::io::copy_bidirectional(&mut client, &mut engine).await);
        }
    });
    answer.map(|_| whole(Bytes::new()))
}

fn whole(body: Bytes) -> Body {
    Full::new(body)
        .map_err(|never: Infallible| match never {})
        .boxed_unsync()
}

fn bad_gateway(failed: &hyper::Error) -> Response<Body> {
    let mut answer = Response::new(whole(failed.to_string().into()));
    *answer.status_mut() = StatusCode::BAD_GATEWAY;
    answer
}
