//! The data plane of an encrypted network. The switch answers ARP for remote addresses, and routes their packets into a
//! TUN device that the node's tunnel reads. Without a tunnel, they go nowhere.
//!
//! **Invariant**: IP forwarding is on only while [`rules::encrypted`] confines it to the network's subnet.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use flotilla_protocol::tunnel::WITHOUT_ENCRYPTION;
use flotilla_tunnel::attachment::{Attachment, Offer};

use crate::data_plane::{DEVICE, replace_routes};
use crate::netlink::link::{self, Veth};
use crate::netlink::tc::Filters;
use crate::netlink::{Socket, neighbour};
use crate::routes::{Interface, encrypted_routes};
use crate::{Configuration, Subnet, rules};

/// A TUN device and the state attached to it.
#[derive(Debug)]
pub struct Tun {
    veth: Veth,
    offer: Offer,
    file: OwnedFd,
    index: u32,
    routes: BTreeMap<Subnet, Interface>,
    is_routing: bool,
    attachment: Option<Attachment>,
}

impl Tun {
    /// Reconciles the device and its routes with the configuration. Reuses `current` if it still fits.
    pub fn apply(
        current: Option<Self>,
        socket: &mut Socket,
        configuration: &Configuration,
        subnet: Subnet,
    ) -> io::Result<Self> {
        let own = configuration.block.switch();
        let veth = link::find_veth(socket, own)?;
        let mtu = u16::try_from(configuration.device.mtu).unwrap_or(u16::MAX);
        let offer = Offer { subnet, mtu };
        let is_usable = |tun: &Self| {
            (tun.veth, tun.offer) == (veth, offer)
                && link::index_of(socket, DEVICE).ok() == Some(tun.index)
        };
        let mut tun = match current.filter(is_usable) {
            Some(tun) => tun,
            None => Self::new(socket, veth, offer)?,
        };
        let routes = encrypted_routes(configuration);
        replace_routes(socket, &tun.routes, &routes, tun.devices(), own)?;
        tun.routes = routes;
        Ok(tun)
    }

    /// Returns the interface indices of the veth and the TUN device.
    #[must_use]
    pub const fn devices(&self) -> [u32; 2] {
        [self.veth.index, self.index]
    }

    /// Starts routing, and keeps the device attached to the tunnel. A switch without peers needs no tunnel.
    pub fn connect(&mut self, socket: &mut Socket, has_peers: bool) -> io::Result<()> {
        if !self.is_routing {
            neighbour::disable_proxy_delay(self.veth.index)?;
            for device in self.devices() {
                link::set_routing(socket, device, true)?;
            }
            self.is_routing = true;
        }
        self.attachment
            .take_if(|attachment| attachment.serve().is_err());
        if self.attachment.is_none() {
            let attachment = Attachment::open(self.offer, self.file.as_fd()).map_err(|error| {
                let message = format!(
                    "the node's tunnel is not available ({}): check that its container runs and that its UDP port is free",
                    error.kind()
                );
                io::Error::new(io::ErrorKind::NotConnected, message)
            });
            self.attachment = match has_peers {
                true => Some(attachment?),
                false => attachment.ok(),
            };
        }
        Ok(())
    }

    /// Returns the connection to the tunnel. Call [`Self::connect`] when it is readable.
    #[must_use]
    pub fn attachment(&self) -> Option<BorrowedFd<'_>> {
        self.attachment.as_ref().map(Attachment::as_fd)
    }

    fn new(socket: &mut Socket, veth: Veth, offer: Offer) -> io::Result<Self> {
        link::set_routing(socket, veth.index, false)?;
        link::remove(socket, DEVICE)?;
        // This also creates the device node.
        let builder = tun_rs::DeviceBuilder::new().name(DEVICE).mtu(offer.mtu);
        let device = builder.offload(true).enable(true).build_sync().map_err(|error| {
            io::Error::other(format!(
                "cannot create a TUN device: {error}; run `modprobe tun` on the host, and allow containers to use /dev/net/tun; {WITHOUT_ENCRYPTION}"
            ))
        })?;
        let index = link::index_of(socket, DEVICE)?;
        Filters::new(socket, veth.index, index)?
            .replace(socket, rules::encrypted(offer.subnet, veth.mac))?;
        Ok(Self {
            veth,
            offer,
            file: device.as_fd().try_clone_to_owned()?,
            index,
            routes: BTreeMap::new(),
            is_routing: false,
            attachment: None,
        })
    }
}

/// Returns true if a TUN device can be created. It disappears again with its file.
pub(crate) fn has_tun() -> bool {
    tun_rs::DeviceBuilder::new()
        .name("probe0")
        .enable(false)
        .build_sync()
        .is_ok()
}
