//! The TUN devices of the attached switches.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use flotilla_protocol::Subnet;
use rustix::io::{Errno, ioctl_fionbio, read, write};

use crate::attachment::{Attachment, Offer};
use crate::coalescing::Coalescer;
use crate::packet::Header;

/// The attached switches. Their indices are stable until [`Devices::remove_detached`].
#[derive(Default)]
pub(crate) struct Devices {
    switches: Vec<Switch>,
    coalescer: Coalescer,
    /// The network of the frame in the coalescer.
    pending: Option<Subnet>,
}

struct Switch {
    attachment: Attachment,
    device: Option<(Offer, OwnedFd)>,
    is_detached: bool,
}

impl Devices {
    pub(crate) fn accept(&mut self, listener: &OwnedFd) {
        if let Ok(attachment) = Attachment::accept(listener) {
            self.switches.push(Switch {
                attachment,
                device: None,
                is_detached: false,
            });
        }
    }

    /// Returns the connection and the device of each switch.
    pub(crate) fn files(&self) -> impl Iterator<Item = (BorrowedFd<'_>, Option<BorrowedFd<'_>>)> {
        self.switches.iter().map(|switch| {
            let device = switch.device.as_ref().map(|(_, device)| device.as_fd());
            (switch.attachment.as_fd(), device)
        })
    }

    pub(crate) fn largest_mtu(&self) -> Option<u16> {
        let devices = self
            .switches
            .iter()
            .filter_map(|switch| switch.device.as_ref());
        devices.map(|(offer, _)| offer.mtu).max()
    }

    /// Handles a switch's offer, or the end of its connection.
    pub(crate) fn serve(&mut self, index: usize, udp: BorrowedFd<'_>) {
        let switch = &mut self.switches[index];
        switch.is_detached |= switch.take_offer(udp).is_err();
    }

    /// Returns a device's network and next frame, or `None` if none is waiting.
    pub(crate) fn read<'a>(
        &mut self,
        index: usize,
        buffer: &'a mut [u8],
    ) -> Option<(Subnet, &'a [u8])> {
        let switch = &mut self.switches[index];
        let (offer, device) = switch.device.as_ref()?;
        let length = read(device, &mut *buffer);
        // `INVAL` concerns only one frame.
        switch.is_detached |= !matches!(
            length,
            Ok(1..) | Err(Errno::AGAIN | Errno::INTR | Errno::INVAL)
        );
        Some((offer.subnet, buffer.get(..length.ok()?)?))
    }

    pub(crate) fn deliver(&mut self, network: Subnet, header: Header, packet: &[u8]) {
        let previous = self.pending.replace(network);
        self.coalescer.push(header, packet, |frame| {
            write_frame(&self.switches, previous, frame)
        });
    }

    pub(crate) fn flush(&mut self) {
        self.coalescer
            .flush(|frame| write_frame(&self.switches, self.pending, frame));
    }

    pub(crate) fn remove_detached(&mut self) {
        let detached: Vec<_> = self.switches.extract_if(.., |it| it.is_detached).collect();
        if !detached.is_empty() {
            // The last close of a device waits for its removal, which would stall the other networks.
            let _ = std::thread::Builder::new().spawn(move || drop(detached));
        }
    }
}

impl Switch {
    fn take_offer(&mut self, udp: BorrowedFd<'_>) -> io::Result<()> {
        if let Some((offer, device)) = self.attachment.receive()? {
            ioctl_fionbio(&device, true)?;
            self.device = Some((offer, device));
            self.attachment.send(&(), udp)?;
        }
        Ok(())
    }
}

/// Writes to the network's newest device. A failure counts as packet loss.
fn write_frame(switches: &[Switch], network: Option<Subnet>, frame: &[u8]) {
    let mut devices = switches.iter().filter_map(|switch| switch.device.as_ref());
    if let Some((_, device)) = devices.rfind(|(offer, _)| Some(offer.subnet) == network) {
        let _ = write(device, frame);
    }
}
