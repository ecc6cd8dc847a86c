//! Static neighbour entries for peer switches, whose MAC addresses are derived from their IP addresses.
//!
//! ARP needs both directions of a path. With one blocked, a switch could not send in the other either, and probes could
//! not show which direction is broken.
//!
//! **Invariant**: on every node, the VXLAN device has the address that [`mac_of`] returns.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelNeighbour, NewNeighbour};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage, NeighbourState};

use super::Socket;
use super::message::{Payload, request};
use crate::rules::Mac;

const RTM_SETNEIGHTBL: u16 = 67;
const NDTA_NAME: u16 = 1;
const NDTA_PARMS: u16 = 6;
const NDTPA_IFINDEX: u16 = 1;
const NDTPA_PROXY_DELAY: u16 = 13;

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

/// Makes proxy ARP on a device respond at once, instead of after up to 0.8 seconds.
pub fn disable_proxy_delay(device: u32) -> io::Result<()> {
    let parameters = Payload::default()
        .with_u32(NDTPA_IFINDEX, device)
        .with(NDTPA_PROXY_DELAY, &0_u64.to_ne_bytes());
    let table = Payload::new(&[&[AddressFamily::Inet.into(), 0, 0, 0]])
        .with(NDTA_NAME, b"arp_cache\0")
        .with_nested(NDTA_PARMS, &parameters);
    Socket::open()?.execute_raw(&request(RTM_SETNEIGHTBL, NLM_F_REQUEST | NLM_F_ACK, &table))
}

fn entry(switch: Ipv4Addr, device: u32) -> NeighbourMessage {
    let mut entry = NeighbourMessage::default();
    entry.header.family = AddressFamily::Inet;
    entry.header.ifindex = device;
    entry.header.state = NeighbourState::Permanent;
    entry.attributes = vec![NeighbourAttribute::Destination(switch.into())];
    entry
}
