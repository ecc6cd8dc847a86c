//! Runs disk jobs, either inline or on a dedicated thread.
//!
//! A single-member cluster blocks on its disk: no peer expects messages, and each commit saves a thread switch. With
//! several members the disk gets its own thread, so that a slow disk does not delay responses and heartbeats.
//!
//! **Invariant**: jobs run one at a time, in submission order.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::core::Load;
use crate::disk::Disk;
use crate::driver::{Work, panic_text};
use crate::log::Write;
use crate::machine::BlobId;
use crate::message::{Content, Place};
use crate::store::{BlobError, Ended};

/// The maximum number of queued snapshot reads. Further ones are dropped, and the requester retries.
const MAX_LOADS: usize = 32;
/// The maximum number of queued jobs other than blob reads: the snapshot reads and one write.
const MAX_JOBS: usize = MAX_LOADS + 1;
/// The maximum number of results in the driver's queue.
pub(crate) const MAX_RESULTS: usize = MAX_JOBS + 1;

/// A job for the disk.
pub(crate) enum Job {
    Write(Box<Write>),
    Load(Load),
    Blob(BlobRequest),
}

/// A request to read a blob, with its queue permit.
pub(crate) struct BlobRequest {
    pub(crate) id: BlobId,
    pub(crate) responder: oneshot::Sender<Result<Option<Bytes>, BlobError>>,
    pub(crate) permit: OwnedSemaphorePermit,
}

/// The result of a job.
pub(crate) enum JobResult {
    Written(u64),
    DiskFull(u64, io::Error),
    Loaded(Load, Content),
    Failed(String),
}

/// The executor of disk jobs.
pub(crate) enum Worker<D> {
    Inline(D),
    Thread {
        jobs: SyncSender<Job>,
        /// The number of queued snapshot reads.
        loads: usize,
        thread: JoinHandle<()>,
    },
    /// The disk is closed.
    Closed,
}

impl<D: Disk> Worker<D> {
    /// Moves the disk to a thread that reports to `results`. `blobs` is the maximum number of pending blob reads.
    pub(crate) fn spawn_thread(
        &mut self,
        results: &SyncSender<Work>,
        blobs: usize,
    ) -> Result<(), Ended> {
        let mut disk = match std::mem::replace(self, Self::Closed) {
            Self::Inline(disk) => disk,
            other => {
                *self = other;
                return Ok(());
            }
        };
        let (jobs, queue) = sync_channel::<Job>(MAX_JOBS + blobs);
        let results = results.clone();
        let work = move || {
            for job in queue {
                let done = catch_unwind(AssertUnwindSafe(|| perform(&mut disk, job)));
                let done = done.unwrap_or_else(|panic| {
                    let text = panic_text(panic.as_ref());
                    Some(JobResult::Failed(format!("the store panicked: {text}")))
                });
                if let Some(done) = done
                    && results.send(Work::Disk(done)).is_err()
                {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new()
            .name("raft-store-disk".to_owned())
            .spawn(work)
            .map_err(|error| Ended::Failed(format!("cannot start a thread: {error}")))?;
        *self = Self::Thread {
            jobs,
            loads: 0,
            thread,
        };
        Ok(())
    }

    /// Runs a job inline and returns its result, or submits it to the disk thread.
    pub(crate) fn start(&mut self, job: Job) -> Option<JobResult> {
        match self {
            Self::Inline(disk) => perform(disk, job),
            Self::Thread { jobs, loads, .. } => {
                if matches!(job, Job::Load(_)) {
                    if *loads == MAX_LOADS {
                        return None;
                    }
                    *loads += 1;
                }
                match jobs.try_send(job) {
                    Ok(()) => None,
                    Err(TrySendError::Full(_)) => {
                        unreachable!("the queue has capacity for every job")
                    }
                    Err(TrySendError::Disconnected(_)) => {
                        Some(JobResult::Failed("the disk thread has exited".to_owned()))
                    }
                }
            }
            Self::Closed => None,
        }
    }

    /// Records that the disk thread has finished a job.
    pub(crate) fn record_result(&mut self, done: &JobResult) {
        if let (Self::Thread { loads, .. }, JobResult::Loaded(..)) = (self, done) {
            *loads -= 1;
        }
    }

    /// Finishes the submitted jobs and closes the disk.
    pub(crate) fn close(self) {
        match self {
            // The store is already stopping, so a panic is ignored.
            Self::Inline(disk) => drop(catch_unwind(AssertUnwindSafe(|| drop(disk)))),
            Self::Thread { jobs, thread, .. } => {
                drop(jobs);
                let _ = thread.join();
            }
            Self::Closed => {}
        }
    }
}

/// Runs one job. Blob reads reply directly to the caller.
fn perform<D: Disk>(disk: &mut D, job: Job) -> Option<JobResult> {
    Some(match job {
        Job::Write(write) => match disk.write(&write) {
            Ok(()) => JobResult::Written(write.sequence),
            Err(error) if is_full(&error) => JobResult::DiskFull(write.sequence, error),
            Err(error) => JobResult::Failed(format!("cannot write the log: {error}")),
        },
        Job::Load(load) => {
            let content = match load.place {
                Place::Data(offset) => {
                    let data = disk.snapshot(load.index, offset);
                    data.map(|data| data.map_or(Content::Gone, Content::Data))
                }
                Place::Blobs(after) => match disk.snapshot(load.index, 0) {
                    Ok(Some(_)) => disk.blobs(after).map(Content::Blobs),
                    Ok(None) => Ok(Content::Gone),
                    Err(error) => Err(error),
                },
            };
            let content = content.unwrap_or_else(|error| {
                tracing::error!(%error, to = %load.to, "cannot read a snapshot for another member");
                Content::Gone
            });
            JobResult::Loaded(load, content)
        }
        Job::Blob(BlobRequest {
            id,
            responder,
            permit,
        }) => {
            let blob = disk.blob(id).map_err(|error| BlobError::Unreadable {
                reason: error.to_string(),
            });
            let _ = responder.send(blob);
            drop(permit);
            return None;
        }
    })
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}
