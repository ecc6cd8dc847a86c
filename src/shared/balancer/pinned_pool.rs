//! A thread-per-core pool of single-threaded runtimes.
//!
//! The main runtime moves tasks between threads and has one I/O driver. For tasks that wake each other several times
//! per request and do little in between, those handoffs cost more than the work.
//!
//! **Invariant**: a task and everything that it spawns stay on one thread.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use tokio::sync::mpsc;

type BoxedTask = futures_util::future::BoxFuture<'static, ()>;

/// Capacity of each thread's queue of new tasks.
const QUEUE_CAPACITY: usize = 256;

/// One thread per core. The threads start with the first task and exit when the pool is dropped.
#[derive(Debug, Default)]
pub(crate) struct PinnedPool {
    all: OnceLock<Vec<mpsc::Sender<BoxedTask>>>,
    next: AtomicUsize,
}

impl PinnedPool {
    /// Spawns a task on the next thread in round-robin order. Runs it inline if that thread failed to start.
    pub(crate) async fn start(&self, task: impl Future<Output = ()> + Send + 'static) {
        let cores = || thread::available_parallelism().map_or(1, usize::from);
        let all = self
            .all
            .get_or_init(|| (0..cores()).map(|_| spawn_worker()).collect());
        let index = self.next.fetch_add(1, Ordering::Relaxed) % all.len();
        if let Err(refused) = all[index].send(Box::pin(task)).await {
            refused.0.await;
        }
    }
}

fn spawn_worker() -> mpsc::Sender<BoxedTask> {
    let (sender, tasks) = mpsc::channel(QUEUE_CAPACITY);
    let builder = thread::Builder::new().name("http".to_owned());
    if let Err(error) = builder.spawn(|| run(tasks)) {
        tracing::warn!(%error, "a thread did not start");
    }
    sender
}

fn run(mut tasks: mpsc::Receiver<BoxedTask>) {
    let all = async {
        while let Some(task) = tasks.recv().await {
            drop(crate::runtime::spawn(tracing::Span::none(), task));
        }
    };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    match builder.enable_all().build() {
        Ok(runtime) => runtime.block_on(all),
        Err(error) => tracing::warn!(%error, "a thread has no runtime"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::runtime::spawn_detached;

    #[tokio::test]
    async fn tasks_are_distributed_and_children_stay_on_their_thread() {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let workers = PinnedPool::default();
        let (sender, mut receiver) = mpsc::channel(1);
        let mut threads = HashSet::from([thread::current().id()]);
        for _ in 0..2 * cores {
            let sender = sender.clone();
            let task = async move {
                let (result, child) = tokio::sync::oneshot::channel();
                spawn_detached(tracing::Span::none(), async {
                    let _ = result.send(thread::current().id());
                });
                let child = child.await.ok();
                let _ = sender.send((thread::current().id(), child)).await;
            };
            workers.start(task).await;
            let (own, child) = receiver.recv().await.expect("it has run");
            assert_eq!(child, Some(own));
            threads.insert(own);
        }
        assert_eq!(threads.len(), 1 + cores);
    }
}
