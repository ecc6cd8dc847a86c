//! A node's side of the relay.
//!
//! **Invariant**: for a node, it connects only to the ports in its configuration. A manager controls the host anyway, so it
//! need not wait until a published port is listed there.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::links::{self, Peer};
use super::wire::Message;
use super::{Destination, Relay, Stream, copy_both, read_frame, write_frame};
use crate::protocol::Protocol;
use crate::runtime::poll_until;
use crate::target::local_address;
use crate::{keepalive, linger, lock, udp};

/// Timeout for each step before data flows.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request waits for a task that this node has not been told about yet.
const CONFIGURATION_DELAY: Duration = Duration::from_millis(500);
/// How often a connection checks that its client's key is still trusted.
const TRUST_INTERVAL: Duration = Duration::from_secs(5);

/// Serves an accepted connection. A link ends with `released`, so that the peer reconnects to the successor.
pub(crate) async fn serve(
    relay: &Relay,
    client: TcpStream,
    released: impl Future<Output = ()>,
) -> io::Result<()> {
    let mut stream = timeout(TIMEOUT, Stream::accept(&relay.identity(), client)).await??;
    if !relay.trusts(stream.key) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    match timeout(TIMEOUT, Message::read(&mut stream.io)).await?? {
        Message::Connect(to) => join(relay, stream, to).await,
        Message::Link => tokio::select! {
            biased;
            () = released => Ok(()),
            ended = links::serve(relay, stream) => ended,
        },
        Message::ConnectBack(number) => {
            if let Some(waiting) = lock(&relay.callbacks).remove(&(stream.key, number)) {
                let _ = waiting.send(stream);
            }
            Ok(())
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Opens the connection that a peer has requested, and serves it.
pub(super) async fn connect_back(relay: &Relay, peer: &Peer, number: u64) -> io::Result<()> {
    let _open = Arc::clone(&relay.reverse_connections);
    let mut stream = timeout(TIMEOUT, relay.dial(peer)).await??;
    Message::ConnectBack(number).write(&mut stream.io).await?;
    match timeout(TIMEOUT, Message::read(&mut stream.io)).await?? {
        Message::Connect(to) => join(relay, stream, to).await,
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

async fn join(relay: &Relay, stream: Stream, to: Destination) -> io::Result<()> {
    let key = stream.key;
    let socket = Arc::clone(&stream.socket);
    // A manager's connections outlast a rotation of its key.
    let is_manager = relay.is_manager(key);
    let is_trusted = || relay.trusts(key) || (is_manager && !lock(&relay.manager_keys).is_empty());
    let ended = tokio::select! {
        biased;
        ended = Box::pin(forward(relay, stream, to)) => ended,
        () = poll_until(TRUST_INTERVAL, || !is_trusted()) => return Ok(()),
    };
    linger::close(&socket.stream).await;
    ended
}

async fn forward(relay: &Relay, mut stream: Stream, to: Destination) -> io::Result<()> {
    if !relay.is_own(&to.node) {
        // Only a predecessor's request may take another hop, which rules out loops.
        let connecting = relay.connect_with(to, stream.key == relay.key());
        let mut next = timeout(TIMEOUT, connecting).await??;
        Message::Connected.write(&mut stream.io).await?;
        return copy_both(&mut stream.io, &mut next.io).await;
    }
    let address = if to.is_public {
        if !relay.is_manager(stream.key) {
            timeout(CONFIGURATION_DELAY, until_forwarded(relay, &to)).await??;
        }
        let own = stream.socket.stream.local_addr()?.ip().to_canonical();
        (own, to.port.number).into()
    } else {
        timeout(CONFIGURATION_DELAY, address_of(relay, &to)).await??
    };
    if to.port.protocol == Protocol::Udp {
        return forward_datagrams(stream, address).await;
    }
    let mut task = timeout(TIMEOUT, TcpStream::connect(address)).await??;
    keepalive::configure(&task);
    Message::Connected.write(&mut stream.io).await?;
    let copied = copy_both(&mut stream.io, &mut task).await;
    copied.inspect_err(|_| drop(task.set_zero_linger()))
}

async fn until_forwarded(relay: &Relay, to: &Destination) -> io::Result<()> {
    let mut ports = relay.forwarded.subscribe();
    let known = ports.wait_for(|ports| ports.contains(&to.port)).await;
    known.map(drop).map_err(io::Error::other)
}

async fn address_of(relay: &Relay, to: &Destination) -> io::Result<SocketAddr> {
    let mut tasks = relay.tasks.subscribe();
    let known = tasks.wait_for(|tasks| tasks.contains_key(to)).await;
    let direct = known.map_err(io::Error::other)?.get(to).copied().flatten();
    Ok(local_address(to.port, direct))
}

async fn forward_datagrams(mut stream: Stream, address: SocketAddr) -> io::Result<()> {
    let task = udp::connect(address).await?;
    Message::Connected.write(&mut stream.io).await?;
    let (mut from_client, mut to_client) = tokio::io::split(stream.io);
    let requests = async {
        loop {
            udp::send(&task, &read_frame(&mut from_client).await?).await?;
        }
    };
    let replies = async {
        loop {
            write_frame(&mut to_client, &udp::receive(&task).await?).await?;
        }
    };
    tokio::select! {
        biased;
        failed = replies => failed,
        failed = requests => failed,
    }
}
