//! TCP and TLS between managers.
//!
//! **Invariant**: every attempt ends in time, and a connection whose other end has vanished ends by itself.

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

/// Time limit for a TCP connection, and for its TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which messages of the log may stay unconfirmed. Then the other machine is gone.
const UNCONFIRMED: Duration = Duration::from_secs(5);
/// The silence after which the other machine is asked whether it is still there.
const SILENCE: Duration = Duration::from_secs(5);
/// Time between such questions.
const PROBE_PERIOD: Duration = Duration::from_secs(2);
/// The number of such questions without an answer after which a connection ends.
const PROBES: u32 = 3;

/// Connects to the manager `member`, which must prove that it is this one.
pub(super) async fn connect(
    trust: &Trust,
    member: ManagerId,
    address: &str,
    purpose: Purpose,
) -> io::Result<TlsStream<TcpStream>> {
    let config = trust.client(purpose, clock::now());
    let config = config.map_err(io::Error::other)?;
    let stream = reach(address).await?;
    watch_over(&stream, purpose)?;
    let shaking = TlsConnector::from(config).connect(server_name(Some(member)), stream);
    in_time(CONNECT_TIMEOUT, shaking).await
}

/// Connects by TCP.
pub(super) async fn reach(address: &str) -> io::Result<TcpStream> {
    let stream = in_time(CONNECT_TIMEOUT, TcpStream::connect(address)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Makes a connection end soon after its other end has vanished.
pub(super) fn watch_over(stream: &TcpStream, purpose: Purpose) -> io::Result<()> {
    set_socket_keepalive(stream, true)?;
    set_tcp_keepidle(stream, SILENCE)?;
    set_tcp_keepintvl(stream, PROBE_PERIOD)?;
    set_tcp_keepcnt(stream, PROBES)?;
    // The reader of an answer may pause for as long as it likes, which would look the same.
    if purpose == Purpose::Log {
        let limit = u32::try_from(UNCONFIRMED.as_millis()).unwrap_or(u32::MAX);
        set_tcp_user_timeout(stream, limit)?;
    }
    Ok(())
}

/// Waits at most `patience`.
pub(super) async fn in_time<T>(
    patience: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| {
        let text = format!("no answer within {}s", patience.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, text))
    };
    tokio::time::timeout(patience, work)
        .await
        .unwrap_or_else(late)
}
