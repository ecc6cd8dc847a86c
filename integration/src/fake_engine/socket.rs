//! The socket of a fake engine and its failure modes.
//!
//! **Invariant**: a recovered engine keeps its address but none of its connections.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use flotilla_transport::Connection;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinSet;

use super::serve::ServedEngine;

/// The address of the first engine.
const FIRST: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);

/// The kind of socket on which fake engines listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Unix sockets in the fleet's own directory.
    Unix,
    /// A loopback address for each engine.
    Tcp,
}

/// The state of an engine's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The engine responds normally.
    Well,
    /// Connections stay open but receive no data.
    Silent,
    /// Its connections are closed, and new ones are refused.
    Gone,
}

/// An engine's listen address.
pub(super) enum Address {
    Unix(PathBuf),
    Tcp(SocketAddr),
}

pub(super) enum Listener {
    Unix(UnixListener),
    Tcp(TcpListener),
}

impl Address {
    pub(super) fn new(transport: Transport, dir: &Path, number: usize) -> Self {
        let ip = Ipv4Addr::from_bits(FIRST.to_bits() + number as u32);
        match transport {
            Transport::Unix => Self::Unix(dir.join(format!("{number}.sock"))),
            Transport::Tcp => Self::Tcp((ip, 0).into()),
        }
    }

    /// Listens, and remembers the port.
    pub(super) async fn bind(&mut self) -> io::Result<Listener> {
        match self {
            Self::Unix(path) => {
                // The socket file does not exist on the first bind.
                drop(std::fs::remove_file(&*path));
                UnixListener::bind(path).map(Listener::Unix)
            }
            Self::Tcp(address) => {
                let listener = TcpListener::bind(*address).await?;
                *address = listener.local_addr()?;
                Ok(Listener::Tcp(listener))
            }
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp(address) => write!(f, "tcp://{address}"),
        }
    }
}

impl Listener {
    async fn accept(&self) -> io::Result<Connection> {
        match self {
            Self::Unix(listener) => Ok(Box::new(listener.accept().await?.0)),
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
        }
    }
}

/// Serves an engine except while its condition is [`Condition::Gone`].
pub(super) async fn serve(mut listener: Listener, mut address: Address, engine: Arc<ServedEngine>) {
    loop {
        tokio::select! {
            () = accept_all(listener, &engine) => {}
            () = until(&engine, |now| now == Condition::Gone) => {}
        }
        until(&engine, |now| now != Condition::Gone).await;
        listener = match address.bind().await {
            Ok(listener) => listener,
            Err(error) => return eprintln!("{address} cannot listen again: {error}"),
        };
    }
}

/// Accepts connections forever. Dropping the future closes them.
async fn accept_all(listener: Listener, engine: &Arc<ServedEngine>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => if let Ok(stream) = accepted {
                connections.spawn(connection(stream, Arc::clone(engine)));
            }
        }
    }
}

async fn connection(stream: Connection, engine: Arc<ServedEngine>) {
    let service = service_fn(|request| async { Ok::<_, Infallible>(engine.answer(request).await) });
    let serving = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    let mut serving = serving.with_upgrades();
    tokio::select! {
        biased;
        () = until(&engine, |now| now == Condition::Silent) => {}
        // A broken connection is detected at the other end.
        _ = &mut serving => return,
    }
    until(&engine, |now| now != Condition::Silent).await;
}

async fn until(engine: &ServedEngine, is_met: fn(Condition) -> bool) {
    // The engine has the sender, so the wait cannot fail.
    let _ = engine
        .condition
        .subscribe()
        .wait_for(|now| is_met(*now))
        .await;
}
