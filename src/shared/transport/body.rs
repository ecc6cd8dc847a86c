//! HTTP bodies and their errors.

use std::io;

use bytes::{Bytes, BytesMut};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};

/// The error of a body.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a request to an engine, or of a reply to a client.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Creates a body from a buffer.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Creates an empty body.
pub fn empty() -> Body {
    full(Bytes::new())
}

/// A failure to buffer a body.
#[derive(Debug)]
pub enum CollectError {
    /// The body is longer than allowed.
    TooLong,
    /// The stream failed.
    Broken(BoxError),
}

/// Reads a body to its end, up to `max` bytes.
pub async fn collect_limited(mut body: Body, max: usize) -> Result<Bytes, CollectError> {
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(CollectError::Broken)?.into_data() else {
            continue;
        };
        if whole.len() + data.len() > max {
            return Err(CollectError::TooLong);
        }
        whole.extend_from_slice(&data);
    }
    Ok(whole.freeze())
}

/// Extracts the I/O error from a hyper error, so that callers can distinguish a refusal from a timeout.
pub fn io_cause(error: &(dyn std::error::Error + 'static)) -> io::Error {
    let mut next = Some(error);
    let mut last = error;
    while let Some(cause) = next {
        if let Some(io) = cause.downcast_ref::<io::Error>() {
            return crate::advice::duplicate(io);
        }
        last = cause;
        next = cause.source();
    }
    io::Error::other(last.to_string())
}
