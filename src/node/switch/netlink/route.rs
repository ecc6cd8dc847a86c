//! The switch's routes: link routes through its interfaces, and local routes for addresses that no interface has.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, NewRoute};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rustix::io::Errno;

use super::Socket;
use crate::Subnet;

const RT_TABLE_LOCAL: u8 = 255;
const LOOPBACK_IFINDEX: u32 = 1;

/// Routes a subnet through a device, with the preferred source address `from`.
pub fn add(socket: &mut Socket, to: Subnet, device: u32, from: Ipv4Addr) -> io::Result<()> {
    let mut route = link_route(to, device);
    let source = RouteAttribute::PrefSource(RouteAddress::Inet(from));
    route.attributes.push(source);
    socket.execute(&NewRoute(route), NLM_F_CREATE | NLM_F_REPLACE)
}

/// Removes the route to a subnet.
pub fn remove(socket: &mut Socket, to: Subnet, device: u32) -> io::Result<()> {
    socket.execute(&DelRoute(link_route(to, device)), 0)
}

/// Adds a local route, so that the switch accepts packets and answers ARP for `address`.
pub fn add_local(socket: &mut Socket, address: Ipv4Addr) -> io::Result<()> {
    let route = local_route(address);
    socket.execute(&NewRoute(route), NLM_F_CREATE | NLM_F_REPLACE)
}

/// Removes a local route if it exists.
pub fn remove_local(socket: &mut Socket, address: Ipv4Addr) -> io::Result<()> {
    match socket.execute(&DelRoute(local_route(address)), 0) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::SRCH) => Ok(()),
        removed => removed,
    }
}

fn link_route(to: Subnet, device: u32) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = AddressFamily::Inet;
    route.header.destination_prefix_length = to.bits();
    route.header.protocol = RouteProtocol::Static;
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.scope = RouteScope::Link;
    route.header.kind = RouteType::Unicast;
    route.attributes = vec![
        RouteAttribute::Destination(RouteAddress::Inet(to.first())),
        RouteAttribute::Oif(device),
    ];
    route
}

fn local_route(address: Ipv4Addr) -> RouteMessage {
    let mut route = link_route(Subnet::of_one(address), LOOPBACK_IFINDEX);
    route.header.table = RT_TABLE_LOCAL;
    route.header.scope = RouteScope::Host;
    route.header.kind = RouteType::Local;
    route
}
