//! TCP: accepts connections on a port, and joins each with one to a container behind it.
//!
//! **Invariant**: an idle connection has no buffer. It costs only two sockets and a task.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flotilla_control::metrics::Metrics;
use flotilla_engine::Host;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_stream;
use futures_util::FutureExt as _;
use raft_store::watch;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::Instrument as _;

use crate::backends::{Backends, Target};
use crate::port_table::EntryPort;
use crate::splice::Pipe;
use crate::{Behind, keepalive, linger, proxy_protocol, web};

/// Time limit for one container to accept a connection while others could be tried.
pub(super) const ATTEMPT: Duration = Duration::from_millis(250);
/// Time limit for the last container.
const LAST_ATTEMPT: Duration = Duration::from_secs(3);
/// Bytes per read.
const BUFFER_BYTES: usize = 64 << 10;
/// Bytes after which a stream counts as long.
const LONG_BYTES: usize = 1 << 20;
/// A client that closes its sending side within this time of connecting is taken to wait for the response.
const HALF_CLOSE_WITHIN: Duration = Duration::from_secs(1);
/// Time limit for delivering what a peer sent before it reset its connection.
const AFTER_RESET: Duration = Duration::from_secs(5);
/// Pause after an error of the machine itself, such as no free file descriptors.
const BREATHER: Duration = Duration::from_millis(50);

/// Accepts connections until it is told to close.
pub(super) async fn serve(
    port: EntryPort,
    listener: TcpListener,
    behind: Arc<Behind>,
    room: Arc<Semaphore>,
    metrics: Arc<Metrics>,
    mut closing: watch::Receiver<bool>,
) {
    loop {
        let accepted = async {
            let permit = Arc::clone(&room).acquire_owned().await.ok()?;
            Some((listener.accept().await, permit))
        };
        let accepted = tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => return,
            accepted = accepted => accepted,
        };
        match accepted {
            None => return,
            Some((Ok((client, peer)), permit)) => {
                let (behind, metrics) = (Arc::clone(&behind), Arc::clone(&metrics));
                let span = tracing::debug_span!("connection", port = port.number, %peer);
                spawn_stream(span, answer(client, behind, metrics, permit));
            }
            Some((Err(error), _)) => {
                tracing::warn!(port = port.number, %error, "a connection was not accepted");
                tokio::time::sleep(BREATHER).await;
            }
        }
    }
}

async fn answer(
    client: TcpStream,
    behind: Arc<Behind>,
    metrics: Arc<Metrics>,
    permit: OwnedSemaphorePermit,
) {
    if behind.sites.load().is_none() {
        return note_end(join(client, &behind.backends, &metrics).await);
    }
    // The thread that serves the socket has to watch it too.
    let (client, web) = (client.into_std(), Arc::clone(&behind.web));
    let serve = async move {
        let _open = metrics.connected();
        Box::pin(web::serve(TcpStream::from_std(client?)?, behind, permit)).await
    };
    // In a box, so that other connections need no memory for it.
    Box::pin(web.lanes.start(serve.map(note_end).in_current_span())).await;
}

fn note_end(ended: io::Result<()>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "the connection broke off");
    }
}

async fn join(client: TcpStream, backends: &Backends, metrics: &Metrics) -> io::Result<()> {
    let counted = backends.count();
    keepalive::configure(&client);
    // The target is kept as long as the connection is open.
    let Some((target, mut container)) = connect(&client, backends).await else {
        metrics.not_connected();
        // Closed with a reset, as on a port where nobody listens.
        return client.set_zero_linger();
    };
    let open = metrics.connected();
    keepalive::configure(&container);
    if let Some(version) = target.proxy_protocol {
        let header = proxy_protocol::header(version, client.peer_addr()?, client.local_addr()?);
        container.write_all(&header).await?;
    }
    let (mut client, mut container) = (client.into_split(), container.into_split());
    let Err(error) = relay(&mut client, &mut container, &target.host).await else {
        return Ok(());
    };
    if linger::is_reset(&error) {
        drop((container, target, counted, open));
        Box::pin(linger::close(client.0.as_ref())).await;
    } else {
        // A peer has vanished. After a FIN, the other one would take a truncated stream for a complete one.
        for (from, to) in [client, container] {
            let _ = from.as_ref().set_zero_linger();
            to.forget();
        }
    }
    Err(error)
}

