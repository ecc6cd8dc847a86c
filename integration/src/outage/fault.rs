//! Faults during which every container stays healthy.

use std::fmt;
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{Damage, Snapshot, Workload};
use crate::lab::{Host, NetworkFault, Traffic};

/// The time between the returns of two hosts. It is longer than a node needs to be declared down.
const RETURN_INTERVAL: Duration = Duration::from_secs(5);
/// How long a cluster that has recovered is watched for late damage.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(2);

/// A fault that must not restart any container.
#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// The managers reach each other, but no host and no name server. The hosts return together.
    Isolation,
    /// The same, but the hosts return one by one.
    IsolationWithStaggeredReturn,
    /// The leader reaches no other machine, not even the other managers.
    LeaderIsolation,
    /// Nothing that a manager sends reaches a host.
    CutToHosts,
    /// Nothing that a host sends reaches a manager.
    CutFromHosts,
    /// One engine is suspended while its containers run.
    HungEngine,
    /// This percentage of all packets is lost, in each direction.
    PacketLoss(u8),
    /// Every round trip takes this many milliseconds longer.
    Latency(u64),
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Isolation => write!(formatter, "managers isolated"),
            Self::IsolationWithStaggeredReturn => write!(formatter, "isolated, staggered return"),
            Self::LeaderIsolation => write!(formatter, "leader isolated"),
            Self::CutToHosts => write!(formatter, "one-way cut to the hosts"),
            Self::CutFromHosts => write!(formatter, "one-way cut from the hosts"),
            Self::HungEngine => write!(formatter, "engine hung"),
            Self::PacketLoss(percent) => write!(formatter, "{percent} % packet loss"),
            Self::Latency(millis) => write!(formatter, "{millis} ms of latency"),
        }
    }
}

impl Workload<'_> {
    /// Injects a fault for at least `seconds`, waits until the cluster has recovered, and returns the damage. Fails if the fault
    /// had no effect, or if managers that reach no host do not report that rescheduling is paused.
    pub fn run_fault(&self, fault: Fault, seconds: u64) -> Result<Damage> {
        let before = Snapshot::of(self.lab.hosts())?;
        let outcome = self.inject(fault, Duration::from_secs(seconds));
        outcome
            .and_then(|()| self.wait_until_ready())
            .and_then(|()| self.wait_until_serving())
            .with_context(|| format!("{fault} for {seconds} s"))?;
        sleep(OBSERVATION_PERIOD);
        before.damage(self.lab.hosts())
    }

    fn inject(&self, fault: Fault, duration: Duration) -> Result<()> {
        let lab = self.lab;
        let managers = self.manager_ips();
        let hosts: Vec<Ipv4Addr> = lab.hosts().iter().map(Host::ip).collect();
        let paused = || self.wait_until_paused();
        let nothing = || Ok(());
        match fault {
            Fault::Isolation => {
                let others = [&hosts[..], &[lab.name_server().address()]].concat();
                let cut = lab.block(&Traffic::between(&managers, &others))?;
                hold(cut, duration, paused)
            }
            Fault::IsolationWithStaggeredReturn => {
                let cut = |&host: &Ipv4Addr| lab.block(&Traffic::between(&managers, &[host]));
                // All hosts become unreachable simultaneously.
                let together = lab.block(&Traffic::between(&managers, &hosts))?;
                let cuts = hosts.iter().map(cut).collect::<Result<Vec<_>>>()?;
                drop(together);
                let mut cuts = cuts.into_iter();
                hold(cuts.next().context("no hosts")?, duration, paused)?;
                cuts.try_for_each(|cut| hold(cut, RETURN_INTERVAL, nothing))
            }
            Fault::LeaderIsolation => {
                let cut = lab.block(&Traffic::of(self.leader_ip()?))?;
                hold(cut, duration, nothing)
            }
            Fault::CutToHosts => {
                let cut = lab.block(&Traffic::one_way(&managers, &hosts))?;
                hold(cut, duration, paused)
            }
            Fault::CutFromHosts => {
                let cut = lab.block(&Traffic::one_way(&hosts, &managers))?;
                hold(cut, duration, paused)
            }
            Fault::HungEngine => {
                let host = lab.host(1);
                host.hang()?;
                last(duration, || self.wait_until_down(host))?;
                host.resume()
            }
            Fault::PacketLoss(percent) => {
                hold(lab.lose(&[Traffic::ALL], percent)?, duration, nothing)
            }
            Fault::Latency(millis) => {
                let each_way = Duration::from_millis(millis) / 2;
                hold(lab.delay(&[Traffic::ALL], each_way)?, duration, nothing)
            }
        }
    }
}

/// Ends a fault once `check` has passed and `duration` is over.
fn hold(fault: NetworkFault, duration: Duration, check: impl FnOnce() -> Result<()>) -> Result<()> {
    last(duration, check)?;
    fault.end()
}

/// Runs `check`, then sleeps for the rest of `duration`.
fn last(duration: Duration, check: impl FnOnce() -> Result<()>) -> Result<()> {
    let started = Instant::now();
    check()?;
    sleep(duration.saturating_sub(started.elapsed()));
    Ok(())
}
