//! HTTP mode with the clients and tasks that nginx copes with.

use std::convert::Infallible;
use std::io::{Read as _, Write as _};
use std::net::Shutdown;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use integration::lab::Lab;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::services::backend::{self, Backend, IDLE};
use crate::services::connectivity::free_port;
use crate::services::web::{connect, curl, gets};
use crate::services::{SETTLE_TIMEOUT, create, swarm, update};

/// Sends a whole request before it reads, closes its sending side, and returns the response in lower case.
fn exchange(port: u16, request: &str) -> Result<String> {
    let mut stream = connect(&format!("127.0.0.1:{port}"))?;
    stream.write_all(request.as_bytes()).context("sending")?;
    stream.shutdown(Shutdown::Write)?;
    let mut response = String::new();
    stream.read_to_string(&mut response).context("receiving")?;
    Ok(response.to_ascii_lowercase())
}

pub(crate) fn http1(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let port = free_port()?;
    let raw = free_port()?;
    create(
        &cluster,
        &format!(
            "--name web -p {port}:80 -p {raw}:80 -l com.flotilla.http={port} \
             -l 'com.flotilla.route=Bücher.test., /' -l com.flotilla.trusted-proxies=127.0.0.8/30 {IDLE}"
        ),
    )?;
    let backend = Backend::of_service(lab, &cluster, "web")?;
    backend.tcp(80, backend::http1)?;
    gets(&format!("127.0.0.1:{port}"), "received 0")?;
    let many: String = (0..500).map(|it| format!("X-{it}: 1\r\n")).collect();
    let own_address = format!("host: 127.0.0.1:{port}");
    for (line, rest, expected) in [
        ("GET /slow HTTP/1.1", "Host: a\r\n\r\n", "200 x"),
        ("GET /headers HTTP/1.1", "Host: a\r\n\r\n", "c499=1"),
        (
            "GET / HTTP/1.1",
            format!("Host: a\r\n{many}\r\n").as_str(),
            "x-499: 1",
        ),
        ("GET / HTTP/1.0", "\r\n", own_address.as_str()),
        (
            "GET / HTTP/1.1",
            "Host: a\r\nTE: gzip, trailers\r\n\r\n",
            "te: trailers",
        ),
        (
            "GET /trailers HTTP/1.1",
            "Host: a\r\nTE: trailers\r\n\r\n",
            "0\r\nsum: 7",
        ),
        (
            "GET /slow HTTP/1.1",
            "Host: a\r\n\r\nGET /second HTTP/1.1\r\nHost: a\r\n\r\n",
            "get /second",
        ),
    ] {
        let response = exchange(port, &format!("{line}\r\n{rest}"))?;
        ensure!(response.contains(expected), "{line}: {response:?}");
    }
    let upload = |path: &str| {
        let body = "x".repeat(8 << 20);
        format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    ensure!(exchange(port, &upload("/"))?.ends_with("received 8388608"));
    let rejected = upload("/reject");
    for (round, port) in [port, raw].repeat(20).into_iter().enumerate() {
        let response = exchange(port, &rejected).with_context(|| format!("round {round}"))?;
        ensure!(
            response.starts_with("http/1.1 413"),
            "round {round}: {response:?}"
        );
    }
    let forwarded = "-H X-Forwarded-For:192.0.2.1 -H X-Forwarded-Proto:https";
    let trusted = format!("--interface 127.0.0.9 {forwarded}");
    for (options, expected) in [
        ("-i -H Expect:100-continue -d abc", "100 Continue"),
        ("--http2-prior-knowledge -d abc", "received 3"),
        (forwarded, "x-forwarded-for: 127.0.0.1\r"),
        (forwarded, "x-forwarded-proto: http\r"),
        (trusted.as_str(), "x-forwarded-for: 192.0.2.1, 127.0.0.9\r"),
        (trusted.as_str(), "x-forwarded-proto: https\r"),
    ] {
        let response = curl(&format!("{options} 127.0.0.1:{port}"))?;
        ensure!(response.contains(expected), "{options}: {response:?}");
    }
    // Only the international name is left. A trusted proxy that has terminated TLS is not redirected.
    update(
        &cluster,
        "--label-add com.flotilla.route=Bücher.test. --label-add com.flotilla.tls=secret:none web",
    )?;
    let site = format!("-i -H Host:xn--bcher-kva.test 127.0.0.1:{port}");
    gets(&format!("{forwarded} {site}"), "308 Permanent Redirect")?;
    gets(&format!("{trusted} {site}"), "received 0")
}

/// An HTTP/2 server that streams each request's body and trailers back.
async fn echo_http2(stream: TcpStream) -> hyper::Result<()> {
    let echo = service_fn(|request: Request<Incoming>| async move {
        let te = request.headers().get("te").cloned();
        let response = Response::builder()
            .header("seen-uri", request.uri().to_string())
            .header("seen-te", te.unwrap_or(HeaderValue::from_static("none")));
        response.body(request.into_body())
    });
    hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), echo)
        .await
}

