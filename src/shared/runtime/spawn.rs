//! Task spawning. Every background task has a span and is joined at shutdown. No other module spawns tasks.
//!
//! The generic functions only box their future and pass it to a non-generic one, so that tokio's task code is compiled
//! once instead of for each call site.
//!
//! **Invariant**: a task in a [`Process`] spawns into the same process, and killing the process ends all its tasks.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft_store::watch;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tracing::instrument::{Instrument as _, Instrumented};

use crate::clock::{ProcessClock, Skew};

type BoxedTask = BoxFuture<'static, ()>;

/// The tasks that live as long as the manager. Cheap to clone; all clones share one set.
#[derive(Debug, Clone)]
pub struct Tasks {
    running: Arc<Mutex<JoinSet<()>>>,
    stop: Arc<watch::Sender<bool>>,
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

impl Tasks {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self {
            running: Arc::default(),
            stop: Arc::new(watch::Sender::new(false)),
        }
    }

    /// Starts `task` under `span`. Logs show the span's name as the task's name.
    pub fn spawn(&self, span: tracing::Span, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(span, Box::pin(task));
    }

    /// Like [`Self::spawn`], but cancels `task` at shutdown.
    pub fn spawn_until_stopped(
        &self,
        span: tracing::Span,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed_until_stopped(span, Box::pin(task));
    }

    fn spawn_boxed_until_stopped(&self, span: tracing::Span, task: BoxedTask) {
        self.spawn(span, self.stopping().run(task).map(drop));
    }

    fn spawn_boxed(&self, span: tracing::Span, task: BoxedTask) {
        let mut running = self.running.lock();
        // Reap finished tasks, so that they do not accumulate until shutdown.
        while running.try_join_next().is_some() {}
        let task = task.instrument(span);
        match Process::current() {
            None => drop(running.spawn(task)),
            Some(process) => process.track(running.spawn(process.clone().supervise(task))),
        }
    }

    /// Returns the shutdown signal.
    pub fn stopping(&self) -> Stopping {
        Stopping(self.stop.subscribe())
    }

    /// Signals shutdown to all tasks.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Signals shutdown, then waits up to `timeout` for the tasks and for `others` (streams that end on their own).
    /// Aborts the remaining tasks and returns their number.
    pub async fn stop_and_wait(
        &self,
        others: impl Future<Output = ()>,
        timeout: Duration,
    ) -> usize {
        self.stop();
        let mut running = std::mem::take(&mut *self.running.lock());
        let tasks = async { while running.join_next().await.is_some() {} };
        let all = async { tokio::join!(others, tasks) };
        if tokio::time::timeout(timeout, all).await.is_ok() {
            return 0;
        }
        let left = running.len();
        running.shutdown().await;
        left
    }
}

/// Resolves once the manager is stopping.
#[derive(Debug, Clone)]
pub struct Stopping(watch::Receiver<bool>);

impl Stopping {
    /// Waits until the manager is stopping.
    pub async fn wait(&mut self) {
        // An error means that `Tasks` was dropped, which also counts as shutdown.
        let _ = self.0.wait_for(|stopping| *stopping).await;
    }

    /// Runs `work` until the manager is stopping. Returns `None` if that cancels it.
    pub async fn run<T>(mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait() => None,
            output = work => Some(output),
        }
    }
}

/// Runs `work` in its own task, so that it completes even if the caller is cancelled, as when a client disconnects.
/// Returns `None` if it panicked.
pub async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (sender, mut output) = oneshot::channel();
    let task = work.map(|value| drop(sender.send(value)));
    // Await the task, not the channel, so that the caller resumes only after the task has been dropped.
    spawn(tracing::Span::current(), Box::pin(task)).await.ok()?;
    output.try_recv().ok()
}

/// Spawns a detached task for one connection or stream. The task must end when either side disconnects.
pub fn spawn_detached(span: tracing::Span, task: impl Future<Output = ()> + Send + 'static) {
    drop(spawn(span, Box::pin(task)));
}

/// The executor for hyper's connection tasks. Each ends when the peer disconnects or the pool drops the connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct Connections;

impl<F: Future<Output: Send + 'static> + Send + 'static> hyper::rt::Executor<F> for Connections {
    fn execute(&self, connection: F) {
        spawn_detached(tracing::Span::none(), connection.map(drop));
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "all spawning goes through this module"
)]
fn spawn(span: tracing::Span, task: BoxedTask) -> JoinHandle<()> {
    let task = task.instrument(span);
    let Some(process) = Process::current() else {
        return tokio::spawn(task);
    };
    let handle = tokio::spawn(process.clone().supervise(task));
    process.track(handle.abort_handle());
    handle
}

