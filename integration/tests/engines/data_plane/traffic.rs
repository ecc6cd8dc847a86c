//! Traffic with a payload that a capture can recognise.

use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use integration::lab::{Capture, ClientNetwork};
use integration::{wait, web};

use crate::data_plane::TIMEOUT;

pub(crate) const MARKER: &str = "confidential-payload";
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn assert_encrypted(capture: Capture<'_>) -> Result<()> {
    let count = capture.count(MARKER)?;
    ensure!(count == 0, "the payload is on the wire {count} times");
    Ok(())
}

/// Waits for a working connection to an echo server.
pub(crate) fn echo_connection(address: &str, port: u16) -> Result<TcpStream> {
    wait::until(&format!("an echo from {address}:{port}"), TIMEOUT, || {
        let mut stream = web::connect(&format!("{address}:{port}"))?;
        echo(&mut stream)?;
        Ok(Some(stream))
    })
}

pub(crate) fn echo(stream: &mut TcpStream) -> Result<()> {
    web::talk(stream, MARKER, MARKER)
}

/// Sends 2 MB to an echo server and compares what returns.
pub(crate) fn large_echo(mut stream: &TcpStream) -> Result<()> {
    let sent = MARKER.repeat(100_000);
    let sent = sent.as_bytes();
    let mut received = vec![0; sent.len()];
    stream.set_write_timeout(Some(TIMEOUT))?;
    thread::scope(|scope| {
        // A failed write also fails the read.
        scope.spawn(move || stream.write_all(sent));
        stream
            .read_exact(&mut received)
            .context("a large transfer stalled")
    })?;
    ensure!(received == sent, "a large transfer was corrupted");
    Ok(())
}

pub(crate) fn udp_socket(port: u16) -> Result<UdpSocket> {
    let socket = UdpSocket::bind(("0.0.0.0", port))?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    Ok(socket)
}

/// Waits until a datagram to this address reaches port 7 in `backend`, and the reply returns.
pub(crate) fn udp_echo(address: &str, port: u16, backend: &ClientNetwork) -> Result<()> {
    let client = udp_socket(0)?;
    let server = backend.run(|| udp_socket(7))?;
    client.connect((address, port))?;
    wait::until_true(
        &format!("a UDP echo from {address}:{port}"),
        TIMEOUT,
        || {
            let mut buffer = [0; 64];
            client.send(MARKER.as_bytes())?;
            let (length, from) = server.recv_from(&mut buffer).context("no request")?;
            server.send_to(&buffer[..length], from)?;
            let length = client.recv(&mut buffer).context("no reply")?;
            Ok(&buffer[..length] == MARKER.as_bytes())
        },
    )
}

/// Repeats `request` during `work`, and once after it. Fails if any request fails.
pub(crate) fn under_load(
    mut request: impl FnMut() -> Result<()> + Send,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    thread::scope(|scope| {
        let (running, ended) = mpsc::sync_channel::<()>(0);
        let client = scope.spawn(move || {
            while ended.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                request()?;
            }
            request()
        });
        let outcome = work();
        drop(running);
        let requests = client.join().map_err(|_| anyhow!("a client panicked"))?;
        outcome.and(requests.context("a request failed"))
    })
}
