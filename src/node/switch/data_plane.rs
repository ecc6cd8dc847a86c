//! Reconciles the kernel's devices, tc filters, FDB entries and routes with a configuration.
//!
//! **Invariant**: [`DataPlane::apply`] is level-triggered. After an error it starts over with a new device.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;

use rustix::io::Errno;

use crate::destinations::destinations;
use crate::encrypted::Tun;
use crate::netlink::link::{self, Veth};
use crate::netlink::tc::{Filters, Senders};
use crate::netlink::{Socket, fdb, neighbour, route};
use crate::routes::{Interface, routes};
use crate::rules::Mac;
use crate::services::Services;
use crate::{Configuration, Device, Problem, Subnet, rules};

/// The name of the VXLAN or TUN device, in the container.
pub(crate) const DEVICE: &str = "overlay0";
/// The name of the device that discards the packets of hosts that are not peers.
const SINK: &str = "discard0";

/// The kernel state that the switch manages.
#[derive(Debug)]
pub struct DataPlane {
    socket: Socket,
    tunnel: Option<Tunnel>,
    tun: Option<Tun>,
    services: Services,
    /// True once a TUN device could be created.
    pub(crate) has_tun: bool,
}

/// A VXLAN device and the state attached to it.
#[derive(Debug)]
struct Tunnel {
    veth: Veth,
    device: Device,
    /// The host's address that it sends from.
    source: Option<Ipv4Addr>,
    index: u32,
    from_veth: Filters,
    from_peers: Filters,
    senders: Senders,
    destinations: BTreeSet<(Mac, Ipv4Addr)>,
    routes: BTreeMap<Subnet, Interface>,
    /// The peer switches that have a static neighbour entry.
    switches: BTreeSet<Ipv4Addr>,
}

/// A failure to configure the data plane.
#[derive(Debug)]
pub struct ApplyError {
    /// The machine-readable cause.
    pub problem: Problem,
    /// The human-readable description.
    pub message: String,
}

impl DataPlane {
    /// Opens the netlink socket.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            socket: Socket::open()?,
            tunnel: None,
            tun: None,
            services: Services::default(),
            has_tun: false,
        })
    }

    /// Reconciles the kernel's state with the configuration.
    pub fn apply(&mut self, configuration: &Configuration) -> Result<(), ApplyError> {
        let applied = self.try_apply(configuration);
        self.has_tun = self.has_tun || self.tun.is_some() || crate::encrypted::has_tun();
        applied.map_err(|error| {
            self.remove();
            match configuration.encryption {
                Some(_) => encrypted_error(&error),
                None => classify(&error, &configuration.device),
            }
        })
    }

    /// Sets up the virtual IPs of services. The rest of the network works even if this fails.
    pub fn apply_services(
        &mut self,
        configuration: &Configuration,
        silent: &[Subnet],
    ) -> Result<(), ApplyError> {
        let devices = match (&self.tunnel, &self.tun) {
            (Some(tunnel), _) => [tunnel.veth.index, tunnel.index],
            (None, Some(tun)) => tun.devices(),
            (None, None) => return Ok(()),
        };
        let socket = &mut self.socket;
        let applied = self
            .services
            .configure(socket, devices, configuration, silent);
        applied.map_err(|error| ApplyError {
            problem: Problem::Other,
            message: format!("cannot set up the virtual IPs of services: {error}"),
        })
    }

    /// Connects an encrypted network to the node's tunnel. This enables IP forwarding, so the services come first.
    pub fn connect(&mut self, has_peers: bool) -> Result<(), ApplyError> {
        let Some(tun) = &mut self.tun else {
            return Ok(());
        };
        tun.connect(&mut self.socket, has_peers)
            .map_err(|error| encrypted_error(&error))
    }

    /// Returns the connection to the node's tunnel. Call [`Self::connect`] when it is readable.
    #[must_use]
    pub fn attachment(&self) -> Option<BorrowedFd<'_>> {
        self.tun.as_ref()?.attachment()
    }

    /// Removes the device. The kernel would only do so some time after the container exits, and the VNI stays in use
    /// until then.
    pub fn remove(&mut self) {
        self.tunnel = None;
        self.tun = None;
        // Best effort.
        drop(link::remove(&mut self.socket, DEVICE));
        drop(link::remove(&mut self.socket, SINK));
    }

    fn try_apply(&mut self, configuration: &Configuration) -> io::Result<()> {
        let socket = &mut self.socket;
        if let Some(encryption) = &configuration.encryption {
            self.tunnel = None;
            self.tun = Some(Tun::apply(
                self.tun.take(),
                socket,
                configuration,
                encryption.subnet,
            )?);
            return Ok(());
        }
        let own = configuration.block.switch();
        let veth = link::find_veth(socket, own)?;
        // A host with several addresses must send from the one that its peers accept.
        let source = match configuration.host {
            Some(host) if link::host_has(&veth, host)? => Some(host),
            _ => None,
        };
        let wanted = (veth, configuration.device, source);
        let current = self.tunnel.take();
        let mut tunnel = match current.filter(|it| (it.veth, it.device, it.source) == wanted) {
            Some(tunnel) => tunnel,
            None => Tunnel::new(socket, veth, configuration.device, source, own)?,
        };
        tunnel.configure(socket, configuration, own)?;
        self.tunnel = Some(tunnel);
        Ok(())
    }
}

