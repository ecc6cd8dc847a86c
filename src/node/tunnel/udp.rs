//! The UDP socket between hosts. It sends and receives batches (GSO and GRO) where the kernel supports them.
//!
//! Sending never blocks. A datagram that cannot be sent is lost, and pings detect a lasting failure.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::slice::Chunks;

use nix::errno::Errno;
use nix::sys::socket::sockopt::{RcvBuf, SndBuf, UdpGroSegment, UdpGsoSegment};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt,
};
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};

/// The size of each socket buffer. Memory is used only while packets wait.
pub(crate) const BUFFER_BYTES: usize = 4 << 20;
/// The kernel's limits for a batch.
const MAX_SEGMENTS: usize = 64;
const MAX_BATCH_BYTES: usize = 65_400;

pub(crate) struct Udp {
    socket: UdpSocket,
    has_gso: bool,
    /// Datagrams of `segment_size` bytes for `destination`. The last one may be shorter.
    batch: Vec<u8>,
    segment_size: usize,
    destination: SocketAddrV4,
    control: Vec<u8>,
}

impl Udp {
    pub(crate) fn bind(port: u16) -> io::Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
        // The host's limits cap these, until a switch attaches.
        setsockopt(&socket, RcvBuf, &BUFFER_BYTES)?;
        setsockopt(&socket, SndBuf, &BUFFER_BYTES)?;
        Self::new(socket)
    }

    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        // Never fragment, and ignore ICMP, which anyone can forge.
        set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
        // Older kernels return one datagram at a time.
        let _ = setsockopt(&socket, UdpGroSegment, &true);
        Ok(Self {
            has_gso: setsockopt(&socket, UdpGsoSegment, &0).is_ok(),
            socket,
            batch: Vec::new(),
            segment_size: 0,
            destination: SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0),
            control: nix::cmsg_space!(i32),
        })
    }

    pub(crate) fn has_port(&self, port: u16) -> bool {
        self.socket
            .local_addr()
            .is_ok_and(|address| address.port() == port)
    }

    /// Returns the next datagrams and their sender, or `None` if none is waiting.
    pub(crate) fn receive<'a>(
        &mut self,
        buffer: &'a mut [u8],
    ) -> Option<(SocketAddrV4, Chunks<'a, u8>)> {
        let mut data = [IoSliceMut::new(buffer)];
        let control = Some(&mut self.control[..]);
        let received = recvmsg::<SockaddrIn>(
            self.socket.as_raw_fd(),
            &mut data,
            control,
            MsgFlags::empty(),
        )
        .ok()?;
        let size = received.cmsgs().ok()?.find_map(|message| match message {
            ControlMessageOwned::UdpGroSegments(size) => usize::try_from(size).ok(),
            _ => None,
        });
        let from = received.address?.into();
        let length = received.bytes;
        Some((
            from,
            buffer.get(..length)?.chunks(size.unwrap_or(length).max(1)),
        ))
    }

    /// Adds a datagram to the batch.
    pub(crate) fn send(&mut self, to: SocketAddrV4, datagram: &[u8]) {
        let continues = to == self.destination
            && datagram.len() <= self.segment_size
            && self.batch.len().is_multiple_of(self.segment_size)
            && self.batch.len() + datagram.len()
                <= MAX_BATCH_BYTES.min(MAX_SEGMENTS * self.segment_size);
        if !continues {
            self.flush();
            self.destination = to;
            self.segment_size = datagram.len();
        }
        self.batch.extend_from_slice(datagram);
    }

    /// Sends the batch.
    pub(crate) fn flush(&mut self) {
        // Support for GSO also depends on the route, so a failure does not disable it.
        let is_batch = self.has_gso && self.batch.len() > self.segment_size;
        if !is_batch || self.send_batch().is_err_and(|error| error != Errno::EAGAIN) {
            for datagram in self.batch.chunks(self.segment_size.max(1)) {
                let _ = self.socket.send_to(datagram, self.destination);
            }
        }
        self.batch.clear();
        self.segment_size = 0;
    }

    fn send_batch(&self) -> nix::Result<usize> {
        sendmsg(
            self.socket.as_raw_fd(),
            &[IoSlice::new(&self.batch)],
            &[ControlMessage::UdpGsoSegments(&(self.segment_size as u16))],
            MsgFlags::empty(),
            Some(&SockaddrIn::from(self.destination)),
        )
    }
}

impl AsFd for Udp {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
