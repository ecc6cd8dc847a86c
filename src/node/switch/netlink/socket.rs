//! A blocking netlink socket.
//!
//! **Invariant**: one request is in flight at a time, and all its replies are read before the next is sent.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR};
use netlink_packet_route::RouteNetlinkMessage;
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, netlink,
};

use super::message::{Payload, array, messages, request};

/// The largest datagram that the kernel sends.
const BUFFER: usize = 32 * 1024;

/// An rtnetlink or netfilter socket.
#[derive(Debug)]
pub struct Socket {
    socket: OwnedFd,
    buffer: Vec<u8>,
}

impl Socket {
    /// Opens an rtnetlink socket.
    pub fn open() -> io::Result<Self> {
        // The default protocol is `NETLINK_ROUTE`.
        Self::open_protocol(None)
    }

    /// Opens an rtnetlink socket whose dumps heed the request's attributes, such as a namespace.
    pub fn open_strict() -> io::Result<Self> {
        let socket = netlink_sys::Socket::new(netlink_sys::protocols::NETLINK_ROUTE)?;
        socket.set_netlink_get_strict_chk(true)?;
        Ok(Self {
            socket: socket.as_fd().try_clone_to_owned()?,
            buffer: vec![0; BUFFER],
        })
    }

    /// Opens a netfilter socket.
    pub fn open_netfilter() -> io::Result<Self> {
        Self::open_protocol(Some(netlink::NETFILTER))
    }

    fn open_protocol(protocol: Option<Protocol>) -> io::Result<Self> {
        let socket = rustix::net::socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            protocol,
        )?;
        Ok(Self {
            socket,
            buffer: vec![0; BUFFER],
        })
    }

    /// Sends a request and waits for its acknowledgement.
    pub fn execute(&mut self, message: &RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.exchange(message, flags | NLM_F_ACK).map(drop)
    }

    /// Sends encoded requests and waits for one acknowledgement. Consumes the socket, because more replies may follow
    /// an error.
    pub fn execute_raw(mut self, requests: &[u8]) -> io::Result<()> {
        self.send(requests)?;
        self.replies().map(drop)
    }

    /// Returns the payload that describes one object.
    pub fn get(&mut self, message: &RouteNetlinkMessage) -> io::Result<Vec<u8>> {
        let mut found = self.exchange(message, NLM_F_ACK)?;
        found.pop().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Returns the payloads that describe all objects of a kind.
    pub fn dump(&mut self, message: &RouteNetlinkMessage) -> io::Result<Vec<Vec<u8>>> {
        self.exchange(message, NLM_F_DUMP)
    }

    fn exchange(&mut self, message: &RouteNetlinkMessage, flags: u16) -> io::Result<Vec<Vec<u8>>> {
        let kind = message.message_type();
        let payload = Payload::encode(message);
        self.send(&request(kind, flags | NLM_F_REQUEST, &payload))?;
        self.replies()
    }

    fn send(&self, requests: &[u8]) -> io::Result<()> {
        rustix::net::send(&self.socket, requests, SendFlags::empty())?;
        Ok(())
    }

    fn replies(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let mut replies = Vec::new();
        loop {
            let (length, _) =
                rustix::net::recv(&self.socket, &mut self.buffer[..], RecvFlags::empty())?;
            for (kind, payload) in messages(&self.buffer[..length]) {
                match kind {
                    NLMSG_ERROR => {
                        let code = array(payload, 0).map_or(0, i32::from_ne_bytes);
                        return match code {
                            0 => Ok(replies),
                            code => Err(io::Error::from_raw_os_error(-code)),
                        };
                    }
                    NLMSG_DONE => return Ok(replies),
                    _ => replies.push(payload.to_vec()),
                }
            }
        }
    }
}
