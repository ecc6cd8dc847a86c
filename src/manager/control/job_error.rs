//! Errors of background jobs. Jobs return them, and the caller that handles one logs it.

use flotilla_engine::Host;

use crate::Error;

/// The reason why a job needs another attempt.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    /// A precondition does not hold yet. This is expected, and is not logged as a warning.
    #[error("{0}")]
    Pending(&'static str),
    /// An engine failed or refused a request.
    #[error(transparent)]
    Engine(#[from] flotilla_engine::Error),
    /// A commit or another operation of the manager failed.
    #[error(transparent)]
    Manager(#[from] Error),
    /// A container could not be created or started.
    #[error("container {name}: {source}")]
    Container { name: String, source: Box<Error> },
}

impl JobError {
    /// Returns [`Self::Pending`] unless the job is done.
    pub(crate) fn pending_unless(is_done: bool, reason: &'static str) -> Result<(), Self> {
        is_done.then_some(()).ok_or(Self::Pending(reason))
    }

    /// Adds the name of a container to an error.
    pub(crate) fn container(name: &str, source: Error) -> Self {
        Self::Container {
            name: name.to_owned(),
            source: Box::new(source),
        }
    }
}

/// Logs the failure of a job that ran outside the job runner, as part of an operation that continues regardless.
pub(crate) fn log_if_failed(
    host: &Host,
    object: &dyn std::fmt::Display,
    result: &Result<(), JobError>,
) {
    match result {
        Ok(()) | Err(JobError::Pending(_)) => {}
        Err(error) => tracing::warn!(node = %host.info.name, %object, %error, "a cleanup failed"),
    }
}
