//! Delays the end of a stream until the image lists reflect its result.
//!
//! **Invariant**: only the end of the stream is delayed, or its last frame if that carries the result.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flotilla_engine::{Host, ListKind};
use flotilla_transport::{Body, BoxError};
use http_body::{Body as HttpBody, Frame, SizeHint};

/// Refreshes the image lists of these nodes in parallel.
pub(crate) async fn refresh_all(hosts: &[Arc<Host>]) {
    let up = hosts.iter().filter(|host| host.is_up());
    futures_util::future::join_all(up.map(|host| host.reread(ListKind::Images))).await;
}

/// Streams `body` and refreshes the images of `host` before ending. `guard` is dropped with the stream, even if the
/// client disconnects early.
pub(crate) fn refresh_at_end(
    body: Body,
    host: Arc<Host>,
    guard: impl Send + 'static,
) -> impl HttpBody<Data = Bytes, Error = BoxError> + Send + 'static {
    let reread = async move { host.reread(ListKind::Images).await };
    delay_end(body, reread, guard)
}

/// Streams `body` and awaits `work` before ending.
pub(crate) fn delay_end(
    body: Body,
    work: impl Future<Output = ()> + Send + 'static,
    guard: impl Send + 'static,
) -> impl HttpBody<Data = Bytes, Error = BoxError> + Send + 'static {
    DelayedBody::new(body, work, None, guard)
}

/// Streams `body` and awaits `work` before the last frame. Some clients treat that frame as the result and do not wait
/// for the end.
pub(crate) fn delay_last_frame(
    body: Body,
    work: impl Future<Output = ()> + Send + 'static,
    guard: impl Send + 'static,
) -> impl HttpBody<Data = Bytes, Error = BoxError> + Send + 'static {
    DelayedBody::new(body, work, Some(Last::default()), guard)
}

/// The latest frame, held back in case it is the last.
#[derive(Default)]
struct Last(Option<Frame<Bytes>>);

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

struct DelayedBody<G> {
    state: State,
    work: Option<Work>,
    /// Set if the last frame waits for the work.
    last: Option<Last>,
    _guard: G,
}

impl<G> DelayedBody<G> {
    fn new(
        body: Body,
        work: impl Future<Output = ()> + Send + 'static,
        last: Option<Last>,
        guard: G,
    ) -> Self {
        Self {
            state: State::Streaming(body),
            work: Some(Box::pin(work)),
            last,
            _guard: guard,
        }
    }
}

enum State {
    Streaming(Body),
    Reading(Work),
    Ended,
}

// Nothing here is pinned in place: the parts that need pinning are boxed.
impl<G> Unpin for DelayedBody<G> {}

impl<G> HttpBody for DelayedBody<G> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        loop {
            match &mut this.state {
                State::Streaming(body) => match ready!(Pin::new(body).poll_frame(cx)) {
                    None => this.state = this.work.take().map_or(State::Ended, State::Reading),
                    Some(Ok(frame)) => match &mut this.last {
                        None => return Poll::Ready(Some(Ok(frame))),
                        Some(Last(last)) => {
                            if let Some(earlier) = last.replace(frame) {
                                return Poll::Ready(Some(Ok(earlier)));
                            }
                        }
                    },
                    broken => return Poll::Ready(broken),
                },
                State::Reading(reading) => {
                    ready!(reading.as_mut().poll(cx));
                    this.state = State::Ended;
                }
                State::Ended => {
                    let last = this.last.take().and_then(|Last(last)| last);
                    return Poll::Ready(last.map(Ok));
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.state, State::Ended) && self.last.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.state {
            State::Streaming(body) => body.size_hint(),
            State::Ended if self.last.is_none() => SizeHint::with_exact(0),
            State::Reading(_) | State::Ended => SizeHint::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::{FutureExt as _, stream};
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    #[test]
    fn last_frame_is_sent_after_the_work() {
        for (parts, at_once) in [(1, 0), (3, 2)] {
            let frames = (0..parts).map(|_| Ok(Frame::data(Bytes::from_static(b"x"))));
            let body = StreamBody::new(stream::iter(frames)).boxed_unsync();
            let is_done = Arc::new(AtomicBool::new(false));
            let done = Arc::clone(&is_done);
            let work = async move { done.store(true, Ordering::Relaxed) };
            let mut delayed = delay_last_frame(body, work, ());
            for part in 0..parts {
                assert!(!delayed.is_end_stream());
                let frame = delayed.frame().now_or_never().flatten().expect("a frame");
                assert!(frame.is_ok());
                assert_eq!(is_done.load(Ordering::Relaxed), part >= at_once);
            }
            assert!(delayed.frame().now_or_never().expect("ready").is_none());
            assert!(delayed.is_end_stream());
        }
    }
}
