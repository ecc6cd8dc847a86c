//! Detects TCP peers that have vanished, such as a lost node or a client that changed networks.
//!
//! **Invariant**: only the kernel declares a connection dead. One to a node whose engine is merely restarting stays
//! open.

use std::convert::Infallible;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::Host;

/// Silence before the first probe, as in docker-proxy.
const IDLE: Duration = Duration::from_secs(15);
/// Interval between probes.
const INTERVAL: Duration = Duration::from_secs(10);
/// Unanswered probes after which a connection is dead: 75 seconds in all.
const PROBES: u32 = 6;
/// How long a node must be down before its connections get the short timeout. They survive a shorter outage.
const NODE_GRACE: Duration = Duration::from_secs(10);
/// Interval between probes while a node is down.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a node that is down to acknowledge data or a probe.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Turns keep-alive on and Nagle's algorithm off. The connection works without either, so errors are ignored.
pub(super) fn configure(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    probe(stream, IDLE, INTERVAL);
}

/// Makes a connection to a node fail soon if the node is down and acknowledges nothing. Never returns.
///
/// Keep-alive does not apply while data is unacknowledged, and the kernel retransmits for 15 minutes. A permanent
/// `TCP_USER_TIMEOUT` would cover that, but it also closes connections whose reader is only slow.
pub(super) async fn watch_node(stream: &TcpStream, host: &dyn Host) -> Infallible {
    loop {
        host.lost().await;
        // Boxed, so that connections to healthy nodes need no memory for the timer.
        Box::pin(shorten_timeout_while_down(stream, host)).await;
    }
}

async fn shorten_timeout_while_down(stream: &TcpStream, host: &dyn Host) {
    tokio::time::sleep(NODE_GRACE).await;
    while !host.is_up() {
        let _ = SockRef::from(stream).set_tcp_user_timeout(Some(SHORT_TIMEOUT));
        probe(stream, SHORT_INTERVAL, SHORT_INTERVAL);
        tokio::time::sleep(NODE_GRACE).await;
    }
    let _ = SockRef::from(stream).set_tcp_user_timeout(None);
    probe(stream, IDLE, INTERVAL);
}

fn probe(stream: &TcpStream, idle: Duration, interval: Duration) {
    let keepalive = TcpKeepalive::new()
        .with_time(idle)
        .with_interval(interval)
        .with_retries(PROBES);
    let _ = SockRef::from(stream).set_tcp_keepalive(&keepalive);
}
