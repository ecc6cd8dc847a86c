//! A request and response over a container's standard streams, using the attach endpoint.
//!
//! **Invariant**: the container's standard input stays open when the connection is closed.

use std::io;
use std::time::Duration;

use api_compat::protocol::version::ApiVersion;
use flotilla_model::{ContainerId, Endpoint};
use flotilla_transport::empty;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;

use crate::attach_stream::AttachStream;
use crate::error::Error;
use crate::host::Host;
use crate::ping::contact_timeout;

/// A connection to a container's standard input and output.
#[derive(Debug)]
pub struct Attachment<'a> {
    host: &'a Host,
    stream: AttachStream,
    timeout: Duration,
}

impl Host {
    /// Attaches to a container. `timeout` applies to this, and again to the exchange. Attaching needs a new connection,
    /// so over ssh it gets at least the time of a first contact.
    pub async fn attach(
        &self,
        container: ContainerId,
        timeout: Duration,
    ) -> Result<Attachment<'_>, Error> {
        let endpoint = &self.info.endpoint;
        let connect_timeout = match endpoint {
            Endpoint::Ssh { .. } => {
                timeout.max(contact_timeout(endpoint, *self.node_timeout.borrow()))
            }
            _ => timeout,
        };
        let stream = self.within(connect_timeout, self.upgrade(container));
        Ok(Attachment {
            host: self,
            stream: AttachStream::new(Box::new(TokioIo::new(stream.await?))),
            timeout,
        })
    }

    /// Attaches and exchanges, for a container that is asked every few seconds. Over ssh it reuses the connection.
    pub async fn poll_container<T>(
        &self,
        container: ContainerId,
        timeout: Duration,
        text: &str,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<T, Error> {
        let idle = self.idle_streams.take(container).await;
        let mut attachment = match idle.filter(|_| self.is_up()) {
            Some(stream) => Attachment {
                host: self,
                stream,
                timeout,
            },
            None => self.attach(container, timeout).await?,
        };
        let response = attachment.exchange(text, read).await?;
        if matches!(self.info.endpoint, Endpoint::Ssh { .. }) {
            self.idle_streams.put(container, attachment.stream);
        }
        Ok(response)
    }

    async fn upgrade(&self, container: ContainerId) -> Result<Upgraded, Error> {
        let target = format!("/containers/{container}/attach?stream=1&stdin=1&stdout=1");
        let mut request = Request::new(empty());
        *request.method_mut() = Method::POST;
        let headers = request.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("tcp"));
        let mut response = self
            .send_upgradable(ApiVersion::MAX, &target, request)
            .await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(Error::Refused {
                node: self.info.name.clone(),
                status: response.status(),
                message: format!("container {container} does not accept input"),
            });
        }
        let stream = hyper::upgrade::on(&mut response).await;
        stream.map_err(|error| self.broken_stream(io::Error::other(error)))
    }

    fn broken_stream(&self, source: io::Error) -> Error {
        Error::Unreachable {
            node: self.info.name.clone(),
            source,
        }
    }
}

impl Attachment<'_> {
    /// Writes `text` to the standard input, and collects the output until `read` parses a response from it.
    pub async fn exchange<T>(
        &mut self,
        text: &str,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<T, Error> {
        let exchange = self.stream.exchange(text, read);
        match tokio::time::timeout(self.timeout, exchange).await {
            Ok(result) => result.map_err(|error| self.host.broken_stream(error)),
            Err(_) => Err(self.host.timeout_error(self.timeout)),
        }
    }
}
