//! Faults that leave containers healthy restart none of them, and work that is really down is still rescheduled.

#![expect(clippy::disallowed_methods, reason = "these tests happen in real time")]

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::harness::{Case, case};
use integration::lab::{Host, Lab, Traffic};
use integration::outage::Fault::{
    self, CutFromHosts, CutToHosts, HungEngine, Isolation, IsolationWithStaggeredReturn, Latency,
    LeaderIsolation, PacketLoss,
};
use integration::outage::{CONTAINERS, Setup, Snapshot, Transport, Workload};
use integration::wait;

use super::MOVE_TIMEOUT;

/// Maximum time until the containers of a host without power run elsewhere. It allows for a debug build on a busy
/// machine, and is below every grace period.
const RESCHEDULE_TIMEOUT: Duration = Duration::from_secs(25);
const ONE_OVER_TCP: Setup = Setup(1, Transport::Tcp);
const THREE_OVER_SSH: Setup = Setup(3, Transport::Ssh);

/// Faults with their durations in seconds.
type Faults = &'static [(Fault, u64)];

const EVERY_FAULT: Faults = &[
    (Isolation, 5),
    (Isolation, 30),
    (IsolationWithStaggeredReturn, 10),
    (LeaderIsolation, 15),
    (CutToHosts, 10),
    (CutFromHosts, 10),
    (HungEngine, 6),
    (HungEngine, 45),
    (Latency(300), 30),
    (PacketLoss(5), 30),
    (PacketLoss(15), 30),
    (PacketLoss(30), 30),
];

pub(super) fn cases() -> Vec<Case> {
    let mut cases = vec![
        case("brief_faults_restart_nothing_with_one_manager", |lab| {
            let faults = &[
                (IsolationWithStaggeredReturn, 5),
                (HungEngine, 6),
                (Latency(300), 5),
                (PacketLoss(15), 5),
            ];
            only_a_power_loss_moves_work(lab, ONE_OVER_TCP, faults)
        }),
        case("brief_faults_restart_nothing_with_three_managers", |lab| {
            let faults = &[(Isolation, 5), (HungEngine, 6)];
            only_a_power_loss_moves_work(lab, THREE_OVER_SSH, faults)
        }),
        case("brief_faults_restart_nothing_over_slow_ssh", |lab| {
            let slow = lab.hosts().iter().map(Host::slow_shell);
            let _slow = slow.collect::<Result<Vec<_>>>()?;
            let faults = &[
                (Isolation, 10),
                (CutToHosts, 10),
                (HungEngine, 6),
                (Latency(300), 10),
                (PacketLoss(15), 20),
            ];
            only_a_power_loss_moves_work(lab, Setup(1, Transport::Ssh), faults)
        }),
        case("only_dead_containers_leave_a_hung_engine", |lab| {
            hung_engine(lab, ONE_OVER_TCP)
        }),
        case(
            "most_hosts_wait_for_confirm_lost_or_the_outage_grace",
            |lab| confirm_lost(lab, ONE_OVER_TCP),
        ),
        case("five_minutes_of_isolation_restart_nothing", |lab| {
            only_a_power_loss_moves_work(lab, ONE_OVER_TCP, &[(Isolation, 300)])
        }),
        case("ten_minutes_of_packet_loss_restart_nothing", |lab| {
            only_a_power_loss_moves_work(lab, ONE_OVER_TCP, &[(PacketLoss(15), 600)])
        }),
    ];
    type Work = fn(&Lab, Setup) -> Result<()>;
    let matrix: [(&str, Work); 5] = [
        ("no_fault_restarts_healthy_work", |lab, setup| {
            only_a_power_loss_moves_work(lab, setup, EVERY_FAULT)
        }),
        ("a_staggered_boot_moves_nothing", staggered_boot),
        ("the_engine_grace_ends", hung_engine),
        ("the_outage_grace_ends", outage_grace),
        ("a_loss_is_confirmed", confirm_lost),
    ];
    for (name, work) in matrix {
        for setup in Setup::ALL {
            let name = format!("{name}_with_{setup}").replace(' ', "_");
            cases.push(case(&name, move |lab| work(lab, setup)));
        }
    }
    cases
}

fn only_a_power_loss_moves_work(lab: &Lab, setup: Setup, faults: Faults) -> Result<()> {
    let workload = Workload::start(lab, setup, &[])?;
    for &(fault, seconds) in faults {
        let damage = workload.run_fault(fault, seconds)?;
        let result = format!("{setup}, {fault} for {seconds} s: {damage}");
        ensure!(damage.is_none(), "{result}");
        println!("{result}");
    }
    let survivors = &lab.hosts()[..2];
    let before = Snapshot::of(survivors)?;
    let took = workload.lose_power()?;
    let result = format!("{setup}, power loss: rescheduled after {took:.1?}");
    ensure!(took < RESCHEDULE_TIMEOUT, "{result}");
    println!("{result}");
    let damage = before.damage(survivors)?;
    ensure!(damage.restarted.is_empty(), "{damage}");
    Ok(())
}

