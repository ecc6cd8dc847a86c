//! The backups and restores that clients have requested. They may take hours, so clients poll for their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_compat::protocol::error::ApiError;
use flotilla_model::RequestId;
use flotilla_model::admin_api::{Snapshot, VolumeJob};
use flotilla_runtime::clock;
use flotilla_runtime::wait::poll_until;
use parking_lot::Mutex;

use super::Protector;
use crate::Error;

/// How long a request waits for the result.
const WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long a result is kept.
const RETENTION: Duration = Duration::from_hours(1);

/// The snapshots, and the volume that was filled.
type Done = (Vec<Snapshot>, Option<String>);

/// The results by ID, each with its time. `None` while an operation runs.
pub(super) type Operations = Mutex<BTreeMap<String, Option<(Instant, Result<Done, Arc<Error>>)>>>;

impl Protector {
    /// Waits a while for an operation. Fails if it has failed.
    pub async fn operation(&self, id: &str) -> Result<VolumeJob, Error> {
        let term = self.core.term();
        let operations = &term.protection.operations;
        let has_ended = || !matches!(operations.lock().get(id), Some(None)) || term.log.is_over();
        let _ = tokio::time::timeout(WAIT, poll_until(POLL_INTERVAL, has_ended)).await;
        let unknown = "the job is unknown: if the leader has changed, run the command again";
        let result = operations
            .lock()
            .get(id)
            .cloned()
            .filter(|_| !term.log.is_over());
        let result = result.ok_or_else(|| Error::Rejected(ApiError::not_found(unknown)))?;
        let done = result
            .map(|(_, outcome)| outcome)
            .transpose()
            .map_err(Error::conflict)?;
        let is_done = done.is_some();
        let (snapshots, restored_to) = done.unwrap_or_default();
        Ok(VolumeJob {
            id: id.to_owned(),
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
        let is_recent = |ended: &(Instant, _)| clock::instant() < ended.0 + RETENTION;
        term.protection
            .operations
            .lock()
            .retain(|_, it| it.as_ref().is_none_or(is_recent));
        term.protection.operations.lock().insert(id.clone(), None);
        let own = Arc::clone(&term);
        let key = id.clone();
        term.tasks.spawn_until_stopped(
            tracing::info_span!(parent: None, "volume job"),
            async move {
                let result = Box::pin(work).await.map_err(Arc::new);
                own.protection
                    .operations
                    .lock()
                    .insert(key, Some((clock::instant(), result)));
            },
        );
        self.operation(&id).await
    }
}
