//! Opens the listening sockets of published ports.
//!
//! **Invariant**: a wildcard socket accepts both IPv4 and IPv6, regardless of `net.ipv6.bindv6only`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};

use crate::protocol::{PortId, Protocol};

/// Connections that may wait to be accepted on one port.
const BACKLOG: i32 = 1024;

/// Listens on a TCP port of this address, or of all addresses.
pub(super) fn bind_tcp(address: Option<IpAddr>, number: u16) -> io::Result<TcpListener> {
    let socket = bind(address, number, Type::STREAM)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Opens a UDP port on this address, or on all addresses.
pub(super) fn bind_udp(address: Option<IpAddr>, number: u16) -> io::Result<UdpSocket> {
    UdpSocket::from_std(bind(address, number, Type::DGRAM)?.into())
}

/// Fails if the port cannot be opened. A TCP port is only bound, which refuses no other program and accepts no client.
pub fn check(address: Option<IpAddr>, port: PortId) -> io::Result<()> {
    let kind = match port.protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
    };
    bind(address, port.number, kind).map(drop)
}

/// Returns true if a process of this machine listens on the port.
pub fn is_in_use(address: Option<IpAddr>, port: PortId) -> bool {
    check(address, port).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Returns a socket's port, and its address unless it has all.
pub(super) fn identify(socket: &OwnedFd) -> Option<(PortId, Option<IpAddr>)> {
    let socket = SockRef::from(socket);
    let address = socket.local_addr().ok()?.as_socket()?;
    let protocol = match socket.r#type().ok()? {
        Type::STREAM => Protocol::Tcp,
        _ => Protocol::Udp,
    };
    let port = PortId {
        protocol,
        number: address.port(),
    };
    Some((port, Some(address.ip()).filter(|it| !it.is_unspecified())))
}

fn bind(address: Option<IpAddr>, number: u16, kind: Type) -> io::Result<Socket> {
    if let Some(address) = address {
        return bind_to((address, number).into(), kind);
    }
    match bind_to((Ipv6Addr::UNSPECIFIED, number).into(), kind) {
        Err(error) if has_no_v6(&error) => bind_to((Ipv4Addr::UNSPECIFIED, number).into(), kind),
        bound => bound,
    }
}

fn bind_to(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    if kind == Type::STREAM {
        socket.set_reuse_address(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

fn has_no_v6(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrNotAvailable
        || error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT)
}
