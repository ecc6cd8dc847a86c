//! Streams the data of volumes from one engine to another, and compares what arrived with what was sent.
//!
//! **Invariant**: the manager stores nothing. It reads from one engine only as fast as the other one writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_transport::Body;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use parking_lot::Mutex;

use super::digest::{Digest, Reader};
use super::error::MoveError;
use crate::helper_container::{HelperContainer, UploadSize};
use crate::images::transfer::archive;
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

/// Copies the volume with this number, and checks it.
pub(super) async fn copy(
    from: &HelperContainer,
    to: &HelperContainer,
    number: usize,
    progress: &Arc<Progress>,
) -> Result<(), MoveError> {
    let sent = abort_if_stalled(&progress.copied, send(from, to, number, progress)).await?;
    let arrived = abort_if_stalled(&progress.checked, target_digest(to, number, progress)).await?;
    if sent == arrived {
        return Ok(());
    }
    Err(MoveError::CopyDiffers {
        arrived: arrived.entries,
        sent: sent.entries,
    })
}

async fn send(
    from: &HelperContainer,
    to: &HelperContainer,
    number: usize,
    progress: &Arc<Progress>,
) -> Result<Digest, MoveError> {
    let sent = open(from, number).await?;
    let broken = Arc::new(OnceLock::new());
    let body = archive(sent, Arc::clone(&from.host), Arc::clone(&broken));
    let (body, tally) = with_digest(body, Arc::clone(progress), |progress| &progress.copied);
    // The archive includes the volume's root directory, to preserve its owner and mode.
    let uploaded = to.upload("/", body, UploadSize::Large).await;
    if let Some(why) = broken.get() {
        return Err(MoveError::on(&from.host, why.as_str()));
    }
    uploaded.map_err(|error| MoveError::of_request(&to.host, error))?;
    finish(&tally, &from.host)
}

/// Returns the digest of the target volume.
async fn target_digest(
    to: &HelperContainer,
    number: usize,
    progress: &Arc<Progress>,
) -> Result<Digest, MoveError> {
    let body = open(to, number).await?;
    let broken = Arc::new(OnceLock::new());
    let body = archive(body, Arc::clone(&to.host), Arc::clone(&broken));
    let (mut body, tally) = with_digest(body, Arc::clone(progress), |progress| &progress.checked);
    while let Some(frame) = body.frame().await {
        frame.map_err(|error| MoveError::on(&to.host, error))?;
    }
    finish(&tally, &to.host)
}

/// Requests a volume's archive from an engine.
async fn open(helper: &HelperContainer, number: usize) -> Result<Incoming, MoveError> {
    let path = format!("/{number}");
    let archive = helper
        .host
        .within(START_TIMEOUT, helper.download(&path))
        .await;
    archive.map_err(|error| MoveError::of_request(&helper.host, error))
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

fn finish(tally: &DigestState, host: &Host) -> Result<Digest, MoveError> {
    let read = std::mem::replace(&mut *tally.lock(), Err(BadArchive::Truncated));
    let digest = read.and_then(Reader::finish);
    digest.map_err(|bad| MoveError::on(host, bad))
}

/// Aborts `work` if it stops making progress.
async fn abort_if_stalled<T>(
    moved: &AtomicU64,
    work: impl Future<Output = Result<T, MoveError>>,
) -> Result<T, MoveError> {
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
        () = watch => Err(MoveError::Stalled(STALL_TIMEOUT)),
    }
}
