//! A request and response over a container's standard streams, using the attach endpoint.
//!
//! **Invariant**: the connection is closed afterwards, but the container's standard input stays open.

use api_compat::protocol::version::ApiVersion;
use flotilla_model::ContainerId;
use flotilla_transport::empty;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::error::Error;
use crate::host::Host;

/// Bytes per read.
const BUFFER_BYTES: usize = 4096;

impl Host {
    /// Writes `text` to a container's standard input, and collects its output until `read` parses a response from it.
    pub async fn attach_and_send<T>(
        &self,
        container: ContainerId,
        text: &str,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<T, Error> {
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
        let broken = |source| Error::Unreachable {
            node: self.info.name.clone(),
            source,
        };
        let stream = hyper::upgrade::on(&mut response).await;
        let stream = stream.map_err(|error| broken(std::io::Error::other(error)))?;
        let mut stream = TokioIo::new(stream);
        stream.write_all(text.as_bytes()).await.map_err(broken)?;
        stream.flush().await.map_err(broken)?;
        let mut output = Vec::new();
        loop {
            if let Some(response) = read(&output) {
                return Ok(response);
            }
            let mut buffer = [0; BUFFER_BYTES];
            match stream.read(&mut buffer).await.map_err(broken)? {
                0 => return Err(broken(std::io::ErrorKind::UnexpectedEof.into())),
                count => output.extend_from_slice(&buffer[..count]),
            }
        }
    }
}
