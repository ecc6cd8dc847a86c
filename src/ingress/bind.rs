//! Opens the listening sockets of published ports.
//!
//! **Invariant**: a wildcard socket accepts both IPv4 and IPv6, regardless of `net.ipv6.bindv6only`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use flotilla_model::Protocol;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};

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

/// Returns true if a process of this machine listens on the port.
pub(super) fn is_in_use(address: Option<IpAddr>, protocol: Protocol, number: u16) -> bool {
    let in_use =
        |bound: io::Result<()>| bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
    match protocol {
        Protocol::Tcp => in_use(bind_tcp(address, number).map(drop)),
        Protocol::Udp => in_use(bind_udp(address, number).map(drop)),
        _ => false,
    }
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
