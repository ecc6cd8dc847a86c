//! Devices: the leg, which the engine made, and the VXLAN device.

use std::io;
use std::net::Ipv4Addr;

use super::Socket;
use super::message::{Content, array, attribute};
use super::socket::{CREATE, EXCLUSIVE};
use crate::Device;
use crate::rules::Mac;

const NEW_LINK: u16 = 16;
const DELETE_LINK: u16 = 17;
const GET_LINK: u16 = 18;
const GET_ADDRESS: u16 = 22;

/// Size of `struct ifinfomsg`.
const LINK_STRUCTURE: usize = 16;
/// Size of `struct ifaddrmsg`.
const ADDRESS_STRUCTURE: usize = 8;
const IPV4: u8 = 2;
const UP: u32 = 1;

const HARDWARE_ADDRESS: u16 = 1;
const NAME: u16 = 3;
const MTU: u16 = 4;
/// Settings of protocols, among them those of IPv4.
const OF_PROTOCOLS: u16 = 26;
const OF_IPV4: u16 = 2;
const IPV4_SETTINGS: u16 = 1;
const FORWARDING: u16 = 1;
const SEND_REDIRECTS: u16 = 6;

const INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const INFO_DATA: u16 = 2;
/// Of a device that has a part in another network namespace: our number for that namespace.
const OTHER_NAMESPACE: u16 = 37;
/// An interface's own address.
const LOCAL: u16 = 2;

const VXLAN_ID: u16 = 1;
const VXLAN_LEARNING: u16 = 7;
const VXLAN_SOURCE_PORTS: u16 = 10;
const VXLAN_PORT: u16 = 15;
const VXLAN_UDP_CHECKSUM: u16 = 18;

/// The switch's end of the link to the node's bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leg {
    /// Its number.
    pub index: u32,
    /// Its hardware address.
    pub mac: Mac,
    /// Our number for the network namespace of the other end, which is the host's.
    pub host: Option<i32>,
}

/// Finds the leg by the switch's address: names of interfaces can change places when a container restarts.
pub fn leg(socket: &mut Socket, address: Ipv4Addr) -> io::Result<Leg> {
    let addresses = socket.all(GET_ADDRESS, &Content::new(&[&[IPV4, 0, 0, 0, 0, 0, 0, 0]]))?;
    let octets = address.octets();
    let own = addresses
        .iter()
        .find(|one| attribute(one, ADDRESS_STRUCTURE, LOCAL) == Some(&octets[..]));
    let index = own.and_then(|own| array(own, 4)).map(u32::from_ne_bytes);
    let index = index.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("no interface of the switch has its address {address}"),
        )
    })?;
    let link = socket.one(GET_LINK, &link_structure(index, false))?;
    let value = |kind| attribute(&link, LINK_STRUCTURE, kind);
    Ok(Leg {
        index,
        mac: value(HARDWARE_ADDRESS)
            .and_then(|mac| mac.try_into().ok())
            .ok_or(io::ErrorKind::InvalidData)?,
        host: value(OTHER_NAMESPACE)
            .and_then(|number| array(number, 0))
            .map(i32::from_ne_bytes),
    })
}

/// Makes the VXLAN device with this hardware address. Returns its number.
pub fn make_vxlan(
    socket: &mut Socket,
    name: &str,
    device: &Device,
    leg: &Leg,
    mac: Mac,
) -> io::Result<u32> {
    if leg.host.is_none() {
        let message = "the switch's interface has no other end on the host";
        return Err(io::Error::other(message));
    }
    socket.change(NEW_LINK, CREATE | EXCLUSIVE, &vxlan(name, device, leg, mac))?;
    let link = socket.one(
        GET_LINK,
        &link_structure(0, false).with(NAME, &zero_ended(name)),
    )?;
    let index = array(&link, 4).map(u32::from_ne_bytes);
    index.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Removes a device. It is no error if there is none.
pub fn remove(socket: &mut Socket, name: &str) -> io::Result<()> {
    let content = link_structure(0, false).with(NAME, &zero_ended(name));
    match socket.change(DELETE_LINK, 0, &content) {
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::NODEV.raw_os_error()) => {
            Ok(())
        }
        removed => removed,
    }
}

/// Has the kernel forward packets that a device receives. Clients are not told of shorter ways, which pass by the translation.
pub fn forward(socket: &mut Socket, index: u32) -> io::Result<()> {
    let settings = Content::default()
        .with_u32(FORWARDING, 1)
        .with_u32(SEND_REDIRECTS, 0);
    let of_ipv4 = Content::default().with_all(IPV4_SETTINGS, &settings);
    let of_protocols = Content::default().with_all(OF_IPV4, &of_ipv4);
    let content = link_structure(index, true).with_all(OF_PROTOCOLS, &of_protocols);
    socket.change(NEW_LINK, 0, &content)
}

fn vxlan(name: &str, device: &Device, leg: &Leg, mac: Mac) -> Content {
    // The port of both directions is the same, so that a host that lets in only replies needs no rule for it.
    let sources = [
        device.port.to_be_bytes(),
        (device.port.saturating_add(1)).to_be_bytes(),
    ];
    let data = Content::default()
        .with_u32(VXLAN_ID, device.vni)
        .with(VXLAN_PORT, &device.port.to_be_bytes())
        .with(VXLAN_SOURCE_PORTS, &sources.concat())
        .with(VXLAN_LEARNING, &[1])
        // Inner packets have their own checksums.
        .with(VXLAN_UDP_CHECKSUM, &[0]);
    let info = Content::default()
        .with(INFO_KIND, b"vxlan")
        .with_all(INFO_DATA, &data);
    let content = link_structure(0, true)
        .with(NAME, &zero_ended(name))
        .with(HARDWARE_ADDRESS, &mac)
        .with_u32(MTU, device.mtu)
        .with_all(INFO, &info);
    match leg.host {
        Some(host) => content.with(OTHER_NAMESPACE, &host.to_ne_bytes()),
        None => content,
    }
}

fn link_structure(index: u32, is_up: bool) -> Content {
    let flags = if is_up { UP } else { 0 };
    let [index, flags] = [index, flags].map(u32::to_ne_bytes);
    Content::new(&[&[0; 4], &index, &flags, &flags])
}

fn zero_ended(name: &str) -> Vec<u8> {
    [name.as_bytes(), &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mode;

    #[test]
    fn the_device_has_its_socket_on_the_host() {
        let device = Device {
            vni: 99,
            port: 4793,
            mtu: 1450,
            mode: Mode::Host,
        };
        let leg = Leg {
            index: 7,
            mac: [2, 0x42, 10, 99, 1, 254],
            host: Some(3),
        };
        let host = vxlan("vx", &device, &leg, leg.mac);
        let value = |content: &Content, kind| {
            attribute(content.bytes(), LINK_STRUCTURE, kind).map(<[u8]>::to_vec)
        };
        assert_eq!(
            value(&host, OTHER_NAMESPACE),
            Some(3i32.to_ne_bytes().to_vec())
        );
        assert_eq!(value(&host, HARDWARE_ADDRESS), Some(leg.mac.to_vec()));
        let info = value(&host, INFO).expect("the kind of device");
        assert_eq!(attribute(&info, 0, INFO_KIND), Some(&b"vxlan"[..]));
        let data = attribute(&info, 0, INFO_DATA).expect("its settings");
        let ports = [0x12, 0xb9, 0x12, 0xba];
        assert_eq!(attribute(data, 0, VXLAN_SOURCE_PORTS), Some(&ports[..]));
        assert_eq!(attribute(data, 0, VXLAN_PORT), Some(&ports[..2]));
    }
}
