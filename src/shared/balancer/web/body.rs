//! HTTP bodies of the ingress.
//!
//! **Invariant**: bodies are streamed with backpressure, never buffered.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;

use super::upstream::Lease;

/// The body of a request or a response.
#[derive(Debug)]
pub(super) enum Body {
    /// A locally generated or empty body.
    Local(Option<Bytes>),
    /// A proxied body. A task's response holds its connection, and releases it at the end.
    Proxied(Incoming, Option<Lease>),
}

impl Body {
    pub(super) fn of_task(body: Incoming, lease: Lease) -> Self {
        if http_body::Body::is_end_stream(&body) {
            lease.release();
            return Self::Local(None);
        }
        Self::Proxied(body, Some(lease))
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Local(bytes) => Poll::Ready(bytes.take().map(Frame::data).map(Ok)),
            Self::Proxied(body, lease) => {
                let frame = ready!(Pin::new(&mut *body).poll_frame(context));
                let is_last = match &frame {
                    Some(Ok(frame)) => frame.is_trailers() || body.is_end_stream(),
                    Some(Err(_)) => false,
                    None => true,
                };
                if let Some(lease) = lease.take_if(|_| is_last) {
                    lease.release();
                }
                Poll::Ready(frame)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Local(bytes) => bytes.is_none(),
            Self::Proxied(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Local(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64),
            Self::Proxied(body, _) => body.size_hint(),
        }
    }
}
