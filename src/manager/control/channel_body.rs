//! A request body that another future produces.

use bytes::Bytes;
use flotilla_transport::{Body, BoxError};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::sync::mpsc;

/// Takes the parts of a body, and then `None`. If it is dropped before that, the body ends with an error, so that its
/// receiver does not take a part for the whole.
pub(crate) type Sender = mpsc::Sender<Option<Bytes>>;

/// Returns a body that buffers up to `capacity` parts.
pub(crate) fn channel(capacity: usize) -> (Sender, Body) {
    let (sender, mut parts) = mpsc::channel(capacity);
    let frames = futures_util::stream::poll_fn(move |context| {
        parts
            .poll_recv(context)
            .map(|part: Option<Option<Bytes>>| match part {
                Some(part) => part.map(|data| Ok(Frame::data(data))),
                None => Some(Err(BoxError::from("the sender has failed"))),
            })
    });
    (sender, StreamBody::new(frames).boxed_unsync())
}
