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
use super::transfer::{
    Reason, SAVE_STALL_TIMEOUT, SAVE_START_TIMEOUT, TRANSFER_TIMEOUT, load, refusal,
};
use crate::Error;

/// The reason why an image did not get from a builder to a node.
#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error("it took too long")]
    TooSlow,
    #[error("the builder did not respond")]
    BuilderSilent,
    #[error(transparent)]
    BuilderUnreachable(#[from] flotilla_engine::Error),
    /// The builder's refusal, or the reason why its archive is unusable.
    #[error("{0}")]
    Save(String),
    #[error(transparent)]
    Load(#[from] Reason),
    #[error("the node does not list it")]
    NotListed,
}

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
            let copied = copied.unwrap_or(Err(ImportError::TooSlow));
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
async fn copy(builder: &Client, name: &str, host: &Host, tag: &str) -> Result<String, ImportError> {
    let target = Operation::ImageSave.target(&[name]);
    let saved = timeout(
        SAVE_START_TIMEOUT,
        builder.send(ApiVersion::MAX, &target, Request::new(empty())),
    )
    .await;
    let saved = saved.map_err(|_| ImportError::BuilderSilent)??;
    if !saved.status().is_success() {
        let message = timeout(SAVE_STALL_TIMEOUT, refusal(saved)).await;
        return Err(ImportError::Save(message.unwrap_or_default()));
    }
    let broken = Arc::new(OnceLock::new());
    let loaded = load(
        host,
        rewritten(saved.into_body(), tag.to_owned(), Arc::clone(&broken)),
    )
    .await;
    // The node would only report missing data.
    if let Some(why) = broken.get() {
        return Err(ImportError::Save(why.clone()));
    }
    loaded?;
    host.reread(ListKind::Images).await;
    let id = host.images().named(tag).map(|image| image.id.clone());
    id.ok_or(ImportError::NotListed)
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
