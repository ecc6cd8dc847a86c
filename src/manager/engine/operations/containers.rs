//! Container requests.

use std::time::Duration;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::error_text::ErrorText;
use api_compat::protocol::hidden::without_values;
use bollard::models::{ContainerUpdateBody, RestartPolicy, RestartPolicyNameEnum};
use bollard::query_parameters::{
    KillContainerOptions, RemoveContainerOptions, RenameContainerOptions, StopContainerOptions,
};
use futures_util::FutureExt as _;
use http::StatusCode;

use super::{Name, Pending, ignore_missing};
use crate::{Error, Host};

/// The interval between requests to an engine that is already removing the container.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An engine's response to a start.
#[derive(Debug)]
pub enum StartOutcome {
    /// The container was started.
    Started,
    /// The container was already running, so no event follows.
    AlreadyRunning,
    /// The engine could not start the container.
    Refused(ApiError),
}

/// How a container is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// Fails if the container is running.
    IfStopped,
    /// Kills the container if it is running.
    Force,
    /// Like `Force`, and also removes its anonymous volumes.
    ForceWithVolumes,
}

impl Host {
    /// Starts a container. Fails only without a valid response.
    pub fn start_container(&self, container: Name<'_>) -> Pending<'_, StartOutcome> {
        let start = self.modify(container, |docker, id| async move {
            docker.start_container(&id, None).await
        });
        Box::pin(start.map(|result| match result {
            Ok(_) => Ok(StartOutcome::Started),
            Err(error) if error.has_status(StatusCode::NOT_MODIFIED) => {
                Ok(StartOutcome::AlreadyRunning)
            }
            Err(Error::Refused {
                status, message, ..
            }) => {
                let message = without_values(&message).into_owned();
                Ok(StartOutcome::Refused(ApiError { status, message }))
            }
            Err(error) => Err(error),
        }))
    }

    /// Stops a container, and returns true if it was running. `seconds` overrides its stop timeout.
    pub fn stop_container(&self, container: Name<'_>, seconds: Option<i32>) -> Pending<'_, bool> {
        let options = seconds.map(|_| StopContainerOptions {
            t: seconds,
            signal: None,
        });
        let stop = self.modify(container, |docker, id| async move {
            docker.stop_container(&id, options).await
        });
        Box::pin(stop.map(|result| match result {
            Err(error) if error.has_status(StatusCode::NOT_MODIFIED) => Ok(false),
            result => result.map(|_| true),
        }))
    }

    /// Stops a container and starts it again.
    pub fn restart_container(&self, container: Name<'_>) -> Pending<'_, ()> {
        self.modify(container, |docker, id| async move {
            docker.restart_container(&id, None).await
        })
    }

    /// Pauses a container.
    pub fn pause_container(&self, container: Name<'_>) -> Pending<'_, ()> {
        self.modify(container, |docker, id| async move {
            docker.pause_container(&id).await
        })
    }

    /// Sends a signal to a container, by default `SIGKILL`.
    pub fn kill_container(&self, container: Name<'_>, signal: Option<&str>) -> Pending<'_, ()> {
        let options = signal.map(|signal| KillContainerOptions {
            signal: signal.to_owned(),
        });
        self.modify(container, |docker, id| async move {
            docker.kill_container(&id, options).await
        })
    }

    /// Renames a container.
    pub fn rename_container(&self, container: Name<'_>, name: String) -> Pending<'_, ()> {
        let options = RenameContainerOptions { name };
        self.modify(container, |docker, id| async move {
            docker.rename_container(&id, options).await
        })
    }

    /// Sets a container's restart policy to `no`.
    pub fn disable_restarts(&self, container: Name<'_>) -> Pending<'_, ()> {
        let update = ContainerUpdateBody {
            restart_policy: Some(RestartPolicy {
                name: Some(RestartPolicyNameEnum::NO),
                maximum_retry_count: None,
            }),
            ..Default::default()
        };
        self.modify(container, |docker, id| async move {
            docker.update_container(&id, update).await
        })
    }

    /// Removes a container, retrying while another removal is in progress. A missing container counts as removed.
    pub fn remove_container(&self, container: Name<'_>, removal: Removal) -> Pending<'_, ()> {
        let container = container.to_string();
        let request = move |docker: bollard::Docker, id: String| async move {
            let options = RemoveContainerOptions {
                force: removal != Removal::IfStopped,
                v: removal == Removal::ForceWithVolumes,
                link: false,
            };
            docker.remove_container(&id, Some(options)).await
        };
        Box::pin(async move {
            loop {
                match self.modify(&container, request).await {
                    Err(Error::Refused {
                        status, message, ..
                    }) if is_removal_in_progress(status, &message) => {}
                    result => return ignore_missing(result),
                }
                tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
            }
        })
    }
}

/// Returns true if the engine is already removing the container.
pub fn is_removal_in_progress(status: StatusCode, message: &str) -> bool {
    status == StatusCode::CONFLICT && ErrorText::RemovalInProgress.is_in(message)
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