/// Copies both ways until both directions have ended, or one has failed.
async fn relay(
    (from_client, to_client): &mut (OwnedReadHalf, OwnedWriteHalf),
    (from_container, to_container): &mut (OwnedReadHalf, OwnedWriteHalf),
    host: &Host,
) -> io::Result<()> {
    let (from_client, from_container) = (&*from_client, &*from_container);
    let both = async {
        let mut up = pin!(copy(from_client, to_container));
        let mut down = pin!(copy(from_container, to_client));
        let (first, source, other) = tokio::select! {
            biased;
            ended = &mut up => (ended, from_client, down),
            ended = &mut down => (ended, from_container, up),
        };
        match first {
            Ok(()) => tokio::select! {
                biased;
                ended = other => ended,
                // Nothing reads from this socket any more, so a failed keep-alive would go unnoticed.
                _ = source.ready(Interest::ERROR) => source.as_ref().take_error()?.map_or(Ok(()), Err),
            },
            // A server that rejects an upload responds, and then resets the connection.
            Err(error) if linger::is_reset(&error) => {
                let _ = Box::pin(tokio::time::timeout(AFTER_RESET, other)).await;
                Err(error)
            }
            Err(error) => Err(error),
        }
    };
    tokio::select! {
        biased;
        ended = both => ended,
        never = keepalive::watch_node(from_container.as_ref(), host) => match never {},
    }
}

/// Connects to a container behind the port. Waits for one that may soon accept, for as long as the client does.
async fn connect(client: &TcpStream, backends: &Backends) -> Option<(Target, TcpStream)> {
    let (mut waiting, mut is_half_closed) = (None, false);
    let prompt_until = clock::deadline(HALF_CLOSE_WITHIN);
    loop {
        let connected = connect_now(backends).await;
        if connected.is_some() {
            return connected;
        }
        if !is_half_closed && has_closed(client) {
            // A client that closes right after its request waits for the response. Any other has given up.
            let has_request = matches!(client.peek(&mut [0]).now_or_never(), Some(Ok(1)));
            is_half_closed = has_request && clock::instant() < prompt_until;
            if !is_half_closed {
                return None;
            }
        }
        if !backends.will_answer(&mut waiting).await {
            return None;
        }
    }
}

/// Returns true if the client has closed its side, whether all that it has sent is read or not.
fn has_closed(client: &TcpStream) -> bool {
    let ready = client.ready(Interest::READABLE).now_or_never();
    matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
}

/// Connects to the first container behind the port that accepts.
pub(super) async fn connect_now(backends: &Backends) -> Option<(Target, TcpStream)> {
    let targets = backends.turn();
    let last = targets.len().saturating_sub(1);
    for (turn, target) in targets.into_iter().enumerate() {
        let patience = if turn == last { LAST_ATTEMPT } else { ATTEMPT };
        match attempt(&target, patience).await {
            Ok(stream) => {
                backends.answers(target.backend);
                return Some((target, stream));
            }
            Err(error) => {
                tracing::debug!(container = %target.backend.container, node = %target.host.info.name, %error, "skipped");
                backends.eject(target.backend);
            }
        }
    }
    None
}

pub(super) async fn attempt(target: &Target, patience: Duration) -> io::Result<TcpStream> {
    let connecting = TcpStream::connect((&*target.address, target.backend.port));
    let connected = tokio::time::timeout(patience, connecting).await;
    connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Copies until the reading side ends or either side is reset, then ends the writing side.
async fn copy(from: &OwnedReadHalf, to: &mut OwnedWriteHalf) -> io::Result<()> {
    let copied = copy_to_end(from, to).await;
    if copied.as_ref().is_err_and(linger::is_reset) {
        let _ = to.shutdown().await;
    }
    copied
}

async fn copy_to_end(from: &OwnedReadHalf, to: &mut OwnedWriteHalf) -> io::Result<()> {
    let mut brought: usize = 0;
    loop {
        from.readable().await?;
        if brought >= LONG_BYTES {
            brought = 0;
            if let Ok(pipe) = Pipe::new() {
                return pipe.carry(from, to).await;
            }
        }
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        while brought < LONG_BYTES {
            buffer.clear();
            match from.try_read_buf(&mut buffer) {
                Ok(0) => return to.shutdown().await,
                Ok(length) => {
                    to.write_all(&buffer).await?;
                    brought = brought.saturating_add(length);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_has_given_up_is_known() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (mut client, accepted) = (client.expect("connects"), accepted.expect("accepts").0);
        client.write_all(b"GET /").await.expect("sends");
        accepted.readable().await.expect("sent");
        assert!(!has_closed(&accepted));
        drop(client);
        while !has_closed(&accepted) {
            tokio::task::yield_now().await;
        }
    }
}
