//! A fake image pull, which emits progress lines and counts concurrent pulls.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::time::{Sleep, sleep};

/// Time per line, long enough that simultaneous pulls overlap.
const LINE_INTERVAL: Duration = Duration::from_millis(100);

/// The pulls of all engines.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    in_progress: AtomicU64,
    most: AtomicU64,
    all: AtomicU64,
}

impl Pulls {
    /// Returns the total number of pulls and their peak concurrency.
    pub(super) fn counts(&self) -> (u64, u64) {
        let all = &self.all;
        let most = &self.most;
        (all.load(Ordering::Relaxed), most.load(Ordering::Relaxed))
    }
}

/// Counts one pull until it ends or its reader leaves.
#[derive(Debug)]
struct Mark(Arc<Pulls>);

impl Mark {
    fn new(pulls: &Arc<Pulls>) -> Self {
        let now = pulls.in_progress.fetch_add(1, Ordering::Relaxed) + 1;
        pulls.most.fetch_max(now, Ordering::Relaxed);
        pulls.all.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(pulls))
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        self.0.in_progress.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The response to a pull of an image with one empty layer.
#[derive(Debug)]
pub(super) struct Pull {
    lines: VecDeque<&'static str>,
    due: Pin<Box<Sleep>>,
    mark: Option<Mark>,
}

impl Pull {
    pub(super) fn new(pulls: &Arc<Pulls>) -> Self {
        let lines = [
            "{\"status\":\"Pulling from some/it\",\"id\":\"1\"}\r\n",
            "{\"status\":\"Pulling fs layer\",\"progressDetail\":{},\"id\":\"1ayer\"}\r\n",
            "{\"status\":\"Pull complete\",\"progressDetail\":{},\"id\":\"1ayer\"}\r\n",
            "{\"status\":\"Status: Downloaded newer image for some/it:1\"}\r\n",
        ];
        Self {
            lines: lines.into(),
            due: Box::pin(sleep(LINE_INTERVAL)),
            mark: Some(Mark::new(pulls)),
        }
    }
}

impl Body for Pull {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        ready!(self.due.as_mut().poll(cx));
        let line = self.lines.pop_front();
        if line.is_some() {
            self.due = Box::pin(sleep(LINE_INTERVAL));
        } else {
            // Count it as ended before the client can know.
            self.mark = None;
        }
        Poll::Ready(line.map(|line| Ok(Frame::data(Bytes::from_static(line.as_bytes())))))
    }
}
