//! The socket of a published UDP port.
//!
//! **Invariant**: a reply leaves from the address to which the client sent its datagram. The kernel would choose one by
//! its routes, and clients drop replies from an unexpected address.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Both ends of a client's datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Peer {
    pub(super) client: SocketAddr,
    /// The address of this machine that the client used. `None` leaves the choice to the kernel.
    local: Option<IpAddr>,
}

/// A socket that knows the destination address of each datagram.
#[derive(Debug)]
pub(crate) struct PortSocket(pub(super) UdpSocket);

/// Buffer for the packet information of both IP versions, aligned as control messages require.
#[repr(align(8))]
struct Control([u8; 128]);

impl PortSocket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        // An IPv6 socket needs this too, for its IPv4 clients.
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        if socket.local_addr()?.is_ipv6() {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        Ok(Self(socket))
    }

    /// Receives a datagram. Returns its length and its sender.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Peer)> {
        let receive = || {
            let mut data = [IoSliceMut::new(buffer)];
            let mut control = Control([0; 128]);
            let message = recvmsg::<SockaddrStorage>(
                self.0.as_raw_fd(),
                &mut data,
                Some(&mut control.0),
                MsgFlags::empty(),
            )?;
            let client = message.address.as_ref().and_then(socket_address);
            let peer = Peer {
                client: client.ok_or(io::ErrorKind::InvalidData)?,
                local: message.cmsgs()?.find_map(reply_address),
            };
            Ok((message.bytes, peer))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    /// Sends a reply.
    pub(super) async fn send(&self, datagram: &[u8], to: Peer) -> io::Result<()> {
        let send_with = |control: &[ControlMessage<'_>]| {
            let data = [IoSlice::new(datagram)];
            let client = SockaddrStorage::from(to.client);
            let fd = self.0.as_raw_fd();
            sendmsg(fd, &data, control, MsgFlags::empty(), Some(&client))?;
            Ok(())
        };
        let send = || match to.local {
            Some(IpAddr::V4(local)) => send_with(&[ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr {
                    s_addr: u32::from_ne_bytes(local.octets()),
                },
                ipi_addr: in_addr { s_addr: 0 },
            })]),
            Some(IpAddr::V6(local)) => send_with(&[ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                ipi6_ifindex: 0,
                ipi6_addr: in6_addr {
                    s6_addr: local.octets(),
                },
            })]),
            None => send_with(&[]),
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}

fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|it| SocketAddr::from(*it));
    v4.or_else(|| address.as_sockaddr_in6().map(|it| SocketAddr::from(*it)))
}

/// Returns the source address for replies. For an IPv4 broadcast, `ipi_spec_dst` is the address of the receiving
/// interface.
fn reply_address(message: ControlMessageOwned) -> Option<IpAddr> {
    match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()).into())
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            let address = Ipv6Addr::from(info.ipi6_addr.s6_addr);
            let is_unicast_v6 = !address.is_multicast() && address.to_ipv4_mapped().is_none();
            is_unicast_v6.then_some(address.into())
        }
        _ => None,
    }
}
