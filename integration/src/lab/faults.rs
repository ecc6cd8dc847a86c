//! Network faults: the lab's switch drops or delays packets between addresses.
//!
//! The rules are in the switch's own firewall, so they outlast a reboot of a host, and neither end of a connection can see them.
//!
//! **Invariant**: a fault ends when its [`NetworkFault`] is dropped, and at the latest with the lab.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::claim::COMMAND_TIMEOUT;
use super::delay::DelayQueue;
use super::{Lab, network};
use crate::process::{self, Process};

/// The setting that passes bridged packets through the firewall.
const BRIDGE_FILTER: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
/// The chains that packets to other machines and to the name server pass.
const HOOKS: [&str; 2] = ["FORWARD", "INPUT"];

/// Packets in one direction. `None` matches every address.
#[derive(Debug, Clone, Copy)]
pub struct Traffic {
    from: Option<Ipv4Addr>,
    to: Option<Ipv4Addr>,
}

impl Traffic {
    /// Every packet in the lab.
    pub const ALL: Self = Self {
        from: None,
        to: None,
    };

    /// Returns the packets from each of `sources` to each of `destinations`.
    #[must_use]
    pub fn one_way(sources: &[Ipv4Addr], destinations: &[Ipv4Addr]) -> Vec<Self> {
        let from = |&source: &Ipv4Addr| {
            destinations.iter().map(move |&destination| Self {
                from: Some(source),
                to: Some(destination),
            })
        };
        sources.iter().flat_map(from).collect()
    }

    /// Returns the packets between two groups, in both directions.
    #[must_use]
    pub fn between(one: &[Ipv4Addr], other: &[Ipv4Addr]) -> Vec<Self> {
        [Self::one_way(one, other), Self::one_way(other, one)].concat()
    }

    /// Returns the packets that one machine sends or receives.
    #[must_use]
    pub fn of(address: Ipv4Addr) -> Vec<Self> {
        let ends = [(Some(address), None), (None, Some(address))];
        ends.map(|(from, to)| Self { from, to }).to_vec()
    }

    /// Returns the options of `iptables` that match these packets.
    fn options(self) -> String {
        let source = self.from.map(|address| format!("-s {address} "));
        let destination = self.to.map(|address| format!("-d {address} "));
        source.into_iter().chain(destination).collect()
    }
}

impl Lab {
    /// Drops all of this traffic.
    pub fn block(&self, traffic: &[Traffic]) -> Result<NetworkFault> {
        self.inject(self.next_fault(), traffic, "-j DROP", None)
    }

    /// Drops the datagrams of this traffic to one UDP port.
    pub fn block_udp(&self, traffic: &[Traffic], port: u16) -> Result<NetworkFault> {
        let action = format!("-p udp --dport {port} -j DROP");
        self.inject(self.next_fault(), traffic, &action, None)
    }

    /// Drops packets above `mtu` bytes without an ICMP error. Call [`Self::segment`] first, or a batch of small
    /// packets counts as one large packet.
    pub fn limit_mtu(&self, traffic: &[Traffic], mtu: u16) -> Result<NetworkFault> {
        let action = format!("-m length ! --length 0:{mtu} -j DROP");
        self.inject(self.next_fault(), traffic, &action, None)
    }

    /// Drops each packet of this traffic with a probability of `percent`.
    pub fn lose(&self, traffic: &[Traffic], percent: u8) -> Result<NetworkFault> {
        let probability = f64::from(percent) / 100.0;
        let action = format!("-m statistic --mode random --probability {probability} -j DROP");
        self.inject(self.next_fault(), traffic, &action, None)
    }

    /// Delays each packet of this traffic, including those of TCP handshakes. The order of packets is kept.
    pub fn delay(&self, traffic: &[Traffic], delay: Duration) -> Result<NetworkFault> {
        let number = self.next_fault();
        let queue = network::within(self.switch_process, || DelayQueue::start(number, delay))?;
        let action = format!("-j NFQUEUE --queue-num {number}");
        self.inject(number, traffic, &action, Some(queue))
    }

    fn next_fault(&self) -> u16 {
        self.faults.fetch_add(1, Ordering::Relaxed)
    }

    fn inject(
        &self,
        number: u16,
        traffic: &[Traffic],
        action: &str,
        queue: Option<DelayQueue>,
    ) -> Result<NetworkFault> {
        let switch = self.switch_process;
        network::within(switch, || Ok(fs::write(BRIDGE_FILTER, "1")?))
            .context("network faults need the kernel module br_netfilter")?;
        let chain = format!("fault{number}");
        let mut rules = vec![format!("-N {chain}")];
        let rule = |traffic: &Traffic| format!("-A {chain} {}{action}", traffic.options());
        rules.extend(traffic.iter().map(rule));
        // A delayed packet skips the remaining rules, so delays come last.
        let position = if queue.is_some() { "-A" } else { "-I" };
        rules.extend(HOOKS.map(|hook| format!("{position} {hook} -j {chain}")));
        apply(switch, &rules)?;
        Ok(NetworkFault {
            switch,
            chain,
            _queue: queue,
        })
    }
}

/// A fault of the lab's network. Dropping it ends the fault.
#[derive(Debug)]
#[must_use = "the fault ends when this is dropped"]
pub struct NetworkFault {
    switch: Process,
    chain: String,
    /// Dropped after the rules are removed, when it delivers the packets that it still holds.
    _queue: Option<DelayQueue>,
}

impl NetworkFault {
    /// Ends the fault. Fails if it has not affected any packet, because the test has then shown nothing.
    pub fn end(self) -> Result<()> {
        let mut list = firewall(self.switch, "iptables");
        let listed = process::succeed(list.args(["-nvx", "-L", &self.chain]), COMMAND_TIMEOUT)?;
        let packets = |rule: &str| rule.split_whitespace().next()?.parse::<u64>().ok();
        let affected: u64 = listed.lines().filter_map(packets).sum();
        ensure!(affected > 0, "the fault affected no packet:\n{listed}");
        Ok(())
    }
}

impl Drop for NetworkFault {
    fn drop(&mut self) {
        let chain = &self.chain;
        let mut rules = HOOKS.map(|hook| format!("-D {hook} -j {chain}")).to_vec();
        rules.extend([format!("-F {chain}"), format!("-X {chain}")]);
        if let Err(error) = apply(self.switch, &rules) {
            eprintln!("lab: {error:#}");
        }
    }
}

/// Changes the switch's firewall in one step.
fn apply(switch: Process, rules: &[String]) -> Result<()> {
    let script = format!("*filter\n{}\nCOMMIT\n", rules.join("\n"));
    let mut restore = firewall(switch, "iptables-restore");
    let finished = process::run(restore.arg("--noflush"), script.as_bytes(), COMMAND_TIMEOUT)?;
    ensure!(
        finished.status.success(),
        "cannot change the switch's firewall: {}\n{script}",
        process::text(&finished.stderr)
    );
    Ok(())
}

fn firewall(switch: Process, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/proc/{}/ns/net", switch.pid));
    command.args([program, "-w"]);
    command
}
