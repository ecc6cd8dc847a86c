//! Timeouts and error handling for the engine requests that several components use.

use std::time::Duration;

use flotilla_engine::{Error, Host};
use flotilla_model::ContainerId;

/// Timeout for the removal of a container.
pub(crate) const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for a rename.
const RENAME_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a stop. Containers may take as long as their create allows.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(600);

/// Timeout for the removal of a volume or an image. Large images take engines a while.
pub(crate) const DISK_TIMEOUT: Duration = Duration::from_secs(120);

/// Renames a container on its engine. Returns once the inventory shows it.
pub(crate) async fn rename(host: &Host, id: ContainerId, name: &str) -> Result<(), Error> {
    let change = host.change(id).await;
    let rename = host.rename_container(&id, name.to_owned());
    let renamed = host.within(RENAME_TIMEOUT, rename).await;
    change.finish(renamed.is_ok().then_some("rename")).await;
    renamed
}

/// Stops a container with its configured signal and timeout.
pub(crate) async fn stop(host: &Host, container: ContainerId) {
    stop_within(host, container, None).await;
}

/// Like [`stop`], but kills the container after these seconds, if they are given.
pub(crate) async fn stop_within(host: &Host, container: ContainerId, seconds: Option<i32>) {
    let stopping = host.stop_container(&container, seconds);
    if let Err(error) = host.within(STOP_TIMEOUT, stopping).await
        && !error.is_not_found()
    {
        tracing::warn!(%container, node = %host.info.name, %error, "a container was not stopped");
    }
}

/// Returns the error of a volume or image removal only if it should be retried. A refusal is final, unless it
/// `may_be_temporary`.
pub(crate) fn retry_unless_final(
    host: &Host,
    what: &str,
    removed: Result<(), Error>,
    may_be_temporary: bool,
) -> Result<(), Error> {
    match removed {
        Err(error) if error.is_not_found() => Ok(()),
        Err(error @ Error::Refused { status, .. })
            if status.is_client_error() && !may_be_temporary =>
        {
            tracing::warn!(what, node = %host.info.name, %error, "deferred removal failed");
            Ok(())
        }
        removed => removed,
    }
}

/// Adds a container's last log lines and the output of its health check to the reason for its failure.
pub(crate) async fn with_output(host: &Host, container: ContainerId, reason: String) -> String {
    const LOG_LINES: usize = 20;
    /// A rollback does not depend on them.
    const READ_TIMEOUT: Duration = Duration::from_secs(10);
    let (inspect, log) = tokio::join!(
        host.within(READ_TIMEOUT, host.inspect_container(&container)),
        host.within(READ_TIMEOUT, host.container_log(&container, LOG_LINES)),
    );
    flotilla_planner::rollouts::output::with_output(
        reason,
        inspect.ok().as_deref(),
        log.ok().as_deref(),
    )
}
