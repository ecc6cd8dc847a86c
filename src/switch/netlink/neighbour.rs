//! Static neighbour entries for peer switches, whose MAC addresses are derived from their IP addresses.
//!
//! ARP needs both directions of a path. With one blocked, a switch could not send in the other either, and probes could
//! not show which direction is broken.
//!
//! **Invariant**: on every node, the VXLAN device has the address that [`mac_of`] returns.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelNeighbour, NewNeighbour};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage, NeighbourState};

use super::Socket;
use crate::rules::Mac;

/// Returns the MAC address of a switch's VXLAN device. Engines derive container MAC addresses in the same way.
#[must_use]
pub const fn mac_of(switch: Ipv4Addr) -> Mac {
    let [a, b, c, d] = switch.octets();
    [2, 0x42, a, b, c, d]
}

/// Adds the entry for a peer switch.
pub fn add(socket: &mut Socket, switch: Ipv4Addr, device: u32) -> io::Result<()> {
    let mut entry = entry(switch, device);
    let mac = NeighbourAttribute::LinkLayerAddress(mac_of(switch).to_vec());
    entry.attributes.push(mac);
    socket.execute(&NewNeighbour(entry), NLM_F_CREATE | NLM_F_REPLACE)
}

/// Removes the entry for a peer switch.
pub fn remove(socket: &mut Socket, switch: Ipv4Addr, device: u32) -> io::Result<()> {
    socket.execute(&DelNeighbour(entry(switch, device)), 0)
}

fn entry(switch: Ipv4Addr, device: u32) -> NeighbourMessage {
    let mut entry = NeighbourMessage::default();
    entry.header.family = AddressFamily::Inet;
    entry.header.ifindex = device;
    entry.header.state = NeighbourState::Permanent;
    entry.attributes = vec![NeighbourAttribute::Destination(switch.into())];
    entry
}