/// Makes two calls on one connection. Each message must come back before the next is sent.
async fn call_grpc(port: u16) -> Result<()> {
    let transport = TokioIo::new(TcpStream::connect(("127.0.0.1", port)).await?);
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), transport).await?;
    tokio::spawn(connection);
    for _ in 0..2 {
        let (frames, mut outgoing) = mpsc::channel::<Result<Frame<Bytes>, Infallible>>(1);
        let request = Request::post("http://rpc.test/echo.Echo/Chat")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(StreamBody::new(stream::poll_fn(move |context| {
                outgoing.poll_recv(context)
            })))?;
        let (response, mut body) = client.send_request(request).await?.into_parts();
        let seen = ["seen-uri", "seen-te"]
            .map(|name| response.headers.get(name).and_then(|it| it.to_str().ok()));
        ensure!(
            seen == [Some("http://rpc.test/echo.Echo/Chat"), Some("trailers")],
            "{response:?}"
        );
        for message in ["one", "two"] {
            frames.send(Ok(Frame::data(message.into()))).await?;
            let echoed = body.frame().await.context("the stream ended")??;
            ensure!(
                echoed.data_ref().is_some_and(|data| data == message),
                "{echoed:?}"
            );
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("5"));
        frames.send(Ok(Frame::trailers(trailers.clone()))).await?;
        let rest = body.collect().await?;
        ensure!(rest.trailers() == Some(&trailers), "{rest:?}");
    }
    Ok(())
}

pub(crate) fn http2(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let port = free_port()?;
    create(
        &cluster,
        &format!("--name rpc -p {port}:80 -l com.flotilla.http=Yes {IDLE}"),
    )?;
    let backend = Backend::of_service(lab, &cluster, "rpc")?;
    backend.tcp(80, echo_http2)?;
    backend
        .runtime
        .block_on(async { tokio::time::timeout(SETTLE_TIMEOUT, call_grpc(port)).await })??;
    // Other requests use HTTP/2 only with the label.
    let post = format!("-i -d hello 127.0.0.1:{port}/x");
    gets(&post, "502 Bad Gateway")?;
    update(
        &cluster,
        "--label-add com.flotilla.backend-protocol=H2C rpc",
    )?;
    gets(&post, "\r\n\r\nhello")?;
    gets(
        &format!("-i 127.0.0.1:{port}/x"),
        &format!("seen-uri: http://127.0.0.1:{port}/x"),
    )
}

/// Takes two minutes, since it must outlast every timeout for idle clients.
pub(crate) fn slow_download(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let port = free_port()?;
    create(
        &cluster,
        &format!("--name web -p {port}:80 -l com.flotilla.http=true {IDLE}"),
    )?;
    let backend = Backend::of_service(lab, &cluster, "web")?;
    backend.tcp(80, backend::http1)?;
    gets(&format!("127.0.0.1:{port}"), "received 0")?;
    let options = "--http2-prior-knowledge --limit-rate 100k --max-time 300";
    let body = curl(&format!("{options} 127.0.0.1:{port}/large"))?;
    ensure!(body.len() == 12 << 20, "{} bytes", body.len());
    Ok(())
}
