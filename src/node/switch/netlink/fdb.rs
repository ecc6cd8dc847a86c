//! The VXLAN device's forwarding database. Entries with the all-zero MAC address form the flood list for broadcast and
//! unknown destinations. The kernel learns the other entries from received frames.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{Emitable, NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelNeighbour, GetNeighbour, NewNeighbour};
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourHeader, NeighbourMessage, NeighbourState,
};

use super::Socket;
use super::message::attribute;
use crate::rules::Mac;

const NDA_DST: u16 = 1;
const NDA_LLADDR: u16 = 2;
const FLOOD: Mac = [0; 6];

/// Adds a host to the flood list.
pub fn add_peer(socket: &mut Socket, device: u32, host: Ipv4Addr) -> io::Result<()> {
    let entry = entry(device, FLOOD, host);
    socket.execute(&NewNeighbour(entry), NLM_F_CREATE | NLM_F_APPEND)
}

/// Removes a host from the flood list.
pub fn remove_peer(socket: &mut Socket, device: u32, host: Ipv4Addr) -> io::Result<()> {
    socket.execute(&DelNeighbour(entry(device, FLOOD, host)), 0)
}

/// Deletes the entries learned from the hosts that `is_stale` selects. The next frame to each MAC address is flooded,
/// and the kernel relearns it from the reply.
pub fn flush_learned(
    socket: &mut Socket,
    device: u32,
    is_stale: impl Fn(Ipv4Addr) -> bool,
) -> io::Result<()> {
    let mut request = NeighbourMessage::default();
    request.header.family = AddressFamily::Bridge;
    let replies = socket.dump(&GetNeighbour(request))?;
    let entries = replies.iter().filter_map(|reply| learned(reply, device));
    for (mac, host) in entries.filter(|(_, host)| is_stale(*host)) {
        match socket.execute(&DelNeighbour(entry(device, mac, host)), 0) {
            // The entry may have aged out since the dump.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn learned(reply: &[u8], device: u32) -> Option<(Mac, Ipv4Addr)> {
    let header = NeighbourHeader::parse(reply).ok()?;
    let value = |kind| attribute(reply, header.buffer_len(), kind);
    let mac = value(NDA_LLADDR)?.try_into().ok()?;
    let host: [u8; 4] = value(NDA_DST)?.try_into().ok()?;
    (header.ifindex == device && mac != FLOOD).then(|| (mac, host.into()))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::message::Payload;
    use crate::netlink::message::tests::with_foreign_attributes;

    const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
    const MAC: Mac = [2, 0, 0, 0, 0, 1];

    #[test]
    fn only_learned_entries_of_the_device_are_flushed() {
        for (device, mac, expected) in [
            (7, MAC, Some((MAC, HOST))),
            (8, MAC, None),
            (7, FLOOD, None),
        ] {
            let reply = Payload::encode(&entry(device, mac, HOST));
            assert_eq!(learned(reply.bytes(), 7), expected);
        }
        assert_eq!(learned(&[], 7), None);
    }

    #[test]
    fn unknown_attributes_are_ignored() {
        let reply = with_foreign_attributes(
            &entry(7, MAC, HOST).header,
            &[(NDA_LLADDR, &MAC), (NDA_DST, &HOST.octets())],
        );
        assert_eq!(learned(reply.bytes(), 7), Some((MAC, HOST)));
    }
}
