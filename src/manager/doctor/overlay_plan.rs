//! The configuration of a trial overlay network, and the verdict on it. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use flotilla_protocol::agent::Keys;
use flotilla_protocol::configuration::{ENCRYPTED_FORMAT, FORMAT};
use flotilla_protocol::port_check::{Request, Setup};
use flotilla_protocol::{Configuration, Device, Subnet, tunnel};

use crate::paths::Peer;
use crate::ports::{self, Port};
use crate::report::Finding;

/// The start of 198.18.0.0/15, which is reserved for tests of networks.
const POOL: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
const SUBNET_BITS: u8 = 20;
const BLOCK_BITS: u8 = 28;
/// Hosts further apart in the list share a block. They are not neighbours.
const BLOCKS: usize = 1 << (BLOCK_BITS - SUBNET_BITS);
/// The TCP and UDP port of the containers.
const PORT: u16 = 7;
/// The name of the network, of its container and of its check.
pub(crate) const NAME: &str = "overlay";

/// The trial network.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TrialNetwork {
    run: u32,
    pub(crate) is_encrypted: bool,
    pub(crate) mtu: u16,
}

impl TrialNetwork {
    /// `mtu` is that of a plain network.
    pub(crate) const fn new(run: u32, is_encrypted: bool, mtu: u16) -> Self {
        Self {
            run,
            is_encrypted,
            mtu: if is_encrypted {
                tunnel::DEFAULT_MTU as u16
            } else {
                mtu
            },
        }
    }

    /// Returns true if these hosts need tunnels. A single host needs none.
    pub(crate) const fn has_tunnels(&self, hosts: &[Peer]) -> bool {
        self.is_encrypted && hosts.len() > 1
    }

    /// Returns its port between the hosts.
    pub(crate) const fn port(&self) -> Port {
        if self.is_encrypted {
            ports::TUNNEL
        } else {
            ports::OVERLAY
        }
    }

    /// Returns one of 32 subnets, so that two runs rarely collide.
    pub(crate) fn subnet(&self) -> Subnet {
        part(POOL, self.run % 32, SUBNET_BITS)
    }

    pub(crate) fn block(&self, host: usize) -> Subnet {
        part(self.subnet().first(), (host % BLOCKS) as u32, BLOCK_BITS)
    }

