//! Time and tasks. `flotilla-runtime` would add the Raft log to the node program.
#![expect(
    clippy::disallowed_methods,
    reason = "the balancer uses real sockets, and is never simulated"
)]

use std::time::{Duration, Instant, SystemTime};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{Instrument as _, Span};

pub(crate) fn instant() -> Instant {
    Instant::now()
}

pub(crate) fn deadline(timeout: Duration) -> Instant {
    instant() + timeout
}

pub(crate) fn unix_seconds() -> i64 {
    let elapsed = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    elapsed.map_or(0, |elapsed| elapsed.as_secs().cast_signed())
}

pub(crate) fn watched<T>(value: T) -> watch::Sender<T> {
    watch::Sender::new(value)
}

pub(crate) async fn poll_until(interval: Duration, is_done: impl Fn() -> bool) {
    while !is_done() {
        tokio::time::sleep(interval).await;
    }
}

/// Spawns a task that ends by itself.
pub(crate) fn spawn_detached(span: Span, task: impl Future<Output = ()> + Send + 'static) {
    drop(spawn(span, Box::pin(task)));
}

pub(crate) fn spawn(span: Span, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(task.instrument(span))
}

/// A task that is cancelled when this is dropped.
#[derive(Debug)]
pub(crate) struct Task(JoinHandle<()>);

impl Task {
    pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(spawn(Span::none(), Box::pin(task)))
    }

    /// Cancels the task, and waits until it has released its resources.
    pub(crate) async fn stop(mut self) {
        self.0.abort();
        let _ = (&mut self.0).await;
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The executor for hyper's connection tasks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Connections;

impl<F: Future<Output: Send + 'static> + Send + 'static> hyper::rt::Executor<F> for Connections {
    fn execute(&self, connection: F) {
        spawn_detached(Span::none(), connection.map(drop));
    }
}