impl Tunnel {
    fn new(
        socket: &mut Socket,
        veth: Veth,
        device: Device,
        source: Option<Ipv4Addr>,
        own: Ipv4Addr,
    ) -> io::Result<Self> {
        link::remove(socket, DEVICE)?;
        let mac = neighbour::mac_of(own);
        let index = link::create_vxlan(socket, DEVICE, &device, &veth, mac, source)?;
        let sink = link::create_sink(socket, SINK)?;
        let (from_peers, senders) = Filters::with_senders(socket, index, veth.index, sink)?;
        link::start(socket, DEVICE)?;
        Ok(Self {
            veth,
            device,
            source,
            index,
            from_veth: Filters::new(socket, veth.index, index)?,
            from_peers,
            senders,
            destinations: BTreeSet::new(),
            routes: BTreeMap::new(),
            switches: BTreeSet::new(),
        })
    }

    fn configure(
        &mut self,
        socket: &mut Socket,
        configuration: &Configuration,
        own: Ipv4Addr,
    ) -> io::Result<()> {
        // Install the filters before adding the peers whose frames they may have to drop.
        let from_peers = rules::from_peers(configuration, neighbour::mac_of(own));
        self.from_peers.replace(socket, from_peers)?;
        let from_veth = rules::from_veth(configuration, self.veth.mac);
        self.from_veth.replace(socket, from_veth)?;
        self.senders
            .replace(socket, rules::senders(configuration))?;
        let destinations = destinations(configuration);
        for (mac, host) in self.destinations.difference(&destinations) {
            fdb::remove(socket, self.index, *mac, *host)?;
        }
        for (mac, host) in destinations.difference(&self.destinations) {
            fdb::add(socket, self.index, *mac, *host)?;
        }
        let peers = &configuration.peers;
        let switches: BTreeSet<_> = peers.iter().map(|peer| peer.block.switch()).collect();
        for removed in self.switches.difference(&switches) {
            neighbour::remove(socket, *removed, self.index)?;
        }
        let routes = routes(configuration);
        replace_routes(
            socket,
            &self.routes,
            &routes,
            [self.veth.index, self.index],
            own,
        )?;
        for new in switches.difference(&self.switches) {
            neighbour::add(socket, *new, self.index)?;
        }
        self.destinations = destinations;
        self.routes = routes;
        self.switches = switches;
        Ok(())
    }
}

/// Replaces the routes through the veth and the device to the other nodes.
pub(crate) fn replace_routes(
    socket: &mut Socket,
    current: &BTreeMap<Subnet, Interface>,
    routes: &BTreeMap<Subnet, Interface>,
    [veth, device]: [u32; 2],
    own: Ipv4Addr,
) -> io::Result<()> {
    let ifindex = |interface: &Interface| match interface {
        Interface::Veth => veth,
        Interface::Vxlan => device,
    };
    for (block, interface) in current {
        if routes.get(block) != Some(interface) {
            route::remove(socket, *block, ifindex(interface))?;
        }
    }
    for (block, interface) in routes {
        if current.get(block) != Some(interface) {
            route::add(socket, *block, ifindex(interface), own)?;
        }
    }
    Ok(())
}

fn encrypted_error(error: &io::Error) -> ApplyError {
    ApplyError {
        problem: Problem::Other,
        message: format!("cannot connect the encrypted network: {error}"),
    }
}

fn classify(error: &io::Error, device: &Device) -> ApplyError {
    let Device { vni, port, .. } = device;
    let (problem, message) = match Errno::from_io_error(error) {
        Some(Errno::EXIST) => (
            Problem::VniInUse(*vni),
            format!("VXLAN ID {vni} is already in use on this host"),
        ),
        Some(Errno::ADDRINUSE) => (
            Problem::Other,
            format!("UDP port {port} is already in use on this host"),
        ),
        Some(Errno::PERM) => (
            Problem::HostNamespaceDenied,
            "the engine denies containers access to the host's network (user namespaces)"
                .to_owned(),
        ),
        _ => (
            Problem::Other,
            format!("cannot configure the network: {error}"),
        ),
    };
    ApplyError { problem, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_errors_are_classified() {
        let check = |errno: Errno, expected| {
            let device = Device {
                vni: 99,
                port: 4793,
                mtu: 1450,
            };
            assert_eq!(
                classify(&errno.into(), &device).problem,
                expected,
                "{errno}"
            );
        };
        check(Errno::EXIST, Problem::VniInUse(99));
        check(Errno::ADDRINUSE, Problem::Other);
        check(Errno::PERM, Problem::HostNamespaceDenied);
        check(Errno::NODEV, Problem::Other);
    }
}
