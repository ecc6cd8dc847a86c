//! Drains a request body after an early response.
//!
//! A client that is rejected early may still be writing. If the connection closed, it would see a broken pipe instead
//! of the error. Like Go's servers, Flotilla drains up to 256 KiB. A longer body is cut off, and the connection lingers
//! before closing ([`super::linger`]).
//!
//! **Invariant**: draining is bounded in bytes and time, and never delays the response.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use flotilla_runtime::spawn::spawn_stream;
use flotilla_transport::{Body, BoxError};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

/// The limit of Go's `net/http`.
const MOST_BYTES: usize = 256 << 10;
/// Timeout for reading the rest.
const PATIENCE: Duration = Duration::from_secs(5);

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
pub(crate) struct Leftover {
    left: Arc<Mutex<Left>>,
    cut_off: CutOff,
}

#[derive(Debug, Default)]
struct Left {
    body: Option<Incoming>,
    is_answered: bool,
}

impl Leftover {
    /// Creates the value for one new request.
    pub(crate) fn new(cut_off: CutOff) -> Self {
        Self {
            left: Arc::default(),
            cut_off,
        }
    }

    /// Lends the body to the handler.
    pub(crate) fn lend(&self, body: Incoming) -> Body {
        if body.is_end_stream() {
            return body.map_err(Into::into).boxed_unsync();
        }
        let lent = Lent {
            body: Some(body),
            left: self.clone(),
        };
        lent.boxed_unsync()
    }

    /// Reads the rest of the body in the background, if the handler has dropped it before its end.
    pub(crate) fn read_on(&self) {
        let left = {
            let mut left = self.lock();
            left.is_answered = true;
            left.body.take()
        };
        let Some(mut body) = left else { return };
        let cut_off = self.cut_off.clone();
        spawn_stream(tracing::debug_span!("drain_body"), async move {
            let ended = tokio::time::timeout(PATIENCE, read(&mut body)).await;
            if ended != Ok(true) {
                cut_off.note();
            }
        });
    }

    fn is_left(&self, body: Incoming) {
        let mut left = self.lock();
        if left.is_answered {
            // The body was still streaming to an engine that responded early. The rest is not drained.
            self.cut_off.note();
        } else {
            left.body = Some(body);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Left> {
        self.left.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads up to [`MOST_BYTES`]. Returns true if the body has ended.
async fn read(body: &mut Incoming) -> bool {
    let mut left = MOST_BYTES;
    while let Some(Ok(frame)) = body.frame().await {
        let length = frame.data_ref().map_or(0, Bytes::len);
        match left.checked_sub(length) {
            Some(rest) => left = rest,
            None => return false,
        }
    }
    true
}

/// A body that goes back to its [`Leftover`] if it is not read to its end.
struct Lent {
    body: Option<Incoming>,
    left: Leftover,
}

impl HttpBody for Lent {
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

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some(body) = self.body.take().filter(|body| !body.is_end_stream()) {
            self.left.is_left(body);
        }
    }
}
