//! Threads that each run their own tasks and watch their own sockets.
//!
//! The main runtime moves tasks between threads, and one thread at a time watches all sockets. For tasks that wake each other several
//! times in a request and do little in between, those hand-overs cost more than the work.
//!
//! **Invariant**: a task stays on its thread, and so does all that it spawns.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use tokio::sync::mpsc;

use super::BoxedTask;

/// Most tasks that wait for one thread to take them.
const WAITING: usize = 256;

/// A thread for each core. They begin with the first task, and end when this is dropped.
#[derive(Debug, Default)]
pub struct Lanes {
    all: OnceLock<Vec<mpsc::Sender<BoxedTask>>>,
    next: AtomicUsize,
}

impl Lanes {
    /// Starts a task on the thread whose turn it is. If that thread could not start, runs the task here.
    pub async fn start(&self, task: impl Future<Output = ()> + Send + 'static) {
        let cores = || thread::available_parallelism().map_or(1, usize::from);
        let all = self
            .all
            .get_or_init(|| (0..cores()).map(|_| lane()).collect());
        let turn = self.next.fetch_add(1, Ordering::Relaxed) % all.len();
        if let Err(refused) = all[turn].send(Box::pin(task)).await {
            refused.0.await;
        }
    }
}

fn lane() -> mpsc::Sender<BoxedTask> {
    let (sender, tasks) = mpsc::channel(WAITING);
    let builder = thread::Builder::new().name("lane".to_owned());
    if let Err(error) = builder.spawn(|| run(tasks)) {
        tracing::warn!(%error, "a thread did not start");
    }
    sender
}

fn run(mut tasks: mpsc::Receiver<BoxedTask>) {
    let all = async {
        while let Some(task) = tasks.recv().await {
            drop(super::spawn(tracing::Span::none(), task));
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
    use crate::spawn::to_its_end;

    #[tokio::test]
    async fn tasks_take_turns_and_keep_what_they_spawn() {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let (lanes, (tell, mut told)) = (Lanes::default(), mpsc::channel(1));
        let mut threads = HashSet::from([thread::current().id()]);
        for _ in 0..2 * cores {
            let tell = tell.clone();
            let task = async move {
                let child = to_its_end(async { thread::current().id() }).await;
                let _ = tell.send((thread::current().id(), child)).await;
            };
            lanes.start(task).await;
            let (own, child) = told.recv().await.expect("it has run");
            assert_eq!(child, Some(own));
            threads.insert(own);
        }
        assert_eq!(threads.len(), 1 + cores);
    }
}