tokio::task_local! {
    static PROCESS: Process;
}

/// The tasks of one manager, for tests that run several managers in one runtime. A test can kill them as an operating
/// system kills a process: unfinished work is lost, and no destructor waits.
#[derive(Debug, Clone, Default)]
pub struct Process(Arc<Mutex<Members>>, Arc<ProcessClock>);

#[derive(Debug, Default)]
struct Members {
    tasks: Vec<AbortHandle>,
    panics: Vec<String>,
    killed: bool,
}

impl Process {
    /// Creates a process without tasks.
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`Self::new`], on a simulated machine whose clock may be wrong.
    pub fn with_skew(skew: Skew) -> Self {
        let origin = Default::default();
        Self(Arc::default(), Arc::new(ProcessClock { skew, origin }))
    }

    pub(crate) fn current_clock() -> Option<Arc<ProcessClock>> {
        PROCESS.try_with(|it| Arc::clone(&it.1)).ok()
    }

    /// Runs `work` within the caller's task. Tasks that it spawns belong to the process.
    pub async fn enter<T>(&self, work: impl Future<Output = T>) -> T {
        PROCESS.scope(self.clone(), work).await
    }

    /// Starts a task of the process.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        PROCESS.sync_scope(self.clone(), || spawn_detached(tracing::Span::none(), task));
    }

    /// Aborts all tasks and returns once they have ended.
    pub async fn kill(&self) {
        let tasks = {
            let mut members = self.0.lock();
            members.killed = true;
            std::mem::take(&mut members.tasks)
        };
        tasks.iter().for_each(AbortHandle::abort);
        while !tasks.iter().all(AbortHandle::is_finished) {
            tokio::task::yield_now().await;
        }
    }

    /// Returns the panic messages of the tasks.
    pub fn panics(&self) -> Vec<String> {
        self.0.lock().panics.clone()
    }

    fn current() -> Option<Self> {
        PROCESS.try_with(Self::clone).ok()
    }

    fn track(&self, task: AbortHandle) {
        let mut members = self.0.lock();
        // A destructor that runs during the kill may still start a task.
        if members.killed {
            return task.abort();
        }
        // Drop finished tasks before the vector grows.
        if members.tasks.len() == members.tasks.capacity() {
            members.tasks.retain(|task| !task.is_finished());
        }
        members.tasks.push(task);
    }

    /// Runs `task` in this process, and records its panic message if it panics.
    async fn supervise(self, task: Instrumented<BoxedTask>) {
        let members = self.clone();
        let ended = AssertUnwindSafe(PROCESS.scope(self, task))
            .catch_unwind()
            .await;
        ended.unwrap_or_else(|panic| {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied());
            let text = text.unwrap_or("no message").to_owned();
            members.0.lock().panics.push(text);
            std::panic::resume_unwind(panic)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn kill_aborts_all_descendant_tasks() {
        let (alive, mut left) = tokio::sync::mpsc::channel::<()>(1);
        let process = Process::new();
        let inner = alive.clone();
        let tasks = Tasks::new();
        process.spawn(async move {
            let deeper = inner.clone();
            let deepest = inner.clone();
            tasks.spawn(tracing::Span::none(), async move {
                spawn_detached(tracing::Span::none(), async move {
                    let _kept = deepest;
                    std::future::pending::<()>().await;
                });
                let _kept = deeper;
                std::future::pending::<()>().await;
            });
            run_to_completion(async move {
                let _kept = inner;
                std::future::pending::<()>().await;
            })
            .await;
        });
        drop(alive);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(
            left.try_recv()
                .is_err_and(|e| e == tokio::sync::mpsc::error::TryRecvError::Empty)
        );
        process.kill().await;
        assert!(
            left.try_recv()
                .is_err_and(|e| e == tokio::sync::mpsc::error::TryRecvError::Disconnected)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_cancels_only_tasks_that_run_until_stopped() {
        let tasks = Tasks::new();
        tasks.spawn(tracing::Span::none(), std::future::pending());
        tasks.spawn_until_stopped(tracing::Span::none(), std::future::pending());
        assert_eq!(
            tasks.stop_and_wait(async {}, Duration::from_secs(1)).await,
            1
        );
        assert_eq!(tasks.stopping().run(async { 1 }).await, None);
    }

    #[tokio::test]
    async fn process_records_panics() {
        let process = Process::new();
        let ended = process
            .enter(run_to_completion(async { panic!("of {}", "mine") }))
            .await;
        assert!(ended.is_none());
        assert_eq!(process.panics(), ["of mine"]);
    }
}
