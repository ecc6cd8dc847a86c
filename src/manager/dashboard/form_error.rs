//! The reasons why a form that creates or edits a workload is rejected.

use flotilla_model::parse::ParseError;

use crate::new_workload::MAX_REPLICAS;

/// An invalid form. The message names the field and the expected format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    /// The service has changed since the form was filled.
    #[error("The service has changed meanwhile. Make your edits again.")]
    Outdated,
    /// The image is missing.
    #[error("Name an image, such as nginx")]
    NoImage,
    /// The command has an open quote.
    #[error("Command: a quote is not closed")]
    UnclosedQuote,
    /// A quoted environment variable is malformed.
    #[error("Environment: a line that begins with a quote must be a JSON string")]
    QuotedVariable,
    /// The replica count of an existing service is malformed.
    #[error("Replicas: {0} is not a number")]
    Replicas(String),
    /// The replica count of a new service is malformed or out of range.
    #[error("Replicas: {0} is not a number from 1 to {MAX_REPLICAS}")]
    InitialReplicas(String),
    /// A port mapping is malformed.
    #[error("Ports: {0} must be PUBLISHED:TARGET, as in 8080:80")]
    Port(String),
    /// An amount of CPU or memory is malformed.
    #[error("{label}: {source}")]
    Amount {
        /// The field's label.
        label: &'static str,
        /// The reason.
        source: ParseError,
    },
}
