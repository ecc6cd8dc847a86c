//! Drains a request body after an early response.
//!
//! A client that is rejected early may still be writing. If the connection closed, it would see a broken pipe instead
//! of the error. Like Go's servers, Flotilla drains up to 256 KiB. A longer body is cut off, and the connection lingers
//! before closing ([`super::linger`]).
//!
//! **Invariant**: draining is bounded in bytes and time, and never delays the response.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use flotilla_runtime::spawn::spawn_detached;
use flotilla_transport::{Body, BoxError};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use parking_lot::Mutex;

/// The limit of Go's `net/http`.
const MAX_BYTES: usize = 256 << 10;
/// Timeout for reading the rest.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Set when a body of the connection was cut off: its client may still be writing.
#[derive(Debug, Clone, Default)]
pub(crate) struct CutOff(Arc<AtomicBool>);

impl CutOff {
    /// Sets the flag. Call this before dropping the body, which closes the connection.
    pub(crate) fn note(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Returns true if a body was cut off.
    pub(crate) fn is_noted(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Receives a request's body if the handler drops it before its end.
#[derive(Debug, Clone)]
pub(crate) struct BodyDrain {
    left: Arc<Mutex<DrainState>>,
    cut_off: CutOff,
}

#[derive(Debug, Default)]
struct DrainState {
    body: Option<Incoming>,
    has_responded: bool,
}

impl BodyDrain {
    /// Creates the value for one new request.
    pub(crate) fn new(cut_off: CutOff) -> Self {
        Self {
            left: Arc::default(),
            cut_off,
        }
    }

    /// Lends the body to the handler.
    pub(crate) fn track(&self, body: Incoming) -> Body {
        if body.is_end_stream() {
            return body.map_err(Into::into).boxed_unsync();
        }
        let tracked = TrackedBody {
            body: Some(body),
            left: self.clone(),
        };
        tracked.boxed_unsync()
    }

    /// Reads the rest of the body in the background, if the handler has dropped it before its end.
    pub(crate) fn drain(&self) {
        let left = {
            let mut left = self.left.lock();
            left.has_responded = true;
            left.body.take()
        };
        let Some(mut body) = left else { return };
        let cut_off = self.cut_off.clone();
        spawn_detached(tracing::debug_span!("drain_body"), async move {
            let ended = tokio::time::timeout(TIMEOUT, read(&mut body)).await;
            if ended != Ok(true) {
                cut_off.note();
            }
        });
    }

    fn return_body(&self, body: Incoming) {
        let mut left = self.left.lock();
        if left.has_responded {
            // The body was still streaming to an engine that responded early. The rest is not drained.
            self.cut_off.note();
        } else {
            left.body = Some(body);
        }
    }
}

/// Reads up to [`MAX_BYTES`]. Returns true if the body has ended.
async fn read(body: &mut Incoming) -> bool {
    let mut left = MAX_BYTES;
    while let Some(Ok(frame)) = body.frame().await {
        let length = frame.data_ref().map_or(0, Bytes::len);
        match left.checked_sub(length) {
            Some(rest) => left = rest,
            None => return false,
        }
    }
    true
}

/// A body that goes back to its [`BodyDrain`] if it is not read to its end.
struct TrackedBody {
    body: Option<Incoming>,
    left: BodyDrain,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        if let Some(body) = self.body.take().filter(|body| !body.is_end_stream()) {
            self.left.return_body(body);
        }
    }
}
