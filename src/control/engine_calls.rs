//! Engine requests that several components use.

use std::time::Duration;

use bollard::query_parameters::{
    RemoveContainerOptionsBuilder, RenameContainerOptions, StopContainerOptions,
};
use flotilla_engine::Host;
use flotilla_model::ContainerId;
use http::StatusCode;

/// Timeout for the removal of a container.
pub(crate) const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between requests to an engine that is already removing the container.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for a rename.
pub(crate) const RENAME_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a stop. Containers may take as long as their create allows.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(600);

/// Timeout for the removal of a volume or an image. Large images take engines a while.
pub(crate) const DISK_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns true if the engine is already removing the container.
pub fn is_removal_in_progress(status: StatusCode, message: &str) -> bool {
    status == StatusCode::CONFLICT && message.contains("is already in progress")
}

/// Removes a container, retrying while another removal is in progress. A missing container counts as removed.
pub(crate) async fn until_gone<T, F>(
    mut remove: impl FnMut() -> F,
) -> Result<(), flotilla_engine::Error>
where
    F: Future<Output = Result<T, flotilla_engine::Error>>,
{
    loop {
        match remove().await.map(drop) {
            Err(flotilla_engine::Error::Refused {
                status, message, ..
            }) if is_removal_in_progress(status, &message) => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            Err(error) if !error.is_not_found() => return Err(error),
            _ => return Ok(()),
        }
    }
}

/// Renames a container on its engine. Returns once the inventory shows it.
pub(crate) async fn rename(
    host: &Host,
    id: ContainerId,
    name: &str,
) -> Result<(), flotilla_engine::Error> {
    let (docker, container) = (host.docker(), id.to_string());
    let name = name.to_owned();
    let change = host.change(id).await;
    let rename = docker.rename_container(&container, RenameContainerOptions { name });
    let renamed = host.answer(RENAME_TIMEOUT, rename).await;
    change.finish(renamed.is_ok().then_some("rename")).await;
    renamed
}

/// Stops a container with its configured signal and timeout.
pub(crate) async fn stop(host: &Host, container: ContainerId) {
    let (docker, id) = (host.docker(), container.to_string());
    let stopping = docker.stop_container(&id, None::<StopContainerOptions>);
    if let Err(error) = host.answer(STOP_TIMEOUT, stopping).await
        && !error.is_not_found()
    {
        tracing::warn!(%container, node = %host.info.name, %error, "a container was not stopped");
    }
}

/// Removes a container on its engine.
pub(crate) async fn remove(
    host: &Host,
    container: ContainerId,
    force: bool,
) -> Result<(), flotilla_engine::Error> {
    let (docker, container) = (host.docker(), container.to_string());
    let options = RemoveContainerOptionsBuilder::new().force(force).build();
    let removal = || docker.remove_container(&container, Some(options.clone()));
    until_gone(|| host.answer(REMOVAL_TIMEOUT, removal())).await
}

/// Returns true if a volume or image removal should not be retried: the object is gone, or the engine refused.
/// `may_be_temporary` is true if a refusal may be temporary.
pub(crate) fn is_final<T>(
    host: &Host,
    what: &str,
    removed: Result<T, flotilla_engine::Error>,
    may_be_temporary: bool,
) -> bool {
    match removed {
        Err(error) if !error.is_not_found() => {
            tracing::warn!(what, node = %host.info.name, %error, "deferred removal failed");
            let is_refused = matches!(error, flotilla_engine::Error::Refused { status, .. } if status.is_client_error());
            is_refused && !may_be_temporary
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_removal_in_progress() {
        let check = |status: u16, message: &str, expected: bool| {
            let status = StatusCode::from_u16(status).expect("a status");
            assert_eq!(
                is_removal_in_progress(status, message),
                expected,
                "{message}"
            );
        };
        // The message of Engine 28.5.2.
        check(409, "removal of container 1f is already in progress", true);
        check(404, "No such container: 1f", false);
        check(204, "", false);
        let runs = "cannot remove container \"1f\": container is running: stop the container before removing or force remove";
        check(409, runs, false);
    }
}
