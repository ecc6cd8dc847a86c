//! The switch's interfaces: the veth that the engine created, and the VXLAN device.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{DefaultNla, Emitable, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelLink, GetAddress, GetLink, NewLink};
use netlink_packet_route::address::{AddressAttribute, AddressHeader, AddressMessage};
use netlink_packet_route::link::{
    AfSpecInet, AfSpecUnspec, InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkHeader,
    LinkInfo, LinkMessage,
};
use rustix::io::Errno;

use super::Socket;
use super::message::{Payload, array, attribute};
use crate::rules::Mac;
use crate::{Device, modules};

const IFA_LOCAL: u16 = 2;
const IFLA_ADDRESS: u16 = 1;
const IFLA_LINK_NETNSID: u16 = 37;
const IFLA_INET_CONF: u16 = 1;
const IPV4_DEVCONF_FORWARDING: u16 = 1;
const IPV4_DEVCONF_SEND_REDIRECTS: u16 = 6;
const IPV4_DEVCONF_PROXY_ARP: u16 = 3;
const IPV4_DEVCONF_RP_FILTER: u16 = 8;
const IPV4_DEVCONF_ACCEPT_SOURCE_ROUTE: u16 = 9;
const RP_FILTER_LOOSE: u32 = 2;

/// The switch's end of the veth pair to the node's bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Veth {
    /// The interface index.
    pub index: u32,
    /// The MAC address.
    pub mac: Mac,
    /// The ID of the other end's network namespace, which is the host's.
    pub host_netns: Option<i32>,
}

/// Finds the veth by the switch's address, because interface names can be swapped when a container restarts.
pub fn find_veth(socket: &mut Socket, address: Ipv4Addr) -> io::Result<Veth> {
    let mut request = AddressMessage::default();
    request.header.family = AddressFamily::Inet;
    let replies = socket.dump(&GetAddress(request))?;
    let index = replies.iter().find_map(|reply| owner(reply, address));
    let mut request = LinkMessage::default();
    request.header.index = index.ok_or_else(|| {
        let message = format!("no interface has the switch's address {address}");
        io::Error::new(io::ErrorKind::NotFound, message)
    })?;
    parse_veth(&socket.get(&GetLink(request))?).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Returns true if an interface of the host has this address. Behind 1:1 NAT none has. A kernel before 4.20 cannot tell.
pub fn host_has(veth: &Veth, address: Ipv4Addr) -> io::Result<bool> {
    let Some(netns) = veth.host_netns else {
        return Ok(false);
    };
    let mut socket = match Socket::open_strict() {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOPROTOOPT) => return Ok(false),
        opened => opened?,
    };
    let mut request = AddressMessage::default();
    request.header.family = AddressFamily::Inet;
    request.attributes = vec![AddressAttribute::TargetNetNsId(netns)];
    let replies = socket.dump(&GetAddress(request))?;
    Ok(replies.iter().any(|reply| owner(reply, address).is_some()))
}

/// Creates the VXLAN device and returns its interface index. It is down until [`start`] is called. Without a `source`,
/// the host's routes choose the address that it sends from.
pub fn create_vxlan(
    socket: &mut Socket,
    name: &str,
    device: &Device,
    veth: &Veth,
    mac: Mac,
    source: Option<Ipv4Addr>,
) -> io::Result<u32> {
    let Some(netns) = veth.host_netns else {
        let message = "the switch's interface has no veth peer on the host";
        return Err(io::Error::other(message));
    };
    let link = vxlan(name, device, netns, mac, source);
    let created = socket.execute(&NewLink(link), NLM_F_CREATE | NLM_F_EXCL);
    created.map_err(|error| modules::VXLAN.explain(error))?;
    index_of(socket, name)
}

