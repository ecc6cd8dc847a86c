//! The header of HAProxy's PROXY protocol, which passes the client's address to a task.
//!
//! **Invariant**: an IPv4 client appears as IPv4, even if an IPv6 socket accepted it.

use std::net::{IpAddr, SocketAddr};

use crate::protocol::ProxyProtocol;

/// The signature of version 2, and its command `PROXY`.
const BINARY: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21";

/// Returns the header to send before the client's data. Both addresses must belong to the same socket.
pub(super) fn header(version: ProxyProtocol, client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let from = client.ip().to_canonical();
    let to = server.ip().to_canonical();
    let (family, family_and_length): (&str, [u8; 3]) = match from {
        IpAddr::V4(_) => ("TCP4", [0x11, 0, 12]),
        IpAddr::V6(_) => ("TCP6", [0x21, 0, 36]),
    };
    let ports = [client.port(), server.port()];
    match version {
        ProxyProtocol::V1 => {
            format!("PROXY {family} {from} {to} {} {}\r\n", ports[0], ports[1]).into_bytes()
        }
        ProxyProtocol::V2 => {
            let mut header = BINARY.to_vec();
            header.extend(family_and_length);
            header.extend([from, to].into_iter().flat_map(octets));
            header.extend(ports.into_iter().flat_map(u16::to_be_bytes));
            header
        }
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}
