//! TCP and TLS between managers.
//!
//! **Invariant**: every connection attempt has a timeout, and connections to dead peers close on their own.

use std::io;
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_runtime::clock;
use rustix::net::sockopt::{
    set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl,
    set_tcp_user_timeout,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::purpose::Purpose;
use crate::trust::{Trust, server_name};

/// Timeout for a TCP connection, and for its TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long Raft messages may stay unacknowledged before the connection is closed.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle time before the first keep-alive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
/// The interval between keep-alive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Unanswered probes after which the connection is closed.
const PROBES: u32 = 3;

/// Connects to `member` and verifies its identity.
pub(super) async fn connect(
    trust: &Trust,
    member: ManagerId,
    address: &str,
    purpose: Purpose,
) -> io::Result<TlsStream<TcpStream>> {
    let config = trust.client(purpose, clock::now());
    let config = config.map_err(io::Error::other)?;
    let stream = connect_tcp(address).await?;
    enable_keepalive(&stream, purpose)?;
    let handshake = TlsConnector::from(config).connect(server_name(Some(member)), stream);
    with_timeout(CONNECT_TIMEOUT, handshake).await
}

/// Connects by TCP.
pub(super) async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let stream = with_timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Enables dead peer detection.
pub(super) fn enable_keepalive(stream: &TcpStream, purpose: Purpose) -> io::Result<()> {
    set_socket_keepalive(stream, true)?;
    set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    set_tcp_keepcnt(stream, PROBES)?;
    // Not for HTTP, where a slow reader would trigger the same timeout.
    if purpose == Purpose::Log {
        let limit = u32::try_from(ACK_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
        set_tcp_user_timeout(stream, limit)?;
    }
    Ok(())
}

/// Applies a timeout to an I/O operation.
pub(super) async fn with_timeout<T>(
    timeout: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| {
        let text = format!("no response within {}s", timeout.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, text))
    };
    tokio::time::timeout(timeout, work)
        .await
        .unwrap_or_else(late)
}