    /// Returns the address of a host's container.
    pub(crate) fn container(&self, host: usize) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.block(host).gateway()) + 1)
    }

    pub(crate) fn setup(&self, host: usize) -> Setup {
        Setup {
            run: self.run,
            host,
            udp_ports: vec![PORT],
            tcp_ports: vec![PORT],
        }
    }

    /// Returns the configuration of a host's switch.
    pub(crate) fn switch(&self, own: &Peer, all: &[Peer]) -> Configuration {
        let peers = own.neighbours(all).map(|it| flotilla_protocol::Peer {
            name: it.number.to_string(),
            address: it.address,
            block: self.block(it.number),
            down: false,
        });
        Configuration {
            format: if self.is_encrypted {
                ENCRYPTED_FORMAT
            } else {
                FORMAT
            },
            revision: 1,
            network: NAME.to_owned(),
            block: self.block(own.number),
            device: Device {
                vni: self.run >> 8,
                port: self.port().number,
                mtu: self.mtu.into(),
            },
            host: Some(own.address),
            peers: peers.collect(),
            former: Vec::new(),
            guests: Vec::new(),
            departed: Vec::new(),
            members: Vec::new(),
            own_servers: Vec::new(),
            with_egress: None,
            service_block: None,
            virtual_addresses: Vec::new(),
            resolution: None,
            encryption: self.is_encrypted.then(|| tunnel::Encryption {
                subnet: self.subnet(),
            }),
        }
    }

    /// Returns the configuration of a host's tunnel. `keys` has those that the tunnels have reported, by host.
    pub(crate) fn tunnel(
        &self,
        own: &Peer,
        all: &[Peer],
        keys: &BTreeMap<usize, Keys>,
    ) -> tunnel::Configuration {
        let peers = own.neighbours(all).filter_map(|it| {
            let address = it.address;
            let keys = *keys.get(&it.number)?;
            Some((it.number.to_string(), tunnel::Peer { address, keys }))
        });
        let owners = own.neighbours(all).chain([own]);
        let owners = owners.map(|it| (self.block(it.number), it.number.to_string()));
        tunnel::Configuration {
            node: own.number.to_string(),
            port: tunnel::PORT,
            peers: peers.collect(),
            networks: vec![tunnel::Network {
                subnet: self.subnet(),
                owners: owners.collect(),
                unobserved: BTreeSet::new(),
            }],
            ..tunnel::Configuration::default()
        }
    }

    /// Returns one round of probes for a host's container.
    pub(crate) fn request(&self, own: &Peer, all: &[Peer]) -> Request {
        let others: Vec<_> = own.neighbours(all).map(|it| self.listener(it)).collect();
        Request {
            send_to: others.clone(),
            sizes: vec![self.mtu],
            connect_to: others,
            releases_udp: false,
        }
    }

    /// Lists the hosts whose containers have not reached this host's with both a connection and a packet of full size.
    pub(crate) fn cut_off(&self, own: &Peer, all: &[Peer]) -> Option<String> {
        own.sources(all, |from| {
            !from.observed.connected.contains(&self.listener(own))
                || own.observed.largest(PORT, from.number).is_none()
        })
    }

    /// Evaluates the paths to a host's container.
    pub(crate) fn finding(&self, own: &Peer, all: &[Peer]) -> Finding {
        match self.cut_off(own, all) {
            Some(sources) => self.problem(
                format!("containers on {sources} do not reach those on this host"),
                &format!(
                    "let both hosts' firewalls pass UDP {}, and traffic within a Docker bridge: see `iptables -vS FORWARD; iptables -vS DOCKER-USER`",
                    self.port().number
                ),
            ),
            None if own.neighbours(all).next().is_some() => {
                Finding::new(NAME, "containers on the other hosts reach this one's")
            }
            None => Finding::new(NAME, "the network starts; no other host has taken part"),
        }
    }

    /// Returns the verdict that the network does not work on a host.
    pub(crate) fn problem(&self, text: String, fix: &str) -> Finding {
        self.port().problem(Finding::new(NAME, text), fix)
    }

    fn listener(&self, host: &Peer) -> SocketAddrV4 {
        SocketAddrV4::new(self.container(host.number), PORT)
    }
}

/// Returns the subnet with this index among those of one size that follow `start`.
fn part(start: Ipv4Addr, index: u32, bits: u8) -> Subnet {
    let first = u32::from(start) + (index << (32 - bits));
    Subnet::around(first.into(), bits).expect("the prefix lengths are constants")
}

#[cfg(test)]
mod tests {
    use flotilla_protocol::port_check::Response;

    use super::*;
    use crate::paths::tests::{healthy, problems};

    #[test]
    fn every_network_and_block_lies_within_the_pool() {
        let last = TrialNetwork::new(u32::MAX, true, 1450);
        assert_eq!(last.subnet().to_string(), "198.19.240.0/20");
        assert_eq!(last.block(255).to_string(), "198.19.255.240/28");
        assert_eq!(last.container(257).to_string(), "198.19.240.18");
    }

    #[test]
    fn a_path_needs_a_connection_and_a_full_packet() {
        type Fault = fn(&mut Response);
        let cases: [(Fault, bool, &str); 4] = [
            (|_| {}, false, ""),
            (
                |it| it.received.clear(),
                false,
                "FAIL overlay: containers on 192.0.2.1 do not reach those on this host",
            ),
            (
                |it| it.connected.clear(),
                false,
                "FAIL overlay: containers on 192.0.2.0 do not reach those on this host",
            ),
            (
                |it| it.received.clear(),
                true,
                "FAIL overlay: containers on 192.0.2.1 do not reach those on this host",
            ),
        ];
        for (fault, is_encrypted, expected) in cases {
            let plan = TrialNetwork::new(0, is_encrypted, 1450);
            let mut all = healthy(2);
            let connected: BTreeSet<_> = all.iter().map(|it| plan.listener(it)).collect();
            for peer in &mut all {
                peer.observed.connected.clone_from(&connected);
                peer.observed.received = [(PORT, [(0, plan.mtu), (1, plan.mtu)].into())].into();
            }
            fault(&mut all[0].observed);
            let findings = all.iter().map(|it| plan.finding(it, &all));
            assert_eq!(problems(findings), expected);
        }
    }
}
