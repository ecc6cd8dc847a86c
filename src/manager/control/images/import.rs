//! Copies an image from a team's builder to a node.
//!
//! **Invariant**: the copy changes no name but the given tag, whatever the builder sends.

use std::io;
use std::sync::{Arc, OnceLock};

use api_compat::ApiVersion;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use flotilla_engine::{Client, Host, ListKind};
use flotilla_model::Caller;
use flotilla_transport::{Body, empty};
use futures_util::future::BoxFuture;
use futures_util::{TryStreamExt as _, stream};
use http::Request;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use tokio::time::timeout;

use super::Images;
use super::import_archive::Rewriter;
use super::transfer::{SAVE_STALL_TIMEOUT, SAVE_START_TIMEOUT, TRANSFER_TIMEOUT, load, refusal};
use crate::Error;

impl Images {
    /// Copies the builder's image `name` to a node, and points the cluster's `tag` at it.
    pub fn import<'a>(
        &'a self,
        (builder, name): (&'a Client, &'a str),
        host: &'a Host,
        tag: &'a str,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let copied = timeout(TRANSFER_TIMEOUT, copy(builder, name, host, tag)).await;
            let copied = copied.unwrap_or_else(|_| Err("it took too long".to_owned()));
            let id = copied.map_err(|why| {
                let node = &host.info.name;
                Error::Conflict(format!(
                    "failed to copy {name} from the builder to node {node}: {why}"
                ))
            })?;
            self.move_tag(tag, &id, caller).await
        })
    }
}

/// Returns the image's ID on the node.
async fn copy(builder: &Client, name: &str, host: &Host, tag: &str) -> Result<String, String> {
    let target = Operation::ImageSave.target(&[name]);
    let saved = timeout(
        SAVE_START_TIMEOUT,
        builder.send(ApiVersion::MAX, &target, Request::new(empty())),
    )
    .await;
    let saved = saved
        .map_err(|_| "the builder did not respond")?
        .map_err(|error| error.to_string())?;
    if !saved.status().is_success() {
        return Err(timeout(SAVE_STALL_TIMEOUT, refusal(saved))
            .await
            .unwrap_or_default());
    }
    let broken = Arc::new(OnceLock::new());
    let loaded = load(
        host,
        rewritten(saved.into_body(), tag.to_owned(), Arc::clone(&broken)),
    )
    .await;
    // The node would only report missing data.
    broken
        .get()
        .cloned()
        .map_or(loaded.map_err(|reason| reason.text), Err)?;
    host.reread(ListKind::Images).await;
    let id = host.images().named(tag).map(|image| image.id.clone());
    id.ok_or_else(|| "the node does not list it".to_owned())
}

/// Returns the archive for the node. Keeps the reason in `broken` if it fails.
fn rewritten(archive: Incoming, tag: String, broken: Arc<OnceLock<String>>) -> Body {
    let parts = stream::try_unfold(Some((archive, Rewriter::default(), tag)), |state| async {
        let Some((mut archive, mut rewriter, tag)) = state else {
            return io::Result::Ok(None);
        };
        let Some(frame) = timeout(SAVE_STALL_TIMEOUT, archive.frame()).await? else {
            return Ok(Some((vec![rewriter.finish(&tag)?], None)));
        };
        let parts = rewriter.push(
            frame
                .map_err(io::Error::other)?
                .into_data()
                .unwrap_or_default(),
        )?;
        Ok(Some((parts, Some((archive, rewriter, tag)))))
    });
    let frames = parts.map_ok(|parts: Vec<Bytes>| {
        stream::iter(
            parts
                .into_iter()
                .map(|part| io::Result::Ok(Frame::data(part))),
        )
    });
    let frames = frames.try_flatten().map_err(move |error| {
        broken.get_or_init(|| error.to_string());
        error.into()
    });
    StreamBody::new(frames).boxed_unsync()
}
