//! Accepts connections and serves HTTP/1.1 or HTTP/2.
//!
//! Old clients hijack attach and exec connections without requesting an upgrade, which no HTTP library supports. The
//! headers of each connection's first request are therefore read ahead, and such requests are spliced as raw bytes.
//! Everything else is replayed to hyper.

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use api_compat::protocol::error::ApiError;
use bytes::BytesMut;
use flotilla_model::files::Process;
use flotilla_model::{Caller, ManagerId};
use flotilla_runtime::fd_budget::{exceeds_client_budget, run_unauthenticated};
use flotilla_runtime::spawn::{Stopping, spawn_detached};
use flotilla_transport::{Connection, keep_alive};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper_util::rt::{TokioIo, TokioTimer};
use raft_store::watch;
use tokio::io::{AsyncReadExt as _, DuplexStream};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::Proxy;
use crate::forward::exchange::Peer;
use crate::server::accounts::{self, sign_in};
use crate::server::body_drain::CutOff;
use crate::server::cross_origin::Transport;
use crate::server::linger::Lingering;
use crate::server::node_scope::Scope;
use crate::server::read_ahead::ReadAhead;
use crate::server::repoll::Repoll;
use crate::server::tls::{self, TlsPeer};
use crate::server::{http2, raw_hijack, raw_http};

/// Maximum size of the request line and headers, as in Go's servers.
const HEADER_MAX_BYTES: usize = (1 << 20) + 4096;
/// Maximum number of request headers.
const HEADERS_MAX: usize = 1024;
/// Timeout for the headers, from their first byte.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The buffer of each direction of a connection within the process.
const PIPE_BYTES: usize = 256 << 10;
/// Delay after a failed accept, which mostly means too many open files.
pub(crate) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Delay after an accept while file descriptors are scarce. Otherwise connections arrive faster than they are rejected.
pub(crate) const OVERLOAD_DELAY: Duration = Duration::from_millis(1);

/// A socket that clients connect to.
#[derive(Debug)]
pub enum Listener {
    /// A unix socket and its path. The file is removed when the listener is dropped.
    Unix(UnixListener, SocketFile),
    /// Unencrypted TCP.
    Tcp(TcpListener),
    /// TCP with TLS and client certificates.
    Tls(TcpListener),
}

impl Listener {
    /// Binds a unix socket, replacing a stale one left by a killed manager.
    pub fn unix(path: &Path) -> BoxFuture<'_, io::Result<Self>> {
        // The same mode as dockerd's socket: access amounts to root on every node, unless the account has another role.
        Self::unix_with_mode(path, 0o660)
    }

    pub(crate) fn unix_with_mode(path: &Path, mode: u32) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(async move {
            if let Some(parent) = path.parent() {
                std::fs::create_dir_all(parent)?;
            }
            match UnixStream::connect(path).await {
                Ok(_) => {
                    return Err(io::Error::new(
                        io::ErrorKind::AddrInUse,
                        "another process listens there",
                    ));
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    std::fs::remove_file(path)?
                }
                Err(_) => {}
            }
            let listener = UnixListener::bind(path)?;
            std::fs::set_permissions(path, Permissions::from_mode(mode))?;
            Ok(Self::Unix(listener, SocketFile(path.to_owned())))
        })
    }

    /// Returns the TLS socket, which other managers also connect to.
    pub fn tls(&self) -> Option<&TcpListener> {
        match self {
            Self::Tls(listener) => Some(listener),
            Self::Unix(..) | Self::Tcp(_) => None,
        }
    }
}

/// The file of a unix socket, removed when dropped.
#[derive(Debug)]
pub struct SocketFile(pub PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Another process may have removed the file already.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Counts the open connections, so that a shutdown can wait for them.
#[derive(Debug, Clone, Default)]
pub struct Open(Arc<watch::Sender<usize>>);

/// One open connection or stream.
#[derive(Debug)]
pub(crate) struct OpenGuard(Open);

impl Open {
    /// Counts one more connection until the guard is dropped.
    pub(crate) fn enter(&self) -> OpenGuard {
        self.0.send_modify(|open| *open += 1);
        OpenGuard(self.clone())
    }

    /// Resolves once no connection is open.
    pub fn none(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _ = self.0.subscribe().wait_for(|open| *open == 0).await;
        })
    }

    /// Returns the number of open connections.
    pub fn count(&self) -> usize {
        *self.0.borrow()
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|open| *open -= 1);
    }
}

/// Serves the clients of one listener until the manager stops.
pub fn serve(listener: Listener, proxy: Arc<Proxy>, stopping: Stopping) -> BoxFuture<'static, ()> {
    Box::pin(serve_to(listener, Audience::Accounts, proxy, stopping))
}

/// The local clients of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The host's accounts, each with its own rights.
    Accounts,
    /// Containers that an admin has given full access in this scope. Their user IDs mean nothing on the host.
    Containers(Scope),
}

