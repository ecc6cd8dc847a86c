//! Uploads a tree: only the entries that differ from its latest upload, streamed from the disk.

use std::io::{self, BufWriter, Read as _, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use api_compat::json::view::View;
use bytes::Bytes;
use flotilla_model::Digest;
use flotilla_model::admin_api::UPLOADS;
use flotilla_model::files::{Delta, MANAGER_MAX_BYTES, Manifest, Version, Wanted};
use flotilla_model::resources::Memory;
use flotilla_transport::{Body, collect_limited, empty};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::scan::{self, BUFFER_BYTES, Scan};
use crate::connect::Managers;
use crate::progress::transfer;

const RESPONSE_MAX_BYTES: usize = 256 << 20;
/// Long enough for an election.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Uploads a tree unless the cluster has it.
pub(super) async fn ensure(
    managers: &Managers,
    wanted: &Wanted,
    scan: Scan,
    salt: Digest,
) -> Result<Version> {
    let source = &wanted.source;
    let stamp = scan.stamp;
    let fits = !wanted.is_secret || scan.totals.bytes <= MANAGER_MAX_BYTES;
    ensure!(
        fits,
        "the secret {source} is larger than {}",
        Memory(MANAGER_MAX_BYTES)
    );
    let manifest = Arc::new(spawn_blocking(|| scan.manifest()).await??);
    let version = Version {
        id: manifest.id(salt),
        totals: manifest.totals(),
        stamp,
    };
    let path = format!("{UPLOADS}/{}", version.id);
    if call(managers, Method::GET, &path, empty()).await.is_err()
        && send(managers, &path, wanted, &manifest).await.is_err()
    {
        // The leader may have changed, or the base or the node may be gone.
        tokio::time::sleep(RETRY_DELAY).await;
        let whole = Wanted {
            base: None,
            node: None,
            ..wanted.clone()
        };
        send(managers, &path, &whole, &manifest)
            .await
            .with_context(|| format!("cannot upload {source}"))?;
    }
    Ok(version)
}

async fn send(
    managers: &Managers,
    path: &str,
    wanted: &Wanted,
    manifest: &Arc<Manifest>,
) -> Result<()> {
    let base = match wanted.base {
        Some(id) => {
            call(
                managers,
                Method::GET,
                &format!("{UPLOADS}/{id}/manifest"),
                empty(),
            )
            .await?
        }
        None => Bytes::new(),
    };
    let (frames, body) = Frames::new();
    let own = wanted.clone();
    let manifest = Arc::clone(manifest);
    let writing = spawn_blocking(move || {
        let base = own
            .base
            .map(|_| serde_json::from_slice(&base))
            .transpose()?;
        write(&own, &base.unwrap_or_default(), &manifest, frames)
    });
    let sent = call(managers, Method::PUT, path, body).await;
    // If a file could not be read, the manager only knows that the data ended early.
    let is_closed = |error: &anyhow::Error| {
        error
            .downcast_ref::<io::Error>()
            .is_some_and(|it| it.kind() == io::ErrorKind::BrokenPipe)
    };
    let bytes = match writing.await? {
        Err(error) if is_closed(&error) => return sent.map(drop),
        written => written?,
    };
    sent?;
    let _ = writeln!(
        io::stderr(),
        "Uploaded {} ({} sent)",
        wanted.source,
        Memory(bytes)
    );
    Ok(())
}

/// Writes the request's body, and returns its size.
fn write(wanted: &Wanted, base: &Manifest, manifest: &Manifest, frames: Frames) -> Result<u64> {
    let head = serde_json::to_vec(&Delta {
        source: wanted.source.clone(),
        base: wanted.base,
        node: wanted.node,
        removed: base
            .missing_in(manifest)
            .map(|entry| entry.path.clone())
            .collect(),
        changed: manifest
            .entries()
            .iter()
            .filter(|entry| !base.has(entry))
            .cloned()
            .collect(),
    })?;
    let files = manifest
        .entries()
        .iter()
        .filter(|it| it.size() > 0 && !base.has_content(it));
    let total = 8 + head.len() as u64 + files.clone().map(|it| it.size()).sum::<u64>();
    let mut out = BufWriter::with_capacity(
        BUFFER_BYTES,
        transfer(format!("Uploading {}", wanted.source), total, frames),
    );
    out.write_all(&(head.len() as u64).to_be_bytes())?;
    out.write_all(&head)?;
    for entry in files {
        let copied = io::copy(
            &mut scan::open(&wanted.source, entry)?.take(entry.size()),
            &mut out,
        )?;
        ensure!(
            copied == entry.size(),
            "./{} changed while it was read",
            entry.path
        );
    }
    out.flush()?;
    Ok(total)
}

pub(crate) async fn call(
    managers: &Managers,
    method: Method,
    path: &str,
    body: Body,
) -> Result<Bytes> {
    let response = managers
        .send(Request::builder().method(method).uri(path).body(body)?)
        .await?;
    successful_body(response).await
}

/// Returns the body of a response, or its error message.
pub(crate) async fn successful_body(response: Response<Body>) -> Result<Bytes> {
    let is_success = response.status().is_success();
    let body = collect_limited(response.into_body(), RESPONSE_MAX_BYTES).await;
    let body = body.map_err(|_| anyhow!("the manager's response is incomplete"))?;
    if !is_success {
        bail!("{}", View::parse(&body)?.text_of("message"));
    }
    Ok(body)
}

struct Frames(mpsc::Sender<Bytes>);

impl Frames {
    fn new() -> (Self, Body) {
        let (sender, mut receiver) = mpsc::channel(4);
        let frames = futures_util::stream::poll_fn(move |context| {
            receiver
                .poll_recv(context)
                .map(|data| Some(Ok(Frame::data(data?))))
        });
        (Self(sender), StreamBody::new(frames).boxed_unsync())
    }
}

impl Write for Frames {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(BUFFER_BYTES)];
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map(|()| bytes.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
