//! Unix sockets, and TCP without TLS.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::TcpStream;

use crate::resolve::LastAddresses;
use crate::{Connection, Dial, DialFuture, HostProbe, HostProbeFuture, advice, with_timeout};

/// Connects to a unix socket.
#[derive(Debug)]
pub(super) struct UnixDial {
    path: PathBuf,
}

impl UnixDial {
    pub(super) const fn new(path: PathBuf) -> Self {
        Self { path }
    }
}

impl Dial for UnixDial {
    fn dial(&self) -> DialFuture {
        let path = self.path.clone();
        Box::pin(async move {
            let address = path.display().to_string();
            let connecting = async {
                let stream = connect_local(&path).await;
                stream.map_err(|error| advice::of_socket(error, &address))
            };
            with_timeout(&address, connecting).await
        })
    }
}

/// Connects to a Unix socket.
#[cfg(unix)]
pub async fn connect_local(path: &Path) -> io::Result<Connection> {
    Ok(Box::new(tokio::net::UnixStream::connect(path).await?))
}

/// Connects to a named pipe. Waits without a limit while its server has no free instance.
#[cfg(windows)]
pub async fn connect_local(path: &Path) -> io::Result<Connection> {
    const ERROR_PIPE_BUSY: i32 = 231;
    loop {
        match tokio::net::windows::named_pipe::ClientOptions::new().open(path) {
            Err(error) if error.raw_os_error() == Some(ERROR_PIPE_BUSY) => {}
            opened => return Ok(Box::new(opened?)),
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

/// Connects by TCP without TLS.
#[derive(Debug, Clone)]
pub(super) struct TcpDial {
    pub(super) host: String,
    pub(super) port: u16,
    addresses: LastAddresses,
}

impl TcpDial {
    pub(super) fn new(host: String, port: u16) -> Self {
        Self {
            host,
            port,
            addresses: LastAddresses::default(),
        }
    }
}

impl Dial for TcpDial {
    fn probe_host(&self) -> HostProbeFuture {
        let tcp = self.clone();
        Box::pin(async move {
            // Attempts come too quickly for a lookup each. Probes keep the addresses fresh.
            match tcp.addresses.last().as_slice() {
                [] => HostProbe::of(&connect(&tcp).await),
                addresses => HostProbe::of(&TcpStream::connect(addresses).await),
            }
        })
    }

    fn dial(&self) -> DialFuture {
        let tcp = self.clone();
        Box::pin(async move {
            let connecting = async { Ok(Box::new(connect(&tcp).await?) as Connection) };
            with_timeout(&advice::address(&tcp.host, tcp.port), connecting).await
        })
    }
}

/// Opens a TCP connection with the options that all connections to engines have.
pub(super) async fn connect(tcp: &TcpDial) -> io::Result<TcpStream> {
    let address = advice::address(&tcp.host, tcp.port);
    let name = (tcp.host.clone(), tcp.port);
    let lookup = async move { tokio::net::lookup_host(name).await.map(Vec::from_iter) };
    let addresses = tcp.addresses.refresh(lookup).await;
    let addresses =
        addresses.map_err(|error| io::Error::other(advice::of_lookup(&error, &tcp.host)))?;
    let stream = TcpStream::connect(&addresses[..])
        .await
        .map_err(|error| advice::of_tcp(error, &address))?;
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    Ok(stream)
}

/// Turns on TCP keep-alive, so that a vanished peer is noticed on idle connections.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    let keep_alive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(30))
        .with_interval(Duration::from_secs(10));
    socket2::SockRef::from(stream).set_tcp_keepalive(&keep_alive)
}
