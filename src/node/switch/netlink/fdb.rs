//! The VXLAN device's forwarding database. Entries with the all-zero MAC address form the flood list for broadcast and
//! unknown destinations.
//!
//! **Invariant**: the kernel learns no entries. It would do so before any filter sees the packet, so any host could
//! attract a container's traffic.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelNeighbour, NewNeighbour};
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};

use super::Socket;
use crate::rules::Mac;

/// The MAC address of the flood list's entries.
pub const FLOOD: Mac = [0; 6];

/// Sends the frames for a MAC address to a host.
pub fn add(socket: &mut Socket, device: u32, mac: Mac, host: Ipv4Addr) -> io::Result<()> {
    let mode = match mac {
        FLOOD => NLM_F_APPEND,
        _ => NLM_F_REPLACE,
    };
    socket.execute(&NewNeighbour(entry(device, mac, host)), NLM_F_CREATE | mode)
}

/// Removes an entry.
pub fn remove(socket: &mut Socket, device: u32, mac: Mac, host: Ipv4Addr) -> io::Result<()> {
    socket.execute(&DelNeighbour(entry(device, mac, host)), 0)
}

fn entry(device: u32, mac: Mac, host: Ipv4Addr) -> NeighbourMessage {
    let state = u16::from(NeighbourState::Permanent) | u16::from(NeighbourState::Noarp);
    let mut entry = NeighbourMessage::default();
    entry.header.family = AddressFamily::Bridge;
    entry.header.ifindex = device;
    entry.header.state = state.into();
    entry.header.flags = NeighbourFlags::Own;
    entry.attributes = vec![
        NeighbourAttribute::LinkLayerAddress(mac.to_vec()),
        NeighbourAttribute::Destination(host.into()),
    ];
    entry
}