/// Creates a device that discards all frames, and returns its interface index. It is a VXLAN device without peers, and
/// so needs no other kernel module. Its socket is in the container.
pub fn create_sink(socket: &mut Socket, name: &str) -> io::Result<u32> {
    remove(socket, name)?;
    let mut link = set_up(named(name));
    link.attributes.push(vxlan_info(vec![InfoVxlan::Id(1)]));
    let created = socket.execute(&NewLink(link), NLM_F_CREATE | NLM_F_EXCL);
    created.map_err(|error| modules::VXLAN.explain(error))?;
    index_of(socket, name)
}

/// Sets a device up.
pub fn start(socket: &mut Socket, name: &str) -> io::Result<()> {
    socket.execute(&NewLink(set_up(named(name))), 0)
}

/// Returns the interface index of a device.
pub fn index_of(socket: &mut Socket, name: &str) -> io::Result<u32> {
    let reply = socket.get(&GetLink(named(name)))?;
    let header = LinkHeader::parse(&reply).map_err(|_| io::ErrorKind::InvalidData)?;
    Ok(header.index)
}

/// Removes a device if it exists.
pub fn remove(socket: &mut Socket, name: &str) -> io::Result<()> {
    match socket.execute(&DelLink(named(name)), 0) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => Ok(()),
        removed => removed,
    }
}

/// Enables IPv4 forwarding on a device. Disables ICMP redirects, which would make clients bypass the NAT.
pub fn enable_forwarding(socket: &mut Socket, index: u32) -> io::Result<()> {
    // `AfSpecInet::DevConfRequest` omits zero values, so it cannot turn a setting off.
    let settings = Payload::default()
        .with_u32(IPV4_DEVCONF_FORWARDING, 1)
        .with_u32(IPV4_DEVCONF_SEND_REDIRECTS, 0);
    configure_ipv4(socket, index, &settings)
}

/// Turns forwarding and proxy ARP on or off. Source routes are refused, because they could lead out of the subnet. The
/// reverse path filter is loose, because a static address may send before its route is known.
pub fn set_routing(socket: &mut Socket, index: u32, is_on: bool) -> io::Result<()> {
    let settings = Payload::default()
        .with_u32(IPV4_DEVCONF_ACCEPT_SOURCE_ROUTE, 0)
        .with_u32(IPV4_DEVCONF_SEND_REDIRECTS, 0)
        .with_u32(IPV4_DEVCONF_RP_FILTER, RP_FILTER_LOOSE)
        .with_u32(IPV4_DEVCONF_PROXY_ARP, is_on.into())
        .with_u32(IPV4_DEVCONF_FORWARDING, is_on.into());
    configure_ipv4(socket, index, &settings)
}

fn configure_ipv4(socket: &mut Socket, index: u32, settings: &Payload) -> io::Result<()> {
    let settings = DefaultNla::new(IFLA_INET_CONF, settings.bytes().to_vec());
    let ipv4 = AfSpecUnspec::Inet(vec![AfSpecInet::Other(settings)]);
    let mut link = set_up(LinkMessage::default());
    link.header.index = index;
    link.attributes = vec![LinkAttribute::AfSpecUnspec(vec![ipv4])];
    socket.execute(&NewLink(link), 0)
}

/// Returns the interface index in an address message, if the message describes `address`.
fn owner(reply: &[u8], address: Ipv4Addr) -> Option<u32> {
    let header = AddressHeader::parse(reply).ok()?;
    (attribute(reply, header.buffer_len(), IFA_LOCAL)? == address.octets()).then_some(header.index)
}

fn parse_veth(reply: &[u8]) -> Option<Veth> {
    let header = LinkHeader::parse(reply).ok()?;
    let value = |kind| attribute(reply, header.buffer_len(), kind);
    Some(Veth {
        index: header.index,
        mac: value(IFLA_ADDRESS)?.try_into().ok()?,
        host_netns: value(IFLA_LINK_NETNSID).and_then(|id| array(id, 0).map(i32::from_ne_bytes)),
    })
}

