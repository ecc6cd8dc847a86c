//! Streams the data of volumes from one engine to another, and compares what arrived with what was sent.
//!
//! **Invariant**: the manager stores nothing. It reads from one engine only as fast as the other one writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_compat::ApiVersion;
use flotilla_engine::Host;
use flotilla_model::ContainerId;
use flotilla_transport::{Body, empty};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use parking_lot::Mutex;

use super::digest::{Digest, Reader};
use crate::images::transfer::{archive, refusal};
use crate::tar_stream::BadArchive;

/// Timeout for an engine to begin an archive.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a copy without progress. A slow disk may take long to flush buffered data.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The progress of a copy.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Bytes that were sent.
    pub(super) copied: AtomicU64,
    /// Bytes read back from the target.
    pub(super) checked: AtomicU64,
}

/// A volume as a helper sees it.
pub(super) struct Place<'a> {
    pub(super) host: &'a Arc<Host>,
    pub(super) helper: ContainerId,
}

/// Copies the volume with this number, and checks it.
pub(super) async fn copy(
    from: &Place<'_>,
    to: &Place<'_>,
    number: usize,
    progress: &Arc<Progress>,
) -> Result<(), String> {
    let sent = abort_if_stalled(&progress.copied, send(from, to, number, progress)).await?;
    let arrived = abort_if_stalled(&progress.checked, target_digest(to, number, progress)).await?;
    if sent == arrived {
        return Ok(());
    }
    Err(format!(
        "the copy differs from its source: {} files, directories and links of {}",
        arrived.entries, sent.entries
    ))
}

async fn send(
    from: &Place<'_>,
    to: &Place<'_>,
    number: usize,
    progress: &Arc<Progress>,
) -> Result<Digest, String> {
    let sent = open(from, number).await?;
    let broken = Arc::new(OnceLock::new());
    let body = archive(sent.into_body(), Arc::clone(from.host), Arc::clone(&broken));
    let (body, tally) = with_digest(body, Arc::clone(progress), |progress| &progress.copied);
    let mut request = Request::new(body);
    *request.method_mut() = Method::PUT;
    let tar = HeaderValue::from_static("application/x-tar");
    request.headers_mut().insert(CONTENT_TYPE, tar);
    // The archive includes the volume's root directory, to preserve its owner and mode.
    let target = format!("/containers/{}/archive?path=%2F", to.helper);
    let reply = to.host.send_large(ApiVersion::MAX, &target, request).await;
    if let Some(why) = broken.get() {
        return Err(format!("{}: {why}", from.host.info.name));
    }
    let reply = reply.map_err(|error| error.to_string())?;
    succeeded(to.host, reply).await?;
    finish(&tally, from.host)
}

/// Returns the digest of the target volume.
async fn target_digest(
    to: &Place<'_>,
    number: usize,
    progress: &Arc<Progress>,
) -> Result<Digest, String> {
    let body = open(to, number).await?.into_body();
    let broken = Arc::new(OnceLock::new());
    let body = archive(body, Arc::clone(to.host), Arc::clone(&broken));
    let (mut body, tally) = with_digest(body, Arc::clone(progress), |progress| &progress.checked);
    while let Some(frame) = body.frame().await {
        frame.map_err(|error| format!("{}: {error}", to.host.info.name))?;
    }
    finish(&tally, to.host)
}

/// Requests a volume's archive from an engine.
async fn open(place: &Place<'_>, number: usize) -> Result<Response<Incoming>, String> {
    let Place { host, helper } = place;
    let target = format!("/containers/{helper}/archive?path=%2F{number}");
    let request = host.send(ApiVersion::MAX, &target, Request::new(empty()));
    let reply = host.within(START_TIMEOUT, request).await;
    succeeded(host, reply.map_err(|error| error.to_string())?).await
}

async fn succeeded(host: &Host, reply: Response<Incoming>) -> Result<Response<Incoming>, String> {
    match reply.status() {
        StatusCode::OK => Ok(reply),
        _ => Err(format!("{}: {}", host.info.name, refusal(reply).await)),
    }
}

/// The digest state of a stream, or its parse error.
type DigestState = Arc<Mutex<Result<Reader, BadArchive>>>;

/// Wraps a body so that its digest is computed while it streams.
fn with_digest(
    body: Body,
    progress: Arc<Progress>,
    count: fn(&Progress) -> &AtomicU64,
) -> (Body, DigestState) {
    let tally: DigestState = Arc::new(Mutex::new(Ok(Reader::default())));
    let reader = Arc::clone(&tally);
    let body = body.map_frame(move |frame| {
        if let Some(data) = frame.data_ref() {
            count(&progress).fetch_add(data.len() as u64, Ordering::Relaxed);
            let mut reader = reader.lock();
            let read = reader.as_mut().map(|reader| reader.read(data));
            if let Ok(Err(bad)) = read {
                *reader = Err(bad);
            }
        }
        frame
    });
    (body.boxed_unsync(), tally)
}

fn finish(tally: &DigestState, host: &Host) -> Result<Digest, String> {
    let read = std::mem::replace(&mut *tally.lock(), Err(BadArchive::Truncated));
    let digest = read.and_then(Reader::finish);
    digest.map_err(|bad| format!("{}: {bad}", host.info.name))
}

/// Aborts `work` if it stops making progress.
async fn abort_if_stalled<T>(
    moved: &AtomicU64,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let watch = async {
        loop {
            let before = moved.load(Ordering::Relaxed);
            tokio::time::sleep(STALL_TIMEOUT).await;
            if moved.load(Ordering::Relaxed) == before {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        done = work => done,
        () = watch => Err(format!("nothing was copied for {}s", STALL_TIMEOUT.as_secs())),
    }
}