/// Like [`serve`], for a certain audience.
pub(crate) async fn serve_to(
    listener: Listener,
    audience: Audience,
    proxy: Arc<Proxy>,
    stopping: Stopping,
) {
    let mut stop = stopping.clone();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.wait() => return,
            accepted = accept(&listener, &proxy.open) => accepted,
        };
        match accepted {
            Ok((client, is_over_limit)) => {
                let proxy = Arc::clone(&proxy);
                let stopping = stopping.clone();
                let guard = proxy.open.enter();
                spawn_detached(tracing::debug_span!("client", peer = %client), async move {
                    let _guard = guard;
                    client.serve(audience, is_over_limit, proxy, stopping).await;
                });
                if is_over_limit {
                    tokio::time::sleep(OVERLOAD_DELAY).await;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "client connection could not be accepted");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Serves an established client connection until it closes or the manager stops.
pub fn serve_one(
    connection: Connection,
    identity: String,
    caller: Caller,
    proxy: Arc<Proxy>,
    stopping: Stopping,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let _guard = proxy.open.enter();
        let peer = Peer::new(caller, identity, Transport::Unix);
        serve_connection(connection, peer, proxy, stopping).await;
    })
}

/// Serves an established connection from another manager.
pub fn serve_manager(
    connection: Connection,
    manager: ManagerId,
    proxy: Arc<Proxy>,
    stopping: Stopping,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let _guard = proxy.open.enter();
        serve_connection(connection, Peer::manager(manager), proxy, stopping).await;
    })
}

/// Opens a connection to the API within the process, on behalf of a client that is connected already.
pub(crate) fn connect_as(peer: Peer, proxy: Arc<Proxy>, stopping: Stopping) -> DuplexStream {
    let (client, server) = tokio::io::duplex(PIPE_BYTES);
    let serving = serve_connection(Box::new(server), peer, proxy, stopping);
    spawn_detached(tracing::debug_span!("relayed client"), serving);
    client
}

/// A client that has connected.
enum Client {
    Unix(UnixStream, Peer),
    /// It uses TCP without TLS.
    Tcp(TcpStream, Peer),
    /// Its handshake has not begun.
    Tls(TcpStream, SocketAddr),
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(_, peer) | Self::Tcp(_, peer) => f.write_str(&peer.identity),
            Self::Tls(_, address) => write!(f, "{}", address.ip()),
        }
    }
}

impl Client {
    /// Serves the connection. Other managers are exempt from the connection limit.
    async fn serve(
        self,
        audience: Audience,
        is_over_limit: bool,
        proxy: Arc<Proxy>,
        mut stopping: Stopping,
    ) {
        let (connection, peer) = match self {
            Self::Unix(stream, peer) if let Audience::Containers(scope) = audience => {
                (Box::new(stream) as Connection, Peer { scope, ..peer })
            }
            Self::Unix(stream, peer) => {
                let account = accounts::of_uid(stream.peer_cred().map(|it| it.uid())).await;
                let peer = peer.with_account(&account);
                let Some((connection, caller)) = sign_in(&proxy, stream, account, false).await
                else {
                    return;
                };
                (connection, Peer { caller, ..peer })
            }
            Self::Tcp(stream, peer) if peer.transport == Transport::Loopback => {
                let (peer, account) = accounts::of_loopback(&proxy, &stream, peer).await;
                let Some((connection, caller)) = sign_in(&proxy, stream, account, false).await
                else {
                    return;
                };
                (connection, Peer { caller, ..peer })
            }
            Self::Tcp(stream, peer) => (Box::new(stream) as Connection, peer),
            Self::Tls(stream, address) => {
                let result = tokio::select! {
                    biased;
                    () = stopping.wait() => return,
                    result = run_unauthenticated(Box::pin(tls::handshake(stream, &proxy))) => result,
                };
                match result {
                    Ok(TlsPeer::Client(connection, peer)) => (connection, peer),
                    Ok(TlsPeer::Manager(managers, visit)) => match managers.receive(visit) {
                        Some((connection, id)) => (connection, Peer::manager(id)),
                        None => return,
                    },
                    Err(why) => return tracing::info!(%address, %why, "client rejected"),
                }
            }
        };
        if is_over_limit && !peer.is_manager() {
            return reject_over_limit(connection, proxy).await;
        }
        serve_connection(connection, peer, proxy, stopping).await;
    }
}

/// Rejects a client because the connection limit is reached.
pub(crate) async fn reject_over_limit(connection: Connection, proxy: Arc<Proxy>) {
    let error = ApiError::unavailable(
        "this manager has too many connections: close some, or raise its limit of open files (LimitNOFILE, ulimit -n)",
    );
    tracing::info!(why = error.message, "client rejected");
    let identity = proxy.identity();
    let refusing = Box::pin(raw_hijack::reject_client(connection, &error, &identity));
    // A client that is evicted before sending its request gets no response.
    let _ = run_unauthenticated(refusing.map(Ok)).await;
}