/// Describes a VXLAN device whose UDP socket is in the namespace `netns`.
///
/// Each flow gets a source port from the kernel's default range. If it could equal the destination port, a stateful
/// firewall would take some inbound packets for replies, and pass the probes while it drops other flows.
fn vxlan(
    name: &str,
    device: &Device,
    netns: i32,
    mac: Mac,
    source: Option<Ipv4Addr>,
) -> LinkMessage {
    let mut settings = vec![
        InfoVxlan::Id(device.vni),
        InfoVxlan::Port(device.port),
        // Inner packets have their own checksums.
        InfoVxlan::UDPCsum(false),
    ];
    settings.extend(source.map(InfoVxlan::Local));
    let mut link = named(name);
    link.attributes.extend([
        LinkAttribute::Address(mac.to_vec()),
        LinkAttribute::Mtu(device.mtu),
        vxlan_info(settings),
        LinkAttribute::LinkNetNsId(netns),
    ]);
    link
}

fn vxlan_info(mut settings: Vec<InfoVxlan>) -> LinkAttribute {
    settings.push(InfoVxlan::Learning(false));
    LinkAttribute::LinkInfo(vec![
        LinkInfo::Kind(InfoKind::Vxlan),
        LinkInfo::Data(InfoData::Vxlan(settings)),
    ])
}

fn named(name: &str) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes = vec![LinkAttribute::IfName(name.to_owned())];
    link
}

fn set_up(mut link: LinkMessage) -> LinkMessage {
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    link
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::message::tests::with_foreign_attributes;

    const IFINFOMSG_LEN: usize = 16;
    const IFLA_LINKINFO: u16 = 18;
    const IFLA_INFO_KIND: u16 = 1;
    const IFLA_INFO_DATA: u16 = 2;
    const IFLA_VXLAN_LEARNING: u16 = 7;
    const IFLA_VXLAN_PORT_RANGE: u16 = 10;
    const IFLA_VXLAN_PORT: u16 = 15;
    const MAC: Mac = [2, 0x42, 10, 99, 1, 254];

    #[test]
    fn vxlan_socket_is_in_the_host_namespace() {
        let device = Device {
            vni: 99,
            port: 4793,
            mtu: 1450,
        };
        let link = Payload::encode(&vxlan("vx", &device, 3, MAC, None));
        let value = |kind| attribute(link.bytes(), IFINFOMSG_LEN, kind);
        assert_eq!(value(IFLA_LINK_NETNSID), Some(&3i32.to_ne_bytes()[..]));
        assert_eq!(value(IFLA_ADDRESS), Some(&MAC[..]));
        let info = value(IFLA_LINKINFO).expect("link info");
        assert_eq!(attribute(info, 0, IFLA_INFO_KIND), Some(&b"vxlan\0"[..]));
        let data = attribute(info, 0, IFLA_INFO_DATA).expect("VXLAN settings");
        assert_eq!(attribute(data, 0, IFLA_VXLAN_PORT_RANGE), None);
        assert_eq!(attribute(data, 0, IFLA_VXLAN_LEARNING), Some(&[0][..]));
        let port = 4793_u16.to_be_bytes();
        assert_eq!(attribute(data, 0, IFLA_VXLAN_PORT), Some(&port[..]));
    }

    #[test]
    fn unknown_attributes_are_ignored() {
        let header = LinkHeader {
            index: 7,
            ..Default::default()
        };
        let link = with_foreign_attributes(
            &header,
            &[
                (IFLA_ADDRESS, &MAC),
                (IFLA_LINK_NETNSID, &3i32.to_ne_bytes()),
            ],
        );
        let veth = parse_veth(link.bytes()).expect("a veth");
        assert_eq!((veth.index, veth.mac, veth.host_netns), (7, MAC, Some(3)));

        let header = AddressHeader {
            index: 7,
            ..Default::default()
        };
        let address = with_foreign_attributes(&header, &[(IFA_LOCAL, &[10, 99, 1, 254])]);
        assert_eq!(owner(address.bytes(), [10, 99, 1, 254].into()), Some(7));
        assert_eq!(owner(address.bytes(), [10, 99, 1, 253].into()), None);
    }
}
