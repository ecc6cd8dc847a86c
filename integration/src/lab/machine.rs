//! A machine without an engine: only a network namespace on the lab's switch. A manager that runs there can be cut off while
//! all hosts, and the test, still reach each other.
//!
//! **Invariant**: a machine and its link end with the last process in it.

use std::net::Ipv4Addr;
use std::process::Child;
use std::sync::atomic::Ordering;

use anyhow::Result;

use super::{BRIDGE, Lab, ip_at, network};
use crate::process::Process;

/// The last bytes of the machines' addresses. They are used in rotation.
const ADDRESSES: std::ops::Range<u8> = 200..250;

/// A machine for a manager.
#[derive(Debug)]
pub struct Machine {
    child: Child,
    process: Process,
    ip: Ipv4Addr,
}

impl Lab {
    /// Connects a new machine to the switch.
    pub fn add_machine(&self) -> Result<Machine> {
        let serial = self.machines.fetch_add(1, Ordering::Relaxed);
        let last = ADDRESSES.start + serial % (ADDRESSES.end - ADDRESSES.start);
        let (child, process) = network::start()?;
        let machine = Machine {
            child,
            process,
            ip: Ipv4Addr::new(10, self.claim.number, 0, last),
        };
        let port = format!("machine{serial}");
        let pid = process.pid;
        let hardware = format!("02:f1:07:{:02x}:00:{last:02x}", self.claim.number);
        let ip = |at, line: &str| ip_at(at, &line.split(' ').collect::<Vec<_>>());
        let switch = self.switch_process;
        let link = format!("link add {port} type veth peer name eth0 address {hardware}");
        ip(switch, &format!("{link} netns {pid}"))?;
        ip(switch, &format!("link set {port} master {BRIDGE} up"))?;
        ip(process, "link set lo up")?;
        ip(process, &format!("address add {}/24 dev eth0", machine.ip))?;
        ip(process, "link set eth0 up")?;
        Ok(machine)
    }
}

impl Machine {
    /// Returns its address in the lab's network.
    #[must_use]
    pub fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// Returns a process in its network namespace.
    pub(crate) fn pid(&self) -> i32 {
        self.process.pid
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
