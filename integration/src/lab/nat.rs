//! A masquerading router between a host and the lab's switch.

use std::process::Command;

use anyhow::Result;

use super::claim::COMMAND_TIMEOUT;
use super::{BRIDGE, Host, Lab, Machine, ip_at};
use crate::process;

const ROUTER: &str = "192.168.77.1";
const PRIVATE: &str = "192.168.77.2";

/// A host behind NAT. Dropping this connects it to the switch again; until then it cannot be cut or powered off.
#[derive(Debug)]
#[must_use = "the NAT ends when this is dropped"]
pub struct Nat<'lab> {
    lab: &'lab Lab,
    host: &'lab Host,
    router: Machine,
}

impl Lab {
    /// Moves a host to a private address. A router takes its old address, forwards only the engine's port, and gives
    /// each outgoing flow a random source port.
    pub fn behind_nat<'lab>(&'lab self, host: &'lab Host) -> Result<Nat<'lab>> {
        let router = self.add_machine()?;
        let port = host.port();
        let public = host.address();
        // The router takes the MAC address too, so that the neighbours' ARP caches stay valid.
        let hardware = host.shell("cat /sys/class/net/eth0/address")?;
        let hardware = hardware.trim();
        let engine = host.engine_port();
        ip_at(
            self.switch_process,
            &["link", "set", &port, "netns", &router.pid().to_string()],
        )?;
        let nat = Nat {
            lab: self,
            host,
            router,
        };
        nat.on_router(&format!(
            "ip address flush dev eth0
             ip link set eth0 address {hardware}
             ip address add {public}/24 dev eth0
             ip address add {ROUTER}/24 dev {port}
             ip link set {port} up
             echo 1 >/proc/sys/net/ipv4/ip_forward
             iptables -w -A INPUT -i eth0 -j DROP
             iptables -w -t nat -A POSTROUTING -o eth0 -j MASQUERADE --random
             iptables -w -t nat -A PREROUTING -i eth0 -p tcp --dport {engine} -j DNAT --to {PRIVATE}"
        ))?;
        nat.readdress(PRIVATE)?;
        host.shell(&format!(
            "ip route add 10.{}.0.0/24 via {ROUTER}",
            self.claim.number
        ))?;
        host.wait_until_responsive()?;
        Ok(nat)
    }
}

impl Nat<'_> {
    /// Returns the host's private address, which other hosts cannot reach.
    #[must_use]
    pub fn private_address(&self) -> &'static str {
        PRIVATE
    }

    fn on_router(&self, script: &str) -> Result<()> {
        let mut shell = Command::new("nsenter");
        shell.arg(format!("--net=/proc/{}/ns/net", self.router.pid()));
        process::succeed(shell.args(["sh", "-ec", script]), COMMAND_TIMEOUT).map(drop)
    }

    fn readdress(&self, address: &str) -> Result<()> {
        let script = format!("ip -4 address flush dev eth0; ip address add {address}/24 dev eth0");
        self.host.shell(&script).map(drop)
    }

    fn remove(&self) -> Result<()> {
        let port = self.host.port();
        let switch = self.lab.switch_process;
        self.on_router(&format!(
            "ip link delete eth0; ip link set {port} netns {}",
            switch.pid
        ))?;
        ip_at(switch, &["link", "set", &port, "master", BRIDGE, "up"])?;
        self.readdress(self.host.address())
    }
}

impl Drop for Nat<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("lab: {error:#}");
        }
    }
}
