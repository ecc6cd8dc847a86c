//! The audit log. Each manager keeps the requests of its own clients. See `docs/development/architecture/access.md`.
//!
//! | file | responsibility |
//! | --- | --- |
//! | `record.rs` | makes an entry of a request and its response |
//! | `queue.rs` | bounds the entries that wait for the disk |
//! | `files.rs` | stores entries as a hash chain, and verifies it |
//! | `query.rs` | merges the logs of all managers |
//!
//! **Invariant**: no request waits for the disk, and no entry has a request's body.

mod files;
mod query;
mod queue;
mod record;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::admin_api::{AuditEntry, Verdict};
use flotilla_state::AuditMark;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Proxy;
use files::Files;
use queue::Queue;

pub(crate) use query::{PEER_PATH, read_all, read_for_peer};
pub(crate) use record::{Pending, Record, record_built_image, record_refusal};

/// The longest time for which an entry stays in memory.
const FLUSH_DELAY: Duration = Duration::from_secs(1);
/// The interval at which the newest entry's hash is replicated.
const MARK_INTERVAL: Duration = Duration::from_secs(60);

/// The audit log of this manager.
#[derive(Debug)]
pub struct AuditLog {
    queue: Mutex<Queue>,
    has_entries: Notify,
    files: Mutex<Files>,
    /// The error of the last write.
    write_error: Mutex<Option<String>>,
}

impl AuditLog {
    /// Returns the log in a directory, which is created with the first entry.
    pub fn new(directory: PathBuf) -> Self {
        Self {
            queue: Mutex::default(),
            has_entries: Notify::new(),
            files: Mutex::new(Files::new(directory)),
            write_error: Mutex::default(),
        }
    }

    /// Writes all that is known to disk. Blocks.
    pub fn close(&self) {
        self.queue.lock().end_interval();
        self.flush();
    }

    /// Writes the waiting entries to disk. Blocks.
    fn flush(&self) {
        let mut files = self.files.lock();
        let entries = self.queue.lock().take();
        let error = files.append(&entries).err().map(|error| error.to_string());
        let before = std::mem::replace(&mut *self.write_error.lock(), error.clone());
        if let Some(error) = error {
            if before.is_none() {
                tracing::error!(error, "cannot write the audit log");
            }
            self.queue.lock().put_back(entries);
            self.has_entries.notify_one();
        }
    }

    fn add(&self, entry: AuditEntry) {
        self.queue.lock().add(entry);
        self.has_entries.notify_one();
    }

    /// Runs blocking work on the log. Returns `None` during shutdown.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let log = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&log)).await.ok()
    }
}

/// Writes the audit log and replicates its newest hash, until it is cancelled.
pub fn keep_audit_log(proxy: Arc<Proxy>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(log) = &proxy.settings.audit else {
            return;
        };
        let flushing = async {
            loop {
                log.has_entries.notified().await;
                tokio::time::sleep(FLUSH_DELAY).await;
                log.blocking(AuditLog::flush).await;
            }
        };
        tokio::join!(flushing, replicate_marks(&proxy, log));
    })
}

async fn replicate_marks(proxy: &Proxy, log: &Arc<AuditLog>) {
    let manager = &proxy.manager;
    let mut checked: Option<AuditMark> = None;
    loop {
        tokio::time::sleep(MARK_INTERVAL).await;
        log.queue.lock().end_interval();
        let known = manager.cluster().audit_mark(manager.id());
        // A new mark would hide that the log was changed while the manager was stopped, so that is recorded first.
        if let Some(mark) = known.filter(|_| known != checked) {
            if let Some(Some(problem)) = log
                .blocking(move |log| log.files.lock().check_mark(mark))
                .await
            {
                let now = flotilla_runtime::clock::now();
                log.add(record::notice(
                    manager.id().to_string(),
                    now,
                    files::ALTERED,
                    problem,
                ));
            }
            checked = known;
        }
        let newest = log.blocking(|log| {
            log.flush();
            log.files.lock().newest()
        });
        let newest = newest.await.flatten().filter(|mark| Some(*mark) != known);
        if let Some(mark) = newest {
            match manager.core.mark_audit_log(mark).await {
                Ok(()) => checked = Some(mark),
                Err(error) => tracing::debug!(%error, "failed to replicate the audit log's hash"),
            }
        }
    }
}

const fn verdict_of(status: http::StatusCode) -> Verdict {
    match status.as_u16() {
        403 => Verdict::Denied,
        400.. => Verdict::Failed,
        _ => Verdict::Allowed,
    }
}
