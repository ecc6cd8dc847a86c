//! Fetches a container's files from its engine.
//!
//! **Invariant**: archives are streamed, with size and time limits, because the engine locks the container meanwhile.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use bytes::{Buf as _, Bytes};
use flotilla_dashboard::Role;
use flotilla_dashboard::files::{Content, Place, ReadError};
use flotilla_engine::EngineReply;
use flotilla_model::ContainerId;
use flotilla_runtime::clock;
use flotilla_transport::{Body, collect_limited};
use http::Method;
use http_body_util::{BodyExt as _, Limited};
use tokio::runtime::Handle;
use tokio::time::timeout_at;

use super::screens::Gathered;
use super::visitor::Visitor;
use crate::server::internal_client::escaped;

/// Maximum number of archive bytes to read.
const ARCHIVE_BYTES: usize = 256 << 20;
/// Maximum size of an engine's error body.
const ERROR_MAX_BYTES: usize = 64 << 10;
/// Timeout for one page.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Renders the page for the `container` and `path` query parameters.
pub(super) async fn page(visitor: &Visitor, query: &Query) -> Gathered {
    visitor.needs(Role::Admin)?;
    let (_, container) = visitor.proxy.container(query.text("container"))?;
    let place = Place::new(query.text("container"), query.text("path"));
    let content = read(visitor, container.id, place.path.clone()).await;
    Ok(place.page(&container.name(), &content))
}

async fn read(
    visitor: &Visitor,
    container: ContainerId,
    path: String,
) -> Result<Content, ReadError> {
    let until = clock::deadline(TIMEOUT);
    let body = timeout_at(until.into(), open(visitor, container, &path)).await;
    let body = body.map_err(|_| ReadError::Timeout)??;
    let archive = Blocking {
        body: Limited::new(body, ARCHIVE_BYTES),
        chunk: Bytes::new(),
        until,
    };
    let content = tokio::task::spawn_blocking(move || Content::read(&path, archive)).await;
    let content = content.unwrap_or_else(|failure| Err(failure.into()));
    content.map_err(ReadError::Archive)
}

async fn open(visitor: &Visitor, container: ContainerId, path: &str) -> Result<Body, ApiError> {
    let target = format!("/containers/{container}/archive?path={}", escaped(path));
    let reply = visitor.send(Method::GET, &target, None).await;
    let (parts, body) = reply?.into_parts();
    if parts.status.is_success() {
        return Ok(body);
    }
    let body = collect_limited(body, ERROR_MAX_BYTES)
        .await
        .unwrap_or_default();
    let status = parts.status;
    let headers = parts.headers;
    let message = EngineReply {
        status,
        headers,
        body,
    }
    .message();
    Err(ApiError { status, message })
}

/// Adapts a body to blocking reads.
struct Blocking {
    body: Limited<Body>,
    chunk: Bytes,
    until: Instant,
}

impl Read for Blocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = timeout_at(self.until.into(), self.body.frame());
            // An archive has an end marker, so reading past the body means that it was truncated.
            let frame = Handle::current()
                .block_on(next)?
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            self.chunk = frame
                .map_err(io::Error::other)?
                .into_data()
                .unwrap_or_default();
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
