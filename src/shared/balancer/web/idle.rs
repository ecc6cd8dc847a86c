//! Measures how long an HTTP/2 connection has had no request. hyper has a timeout for HTTP/1 only.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, sleep};

use crate::lock;

/// The number of requests in progress on a connection, and when the last one ended.
#[derive(Debug, Clone)]
pub(super) struct IdleTimer(Arc<Mutex<(usize, Instant)>>);

/// A request in progress.
#[derive(Debug)]
pub(super) struct Busy(IdleTimer);

/// A response body whose request is in progress until the body is dropped.
#[derive(Debug)]
pub(super) struct BusyBody<B> {
    body: B,
    _busy: Busy,
}

impl IdleTimer {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new((0, Instant::now()))))
    }

    pub(super) fn begin(&self) -> Busy {
        lock(&self.0).0 += 1;
        Busy(self.clone())
    }

    /// Resolves once no request has been in progress for `timeout`.
    pub(super) async fn until_idle_for(&self, timeout: Duration) {
        loop {
            let remaining = match *lock(&self.0) {
                (0, since) => timeout.saturating_sub(since.elapsed()),
                _ => timeout,
            };
            if remaining.is_zero() {
                return;
            }
            sleep(remaining).await;
        }
    }
}

impl Busy {
    pub(super) const fn until_end_of<B>(self, body: B) -> BusyBody<B> {
        BusyBody { body, _busy: self }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = lock(&self.0.0);
        *state = (state.0 - 1, Instant::now());
    }
}

impl<B: Body + Unpin> Body for BusyBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.get_mut().body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_time_counts_from_the_end_of_the_last_response() {
        let timer = IdleTimer::new();
        let began = Instant::now();
        let minute = Duration::from_mins(1);
        let body = timer.begin().until_end_of(());
        let download = async {
            sleep(minute * 5 / 2).await;
            drop(body);
        };
        tokio::join!(download, timer.until_idle_for(minute));
        assert_eq!(began.elapsed(), minute * 7 / 2);
    }
}
