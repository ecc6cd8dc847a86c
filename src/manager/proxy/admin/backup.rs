//! Streams a backup of the cluster.
//!
//! **Invariant**: the cluster key is sent only over the manager's unix socket or mutual TLS.

use api_compat::protocol::error::ApiError;
use flotilla_transport::BoxError;
use futures_util::TryStreamExt as _;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

use crate::Proxy;
use crate::forward::reply::{self, Outcome};
use crate::server::cross_origin::Transport;

/// Streams a backup as it is generated.
pub(super) async fn send(proxy: &Proxy, transport: Transport) -> Outcome {
    check(transport)?;
    let managers = super::managers::managers(proxy)?;
    let begun = managers.backup(None).await;
    let source = begun.map_err(|error| ApiError::unavailable(error.to_string()))?;
    let parts = source.into_stream().map_ok(Frame::data).map_err(|error| {
        tracing::error!(%error, "backup failed");
        BoxError::from(error)
    });
    let mut reply = reply::status(StatusCode::OK);
    let kind = HeaderValue::from_static("application/octet-stream");
    reply.headers_mut().insert(CONTENT_TYPE, kind);
    *reply.body_mut() = StreamBody::new(parts).boxed_unsync();
    Ok(reply)
}

pub(super) fn check(transport: Transport) -> Result<(), ApiError> {
    match transport {
        Transport::Unix | Transport::Tls => Ok(()),
        Transport::Loopback | Transport::Tcp | Transport::Browser | Transport::Manager => {
            Err(ApiError::forbidden(
                "a backup contains the cluster key, so it is sent only over the manager's unix socket, or over TLS to \
                 a client with a certificate",
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_requires_an_authenticated_transport() {
        for (transport, expected) in [
            (Transport::Unix, true),
            (Transport::Tls, true),
            (Transport::Loopback, false),
            (Transport::Tcp, false),
            (Transport::Manager, false),
        ] {
            assert_eq!(check(transport).is_ok(), expected, "{transport:?}");
        }
    }
}