/// The second host has `web2` and two replicas, which still serve, `job2`, which cannot be checked, and `victim`, which dies.
fn hung_engine(lab: &Lab, setup: Setup) -> Result<()> {
    const GRACE: Duration = Duration::from_secs(6);
    let workload = Workload::start(lab, setup, &[&format!("--engine-grace={GRACE:?}")])?;
    let hung = lab.host(1);
    let others = [lab.host(0), lab.host(2)];
    workload.run_server("victim", hung, 8100)?;
    let pid = hung.docker(&["inspect", "-f", "{{.State.Pid}}", "victim"])?;
    let before = Snapshot::of(lab.hosts())?;
    let started = Instant::now();
    hung.hang()?;
    let killed = hung.command("kill")?.args(["-KILL", &pid]).status()?;
    ensure!(killed.success(), "cannot kill the container's process");
    for (name, grace) in [("victim", GRACE), ("job2", 2 * GRACE)] {
        wait::until_true(&format!("{name} to run elsewhere"), MOVE_TIMEOUT, || {
            Ok(Snapshot::of(others)?.named(name).is_some())
        })?;
        let took = started.elapsed();
        ensure!(took >= grace, "{name} moved after only {took:?}");
    }
    hung.resume()?;
    workload.wait_until_ready()?;
    workload.wait_until_serving()?;
    wait::until_true("the replaced containers to stop", MOVE_TIMEOUT, || {
        Ok(Snapshot::of(lab.hosts())?.workload_size() == CONTAINERS + 1)
    })?;
    let mut damage = before.damage(lab.hosts())?;
    damage.restarted.sort();
    ensure!(
        damage.restarted == ["job2", "victim"] && damage.created.len() == 2,
        "{damage}"
    );
    Ok(())
}

/// Powers off several hosts so that they become unreachable simultaneously.
fn power_off_together(lab: &Lab, hosts: &[Host]) -> Result<()> {
    let traffic: Vec<_> = hosts
        .iter()
        .flat_map(|host| Traffic::of(host.ip()))
        .collect();
    let _cut = lab.block(&traffic)?;
    hosts.iter().try_for_each(Host::power_off)
}

fn outage_grace(lab: &Lab, setup: Setup) -> Result<()> {
    const GRACE: Duration = Duration::from_secs(12);
    let workload = Workload::start(lab, setup, &[&format!("--outage-grace={GRACE:?}")])?;
    let (survivor, lost) = lab.hosts().split_first().context("no hosts")?;
    let before = Snapshot::of([survivor])?;
    let started = Instant::now();
    power_off_together(lab, lost)?;
    workload.wait_until_paused()?;
    wait::until_true("the first replacement", GRACE + MOVE_TIMEOUT, || {
        Ok(!before.damage([survivor])?.created.is_empty())
    })?;
    let took = started.elapsed();
    ensure!(took >= GRACE, "work moved after only {took:?}");
    wait_until_all_runs_on(survivor, &workload, &before)
}

/// Two hosts lose power. An operator confirms one loss, and then shortens the wait for the other.
fn confirm_lost(lab: &Lab, setup: Setup) -> Result<()> {
    let workload = Workload::start(lab, setup, &[])?;
    let (survivor, lost) = lab.hosts().split_first().context("no hosts")?;
    let before = Snapshot::of([survivor])?;
    power_off_together(lab, lost)?;
    workload.wait_until_paused()?;
    let damage = before.damage([survivor])?;
    ensure!(damage.is_none(), "{damage}");
    workload.wait_until_down(lab.host(1))?;
    workload
        .cluster()
        .flotilla("node confirm-lost host2")?
        .ok()?;
    wait::until_true("the work of host2 to move", MOVE_TIMEOUT, || {
        Ok(Snapshot::of([survivor])?.workload_size() >= CONTAINERS * 2 / 3)
    })?;
    let Snapshot { running, .. } = Snapshot::of([survivor])?;
    ensure!(
        running
            .iter()
            .all(|it| !["web3", "job3"].contains(&&*it.name)),
        "the work of host3 has moved too: {running:?}"
    );
    workload
        .cluster()
        .flotilla("settings outage-grace=1s")?
        .ok()?;
    wait_until_all_runs_on(survivor, &workload, &before)
}

/// Waits until one host runs the whole workload. Fails if that has restarted one of its own containers.
fn wait_until_all_runs_on(
    survivor: &Host,
    workload: &Workload<'_>,
    before: &Snapshot,
) -> Result<()> {
    wait::until_true("all work to run on the last host", MOVE_TIMEOUT, || {
        let running = Snapshot::of([survivor])?;
        ensure!(running.workload_size() == CONTAINERS, "{running:?}");
        Ok(true)
    })?;
    workload.wait_until_serving()?;
    let damage = before.damage([survivor])?;
    ensure!(damage.restarted.is_empty(), "{damage}");
    Ok(())
}

/// Engines restart plain containers after a boot, so those keep their IDs. Tasks are replaced, as in swarm mode.
fn staggered_boot(lab: &Lab, setup: Setup) -> Result<()> {
    let plain = || -> Result<Vec<_>> {
        let running = Snapshot::of(lab.hosts())?.running.into_iter();
        let plain = running.filter(|it| !it.name.starts_with("shop."));
        Ok(plain.map(|it| (it.host, it.name, it.id)).collect())
    };
    let mut workload = Workload::start(lab, setup, &[])?;
    let before = plain()?;
    workload.cold_boot([10, 120, 30].map(Duration::from_secs))?;
    let after = plain()?;
    ensure!(after == before, "{before:?} became {after:?}");
    wait::until_true("each replica to run once", MOVE_TIMEOUT, || {
        Ok(Snapshot::of(lab.hosts())?.workload_size() == CONTAINERS)
    })
}
