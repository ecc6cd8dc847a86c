//! The label that decides about a client's edits to a bound directory, once a container has written there.

use crate::extensions::labels::LOCAL_EDITS;
use crate::extensions::values;
use crate::protocol::error::ApiError;

/// What a deploy does with such edits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalEdits {
    /// It applies all of them, or fails if one conflicts. This is what a container without the label gets.
    Apply,
    /// It applies them to the files that no container has changed.
    Push,
    /// It does not look for them.
    Ignore,
}

impl LocalEdits {
    /// Reads the value of the label.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let all = [("push", Self::Push), ("ignore", Self::Ignore)];
        values::keyword(text, &all).ok_or_else(|| {
            ApiError::bad_parameter(format!(
                "label {LOCAL_EDITS}: `{text}` must be `push` or `ignore`; without the label, edits are applied unless one conflicts"
            ))
        })
    }
}
