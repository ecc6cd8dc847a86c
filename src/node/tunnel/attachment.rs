//! How a switch hands its TUN device to the tunnel, over a unix socket in their shared directory.
//!
//! The switch sends an [`Offer`] with the device, which the tunnel uses until the connection ends. The tunnel responds
//! with its UDP socket, whose buffers the switch enlarges. That takes `NET_ADMIN`, which a process that is exposed on
//! the host's network should not have.
//!
//! **Invariant**: neither side ever blocks on the other.

use std::fs::{self, Permissions};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use flotilla_protocol::Subnet;
use flotilla_protocol::tunnel::DIRECTORY;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{RcvBufForce, SndBufForce};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::udp::BUFFER_BYTES;

const FLAGS: SocketFlags = SocketFlags::NONBLOCK.union(SocketFlags::CLOEXEC);
const BACKLOG: i32 = 1024;
const MAX_MESSAGE_BYTES: usize = 1024;

/// Describes a TUN device with virtio headers. Different versions exchange this, so new fields need a default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The network's subnet.
    pub subnet: Subnet,
    /// The network's MTU.
    pub mtu: u16,
}

/// A connection between a switch and the tunnel.
#[derive(Debug)]
pub struct Attachment(OwnedFd);

impl Attachment {
    /// Hands a device to the tunnel.
    pub fn open(offer: Offer, device: BorrowedFd<'_>) -> io::Result<Self> {
        let attachment = Self(socket()?);
        net::connect(&attachment.0, &SocketAddrUnix::new(path())?)?;
        attachment.send(&offer, device)?;
        Ok(attachment)
    }

    /// Handles the tunnel's response. Fails if the tunnel has ended the connection.
    pub fn serve(&self) -> io::Result<()> {
        if let Some((IgnoredAny, socket)) = self.receive()? {
            // Small buffers only cost throughput.
            let _ = setsockopt(&socket, RcvBufForce, &BUFFER_BYTES);
            let _ = setsockopt(&socket, SndBufForce, &BUFFER_BYTES);
        }
        Ok(())
    }

    pub(crate) fn accept(listener: &OwnedFd) -> io::Result<Self> {
        Ok(Self(net::accept_with(listener, FLAGS)?))
    }

    pub(crate) fn send(&self, message: &impl Serialize, file: BorrowedFd<'_>) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let files = [file];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        net::sendmsg(
            &self.0,
            &[IoSlice::new(&text)],
            &mut control,
            SendFlags::NOSIGNAL,
        )?;
        Ok(())
    }

    /// Returns the next message, or `None` if none is waiting.
    pub(crate) fn receive<T: DeserializeOwned>(&self) -> io::Result<Option<(T, OwnedFd)>> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut text = [0; MAX_MESSAGE_BYTES];
        let mut data = [IoSliceMut::new(&mut text)];
        let length = match net::recvmsg(&self.0, &mut data, &mut control, RecvFlags::CMSG_CLOEXEC) {
            Err(rustix::io::Errno::AGAIN) => return Ok(None),
            received => received?.bytes,
        };
        let file = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        let file = file.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(Some((serde_json::from_slice(&text[..length])?, file)))
    }
}

impl AsFd for Attachment {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

pub(crate) fn path() -> PathBuf {
    Path::new(DIRECTORY).join("tunnel.sock")
}

/// Creates the tunnel's listener, which only root can reach.
pub(crate) fn listen() -> io::Result<OwnedFd> {
    let listener = socket()?;
    // A previous run leaves its socket behind.
    let _ = fs::remove_file(path());
    net::bind(&listener, &SocketAddrUnix::new(path())?)?;
    fs::set_permissions(path(), Permissions::from_mode(0o600))?;
    net::listen(&listener, BACKLOG)?;
    Ok(listener)
}

fn socket() -> io::Result<OwnedFd> {
    Ok(net::socket_with(
        AddressFamily::UNIX,
        SocketType::SEQPACKET,
        FLAGS,
        None,
    )?)
}