/// Returns the next client, and whether it exceeds the connection limit.
async fn accept(listener: &Listener, open: &Open) -> io::Result<(Client, bool)> {
    let (stream, address) = match listener {
        Listener::Unix(listener, _) => {
            let (stream, _) = listener.accept().await?;
            let credentials = stream.peer_cred().ok();
            let identity = format!("local user {}", credentials.map_or(u32::MAX, |it| it.uid()));
            let peer = Peer {
                process: credentials.and_then(|it| {
                    Some(Process {
                        pid: it.pid().filter(|pid| *pid > 0)?,
                        uid: it.uid(),
                        gid: it.gid(),
                    })
                }),
                ..Peer::new(Caller::local(), identity, Transport::Unix)
            };
            let is_over_limit = exceeds_client_budget(&stream, open.count());
            return Ok((Client::Unix(stream, peer), is_over_limit));
        }
        Listener::Tcp(listener) | Listener::Tls(listener) => listener.accept().await?,
    };
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    let is_over_limit = exceeds_client_budget(&stream, open.count());
    if matches!(listener, Listener::Tls(_)) {
        return Ok((Client::Tls(stream, address), is_over_limit));
    }
    let ip = address.ip().to_canonical();
    // A local client may choose any of the host's addresses as its source.
    let is_local = ip.is_loopback() || stream.local_addr()?.ip().to_canonical().is_loopback();
    let (caller, transport) = match is_local {
        true => (Caller::local(), Transport::Loopback),
        false => (Caller::client_at(ip), Transport::Tcp),
    };
    let peer = Peer::new(caller, ip.to_string(), transport);
    Ok((Client::Tcp(stream, peer), is_over_limit))
}

async fn serve_connection(
    mut connection: Connection,
    peer: Peer,
    proxy: Arc<Proxy>,
    mut stopping: Stopping,
) {
    let first = tokio::select! {
        biased;
        () = stopping.wait() => return,
        first = read_ahead(&mut connection) => first,
    };
    let first = match first {
        Ok(first) if first.is_empty() => return,
        Ok(first) => first,
        Err(error) => {
            return tracing::debug!(%error, "client disconnected before its first request");
        }
    };
    let mut connection = ReadAhead {
        first: first.freeze(),
        connection,
    };
    if connection.first.starts_with(http2::PREFACE) {
        return Box::pin(http2::serve(connection, peer, proxy, stopping)).await;
    }
    // The HTTP server refuses a suspended client, and records that.
    if let Some(hijack) = raw_http::recognise(&connection.first, peer.transport)
        && proxy.check_certificate(&peer).is_ok()
    {
        match raw_hijack::hijack_connection(&proxy, &peer, hijack, &mut connection).await {
            raw_hijack::HijackOutcome::Done => return,
            raw_hijack::HijackOutcome::NotHijacked => {}
        }
    }
    let cut_off = CutOff::default();
    let connection = Lingering::new(connection, cut_off.clone());
    let service_proxy = Arc::clone(&proxy);
    let service = hyper::service::service_fn(move |request| {
        let proxy = Arc::clone(&service_proxy);
        let peer = peer.clone();
        let cut_off = cut_off.clone();
        async move { Ok::<_, std::convert::Infallible>(proxy.respond(request, peer, cut_off).await) }
    });
    let serving = hyper::server::conn::http1::Builder::new()
        .preserve_header_case(true)
        .title_case_headers(true)
        .max_buf_size(HEADER_MAX_BYTES)
        .max_headers(HEADERS_MAX)
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(connection), service)
        .with_upgrades();
    tokio::pin!(serving);
    let result = tokio::select! {
        biased;
        result = Repoll::new(serving.as_mut()) => result,
        () = stopping.wait() => {
            // The current request is finished, and no further one is accepted on this connection.
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "client connection failed");
    }
}

/// Reads enough to detect a raw hijack or HTTP/2: all headers of a POST, otherwise the first bytes.
async fn read_ahead(connection: &mut Connection) -> io::Result<BytesMut> {
    let mut buffer = BytesMut::with_capacity(8 << 10);
    if connection.read_buf(&mut buffer).await? == 0 {
        return Ok(buffer);
    }
    let rest = async {
        while (may_become_hijack(&buffer) || may_become_preface(&buffer))
            && buffer.len() < HEADER_MAX_BYTES
        {
            if connection.read_buf(&mut buffer).await? == 0 {
                break;
            }
        }
        Ok(())
    };
    match tokio::time::timeout(HEADER_TIMEOUT, rest).await {
        Ok(result) => result.map(|()| buffer),
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "timed out reading request headers",
        )),
    }
}

fn may_become_preface(buffer: &[u8]) -> bool {
    buffer.len() < http2::PREFACE.len() && http2::PREFACE.starts_with(buffer)
}

/// Returns true for a POST whose headers are incomplete.
fn may_become_hijack(buffer: &[u8]) -> bool {
    let post = b"POST ";
    let known = buffer.len().min(post.len());
    buffer[..known] == post[..known] && memchr::memmem::find(buffer, b"\r\n\r\n").is_none()
}
