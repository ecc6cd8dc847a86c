//! The backups and restores that clients have requested. They may take hours, so clients poll for their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_compat::protocol::error::ApiError;
use flotilla_model::RequestId;
use flotilla_model::admin_api::{Snapshot, VolumeJob};
use flotilla_runtime::clock;
use flotilla_runtime::wait::either;
use parking_lot::Mutex;

use super::Protector;
use crate::{Error, InProgress};

/// How long a request waits for the result.
const WAIT: Duration = Duration::from_secs(10);
/// How long a result is kept.
const RETENTION: Duration = Duration::from_hours(1);

/// The snapshots, and the volume that was filled.
type Done = (Vec<Snapshot>, Option<String>);

/// The operations of a term, by ID.
#[derive(Debug, Default)]
pub(super) struct Operations {
    running: InProgress<String>,
    results: Mutex<BTreeMap<String, Ended>>,
}

/// When an operation ended, and its result.
type Ended = (Instant, Result<Done, Arc<Error>>);

impl Protector {
    /// Waits a while for an operation. Fails if it has failed.
    pub async fn operation(&self, id: &str) -> Result<VolumeJob, Error> {
        let term = self.core.term();
        let operations = &term.protection.operations;
        let id = id.to_owned();
        let ended = either(operations.running.until_unmarked(&id), term.until_over());
        let _ = tokio::time::timeout(WAIT, ended).await;
        // Read in this order, because an operation stores its result before it ends.
        let is_running = operations.running.contains(&id);
        let result = operations.results.lock().get(&id).cloned();
        if term.log.is_over() || !(is_running || result.is_some()) {
            let unknown = "the job is unknown: if the leader has changed, run the command again";
            return Err(Error::Rejected(ApiError::not_found(unknown)));
        }
        let done = result
            .map(|(_, outcome)| outcome)
            .transpose()
            .map_err(Error::conflict)?;
        let is_done = done.is_some();
        let (snapshots, restored_to) = done.unwrap_or_default();
        Ok(VolumeJob {
            id,
            is_done,
            snapshots,
            restored_to,
        })
    }

    /// Runs `work` until it ends or the term does.
    pub(super) async fn begin_operation(
        &self,
        work: impl Future<Output = Result<Done, Error>> + Send + 'static,
    ) -> Result<VolumeJob, Error> {
        let term = self.core.term();
        let id = RequestId::from_bytes(clock::random_bytes()).to_string();
        term.ensure_current()?;
        let operations = &term.protection.operations;
        let is_recent = |_: &_, (at, _): &mut Ended| clock::instant() < *at + RETENTION;
        operations.results.lock().retain(is_recent);
        let running = operations.running.mark(id.clone());
        let own = Arc::clone(&term);
        let key = id.clone();
        term.tasks.spawn_until_stopped(
            tracing::info_span!(parent: None, "volume job"),
            async move {
                let result = Box::pin(work).await.map_err(Arc::new);
                let results = &own.protection.operations.results;
                results.lock().insert(key, (clock::instant(), result));
                drop(running);
            },
        );
        self.operation(&id).await
    }
}
