//! Passes open sockets between the processes of one host, so that no queued connection is lost.
//!
//! The active agent listens on an abstract unix socket, which needs no volume and exists only in its network namespace.
//! Any local process can reach such a socket, so requests carry a token, which is sent only to root or the same user.
//!
//! ```text
//! successor: TakeOver                   Accepted       manager: Offer
//! agent:              Socket … State                   agent:         Accepted or Refused
//! ```

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use flotilla_protocol::agent::{Kind, Secret};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use serde::{Deserialize, Serialize};

use crate::Inheritance;

/// Timeout for the first message of a process that is not authenticated yet.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);
/// Timeout for later messages. A successor syncs files before it responds.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the response to an offer.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_MESSAGE_BYTES: usize = 160 << 10;

/// A message. Agents of different versions exchange these.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Message {
    TakeOver {
        token: Secret,
        generation: u32,
    },
    /// Carries one inherited socket.
    Socket,
    /// Carries the handover listener itself.
    State(serde_json::Value),
    /// Carries a manager's listening socket.
    Offer {
        token: Secret,
    },
    Accepted,
    Refused,
}

/// Offers a listening socket to the ingress agent of this host. Returns true if the caller should close its copy.
/// Blocks for a few seconds at most.
pub fn offer(cluster: &str, token: Secret, socket: BorrowedFd<'_>) -> io::Result<bool> {
    let channel = Channel::connect(&address(Kind::Ingress, cluster)?, OFFER_TIMEOUT)?;
    channel.send(&Message::Offer { token }, Some(socket))?;
    Ok(matches!(channel.receive()?.0, Message::Accepted))
}

pub(crate) fn address(kind: Kind, cluster: &str) -> io::Result<SocketAddrUnix> {
    let name = format!("flotilla-{kind}-{cluster}");
    Ok(SocketAddrUnix::new_abstract_name(name.as_bytes())?)
}

pub(crate) fn listen(address: &SocketAddrUnix) -> io::Result<OwnedFd> {
    let listener = socket(SocketFlags::NONBLOCK)?;
    net::bind(&listener, address)?;
    net::listen(&listener, 16)?;
    Ok(listener)
}

fn socket(flags: SocketFlags) -> io::Result<OwnedFd> {
    let kind = SocketType::SEQPACKET;
    let flags = flags | SocketFlags::CLOEXEC;
    Ok(net::socket_with(AddressFamily::UNIX, kind, flags, None)?)
}

/// Compares tokens in constant time.
pub(crate) fn is_same(a: &Secret, b: &Secret) -> bool {
    let differences = a.0.bytes().zip(b.0.bytes()).map(|(a, b)| a ^ b);
    a.0.len() == b.0.len() && differences.fold(0, |all, one| all | one) == 0
}

/// A connection between two processes.
pub(crate) struct Channel(OwnedFd);

impl Channel {
    pub(crate) fn to_predecessor(address: &SocketAddrUnix) -> io::Result<Self> {
        Self::connect(address, TIMEOUT)
    }

    pub(crate) fn accept(listener: &OwnedFd) -> io::Result<Self> {
        let channel = Self(net::accept_with(listener, SocketFlags::CLOEXEC)?);
        channel.set_timeout(REQUEST_TIMEOUT)?;
        Ok(channel)
    }

    /// Requests the inheritance and the handover listener. Returns `None` if the other agent is newer.
    pub(crate) fn take_over(
        &self,
        token: Secret,
        generation: u32,
    ) -> io::Result<Option<(Inheritance, OwnedFd)>> {
        self.send(&Message::TakeOver { token, generation }, None)?;
        let mut sockets = Vec::new();
        loop {
            match self.receive()? {
                (Message::Socket, Some(socket)) => sockets.push(socket),
                (Message::State(state), Some(listener)) => {
                    return Ok(Some((Inheritance { state, sockets }, listener)));
                }
                (Message::Refused, _) => return Ok(None),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }

    /// Sends the inheritance, and waits until the successor has started.
    pub(crate) fn hand_over(&self, inheritance: Inheritance, listener: &OwnedFd) -> io::Result<()> {
        self.set_timeout(TIMEOUT)?;
        for socket in inheritance.sockets {
            self.send(&Message::Socket, Some(socket.as_fd()))?;
        }
        self.send(&Message::State(inheritance.state), Some(listener.as_fd()))?;
        match self.receive()?.0 {
            Message::Accepted => Ok(()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    pub(crate) fn send(&self, message: &Message, socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if socket.is_some() {
            control.push(SendAncillaryMessage::ScmRights(socket.as_slice()));
        }
        let text = serde_json::to_vec(message)?;
        let data = [IoSlice::new(&text)];
        net::sendmsg(&self.0, &data, &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    pub(crate) fn receive(&self) -> io::Result<(Message, Option<OwnedFd>)> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut text = vec![0; MAX_MESSAGE_BYTES];
        let mut data = [IoSliceMut::new(&mut text)];
        let received = net::recvmsg(&self.0, &mut data, &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let socket = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
            _ => None,
        });
        text.truncate(received.bytes);
        Ok((serde_json::from_slice(&text)?, socket))
    }

    fn connect(address: &SocketAddrUnix, timeout: Duration) -> io::Result<Self> {
        let channel = Self(socket(SocketFlags::empty())?);
        channel.set_timeout(timeout)?;
        net::connect(&channel.0, address)?;
        // Not rustix's `socket_peercred`, which cannot represent the process ID 0 of another PID namespace.
        let user = getsockopt(&channel.0, PeerCredentials)?.uid();
        match user == 0 || user == rustix::process::geteuid().as_raw() {
            true => Ok(channel),
            false => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        set_socket_timeout(&self.0, Timeout::Recv, Some(timeout))?;
        Ok(set_socket_timeout(&self.0, Timeout::Send, Some(timeout))?)
    }
}
