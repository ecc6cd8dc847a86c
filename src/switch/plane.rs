//! Makes devices, rules, peers and routes what a configuration says. The kernel does the rest.
//!
//! **Invariant**: [`Plane::apply`] depends on what is there and not on how it came about. After an error it begins anew, with a
//! new device.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use rustix::io::Errno;

use crate::netlink::link::{self, Leg};
use crate::netlink::traffic::Table;
use crate::netlink::{Socket, forwarding, neighbour, route};
use crate::services::Services;
use crate::sides::{Side, sides};
use crate::{Configuration, Device, Subnet, Trouble, rules};

/// The name of the VXLAN device, in the container.
const DEVICE: &str = "overlay0";

/// What the kernel has of ours.
#[derive(Debug)]
pub struct Plane {
    socket: Socket,
    made: Option<Made>,
    services: Services,
}

/// A device with all that belongs to it.
#[derive(Debug)]
struct Made {
    leg: Leg,
    device: Device,
    index: u32,
    from_leg: Table,
    from_peers: Table,
    hosts: BTreeSet<Ipv4Addr>,
    sides: BTreeMap<Subnet, Side>,
    /// The other switches whose hardware addresses are known.
    switches: BTreeSet<Ipv4Addr>,
    /// Where containers may be. When this changes, hardware addresses may be elsewhere too.
    places: BTreeSet<Ipv4Addr>,
}

/// Why the network is not connected.
#[derive(Debug)]
pub struct Problem {
    /// What a manager can act on.
    pub trouble: Trouble,
    /// The same for people.
    pub message: String,
}

impl Plane {
    /// Opens the way to the kernel.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            socket: Socket::open()?,
            made: None,
            services: Services::default(),
        })
    }

    /// Makes the kernel's state what the configuration says.
    pub fn apply(&mut self, configuration: &Configuration) -> Result<(), Problem> {
        let applied = self.try_apply(configuration);
        applied.map_err(|error| {
            self.remove();
            problem(&error, &configuration.device)
        })
    }

    /// Has the kernel answer for the addresses of services. The network works without that.
    pub fn serve(&mut self, configuration: &Configuration) -> Result<(), Problem> {
        let Some(made) = &self.made else {
            return Ok(());
        };
        let devices = [made.leg.index, made.index];
        let socket = &mut self.socket;
        let served = self.services.follow(socket, devices, configuration);
        served.map_err(|error| Problem {
            trouble: Trouble::Other,
            message: format!(
                "services do not answer at their own addresses: the kernel refuses: {error}"
            ),
        })
    }

    /// Removes the device. The kernel would do it too, but some time after the end of the container, and the network's number
    /// is taken until then.
    pub fn remove(&mut self) {
        self.made = None;
        // Nothing else can be done about it.
        drop(link::remove(&mut self.socket, DEVICE));
    }

    fn try_apply(&mut self, configuration: &Configuration) -> io::Result<()> {
        let socket = &mut self.socket;
        let own = configuration.block.switch();
        let leg = link::leg(socket, own)?;
        let current = self.made.take();
        let current = current.filter(|made| made.leg == leg && made.device == configuration.device);
        let mut made = match current {
            Some(made) => made,
            None => Made::new(socket, leg, configuration.device, own)?,
        };
        made.follow(socket, configuration, own)?;
        self.made = Some(made);
        Ok(())
    }
}

impl Made {
    fn new(socket: &mut Socket, leg: Leg, device: Device, own: Ipv4Addr) -> io::Result<Self> {
        link::remove(socket, DEVICE)?;
        let mac = neighbour::mac_of(own);
        let index = link::make_vxlan(socket, DEVICE, &device, &leg, mac)?;
        Ok(Self {
            leg,
            device,
            index,
            from_leg: Table::new(socket, leg.index, index)?,
            from_peers: Table::new(socket, index, leg.index)?,
            hosts: BTreeSet::new(),
            sides: BTreeMap::new(),
            switches: BTreeSet::new(),
            places: BTreeSet::new(),
        })
    }

    fn follow(
        &mut self,
        socket: &mut Socket,
        configuration: &Configuration,
        own: Ipv4Addr,
    ) -> io::Result<()> {
        // First the rules that keep frames back, then the peers that they are about.
        let from_peers = rules::from_peers(configuration, neighbour::mac_of(own));
        self.from_peers.replace(socket, from_peers)?;
        let from_leg = rules::from_leg(configuration, self.leg.mac);
        self.from_leg.replace(socket, from_leg)?;
        let peers = &configuration.peers;
        let up = peers.iter().filter(|peer| !peer.down);
        let hosts: BTreeSet<_> = up.map(|peer| peer.address).collect();
        for gone in self.hosts.difference(&hosts) {
            forwarding::remove_peer(socket, self.index, *gone)?;
        }
        for new in hosts.difference(&self.hosts) {
            forwarding::add_peer(socket, self.index, *new)?;
        }
        let switches: BTreeSet<_> = peers.iter().map(|peer| peer.block.switch()).collect();
        for gone in self.switches.difference(&switches) {
            neighbour::remove(socket, *gone, self.index)?;
        }
        let sides = sides(configuration);
        let behind = |side: &Side| match side {
            Side::Leg => self.leg.index,
            Side::Peers => self.index,
        };
        for (block, side) in &self.sides {
            if sides.get(block) != Some(side) {
                route::remove(socket, *block, behind(side))?;
            }
        }
        for (block, side) in &sides {
            if self.sides.get(block) != Some(side) {
                route::add(socket, *block, behind(side), own)?;
            }
        }
        for new in switches.difference(&self.switches) {
            neighbour::add(socket, *new, self.index)?;
        }
        let members = configuration.members.iter().map(|member| member.address);
        let places: BTreeSet<_> = members.chain(hosts.iter().copied()).collect();
        // The kernel also notes who sends from a host that is down, although its frames go no further.
        let down = peers.iter().filter(|peer| peer.down);
        let down: BTreeSet<_> = down.map(|peer| peer.address).collect();
        let has_moved = self.places != places;
        if has_moved || !down.is_empty() {
            forwarding::forget_learnt(socket, self.index, |host| {
                has_moved || down.contains(&host)
            })?;
        }
        (self.hosts, self.sides) = (hosts, sides);
        (self.switches, self.places) = (switches, places);
        Ok(())
    }
}

fn problem(error: &io::Error, device: &Device) -> Problem {
    let Device { vni, port, .. } = device;
    let (trouble, message) = match Errno::from_io_error(error) {
        Some(Errno::EXIST) => (
            Trouble::VniInUse(*vni),
            format!("something else on this host uses VXLAN number {vni}"),
        ),
        Some(Errno::ADDRINUSE) => (
            Trouble::Other,
            format!("something else on this host uses UDP port {port}"),
        ),
        Some(Errno::PERM) => (
            Trouble::HostIsClosed,
            "the engine keeps containers out of its host's network (user namespaces)".to_owned(),
        ),
        _ => (Trouble::Other, format!("the kernel refuses: {error}")),
    };
    Problem { trouble, message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mode;

    #[test]
    fn errors_say_what_can_be_done() {
        let check = |errno: Errno, expected| {
            let device = Device {
                vni: 99,
                port: 4793,
                mtu: 1450,
                mode: Mode::Host,
            };
            assert_eq!(problem(&errno.into(), &device).trouble, expected, "{errno}");
        };
        check(Errno::EXIST, Trouble::VniInUse(99));
        check(Errno::ADDRINUSE, Trouble::Other);
        check(Errno::PERM, Trouble::HostIsClosed);
        check(Errno::NODEV, Trouble::Other);
    }
}
