//! A byte stream to a process in a container, using an exec instance.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use api_compat::json::view::View;
use api_compat::protocol::route::Operation;
use api_compat::protocol::stream::{Decoder, Stream};
use api_compat::protocol::version::ApiVersion;
use flotilla_model::ContainerId;
use flotilla_transport::{Connection, full};
use futures_util::future::BoxFuture;
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::io::{AsyncRead, ReadBuf};

use crate::{EngineCall, Error, Host};

impl Host {
    /// Runs a command in a container, and returns its standard input and output. Dropping them closes its input.
    pub fn exec_stream<'a>(
        &'a self,
        container: ContainerId,
        command: &'a [&str],
    ) -> BoxFuture<'a, Result<Connection, Error>> {
        Box::pin(async move {
            let body = json!({"Cmd": command, "AttachStdin": true, "AttachStdout": true});
            let target = Operation::ExecCreate.target(&[&container.to_string()]);
            let created = self
                .call_checked(EngineCall::post(target, Some(body.to_string().into())))
                .await?;
            let created =
                View::parse(&created.body).map_err(|error| self.client.invalid_response(error))?;
            let target = Operation::ExecStart.target(&[&created.text_of("Id")]);
            let mut request = Request::new(full("{}"));
            *request.method_mut() = Method::POST;
            for (name, value) in [
                (CONNECTION, "Upgrade"),
                (UPGRADE, "tcp"),
                (CONTENT_TYPE, "application/json"),
            ] {
                request
                    .headers_mut()
                    .insert(name, HeaderValue::from_static(value));
            }
            let response = self
                .send_upgradable(ApiVersion::MAX, &target, request)
                .await?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Err(Error::Refused {
                    node: self.info.name.clone(),
                    status: response.status(),
                    message: format!("a command in container {container} did not start"),
                });
            }
            let stream = hyper::upgrade::on(response)
                .await
                .map_err(|error| self.client.invalid_response(error))?;
            let (frames, input) = tokio::io::split(TokioIo::new(stream));
            let output = Output {
                frames,
                decoder: Decoder::default(),
            };
            Ok(Box::new(tokio::io::join(output, input)) as Connection)
        })
    }
}

/// The standard output in a multiplexed stream.
struct Output<R> {
    frames: R,
    decoder: Decoder,
}

impl<R: AsyncRead + Unpin> AsyncRead for Output<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        output: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut space = [0; 16 << 10];
        let before = output.filled().len();
        let length = space.len().min(output.remaining());
        // Returning nothing would mean the end of the stream.
        while output.filled().len() == before {
            let mut read = ReadBuf::new(&mut space[..length]);
            ready!(Pin::new(&mut self.frames).poll_read(context, &mut read))?;
            let mut input = read.filled();
            if input.is_empty() {
                break;
            }
            while let Some(chunk) = self.decoder.next(&mut input).map_err(io::Error::other)? {
                if chunk.stream == Stream::Stdout {
                    output.put_slice(chunk.bytes);
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn output_has_no_headers_however_it_is_read() {
        let frames = &b"\x01\0\0\0\0\0\0\x02ab\x02\0\0\0\0\0\0\x01!\x01\0\0\0\0\0\0\x01c"[..];
        for size in [1, 5, 100] {
            let mut output = Output {
                frames,
                decoder: Decoder::default(),
            };
            let mut buffer = vec![0; size];
            let mut all = Vec::new();
            while let length @ 1.. = output.read(&mut buffer).await.unwrap() {
                all.extend_from_slice(&buffer[..length]);
            }
            assert_eq!(all, b"abc");
        }
    }
}
