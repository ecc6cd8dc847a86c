//! Reads the tar archives that engines stream. The readers of the `tar` crate would block, so these do no I/O.
//!
//! | type | for a caller that |
//! | --- | --- |
//! | [`Headers`] | reads the bytes that it needs from the stream |
//! | [`Splitter`] | is given pieces of any size |
//!
//! **Invariant**: memory use is bounded. Only headers are buffered, and their size is limited.

mod headers;
mod splitter;
#[cfg(test)]
mod tests;

pub(crate) use self::headers::{Entry, Header, Headers};
pub(crate) use self::splitter::{Event, Splitter};

/// The size of a header, and the unit of all sizes in an archive.
pub(crate) const BLOCK: usize = 512;

/// The reason why an archive cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadArchive {
    /// The stream is truncated.
    #[error("the archive is truncated")]
    Truncated,
    /// A header is damaged.
    #[error("the archive has a damaged header")]
    Header,
    /// A header is larger than any that an engine writes.
    #[error("the archive has a name or attributes that are too long")]
    TooLong,
}

/// Returns the number of bytes between content of this size and the next header.
pub(crate) const fn padding(size: u64) -> u64 {
    size.wrapping_neg() % BLOCK as u64
}
