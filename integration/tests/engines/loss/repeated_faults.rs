//! Repeated host failures of many kinds, with containers rescheduled back and forth. After each fault every container
//! runs exactly once, containers with local data have not moved, and the only leftovers are stopped, replaced
//! containers.
//!
//! `ROUNDS` is the number of repetitions of each fault (default 1).

use std::collections::BTreeSet;
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::lab::{Host, Lab};
use integration::managers::Managers;
use integration::{harness, wait};

use super::{MOVE_TIMEOUT, SETTLE_TIMEOUT, ended, is_retired, not_kept, running};

/// The containers that can be rescheduled. The first two share a network.
const MOVABLE: [&str; 6] = ["web", "api", "w1", "w2", "w3", "w4"];
/// The container whose data is on its host.
const DB: &str = "db";

/// Injects a fault on one or both hosts, then restores them.
type Fault = fn(&Work<'_, '_>, &Host, &Host) -> Result<()>;

const FAULTS: [(&str, Fault); 6] = [
    (
        "a host is lost while another one's work is replaced",
        |work, one, other| {
            one.power_off()?;
            work.until_down(one)?;
            other.power_off()?;
            work.node("undrain", work.spare)?;
            work.until_none_runs_on(&[one, other])
        },
    ),
    ("both are lost at once", |work, one, other| {
        scope(|scope| {
            let off = [one, other].map(|host| scope.spawn(|| host.power_off()));
            off.into_iter().try_for_each(ended)
        })?;
        work.node("undrain", work.spare)?;
        work.until_none_runs_on(&[one, other])
    }),
    (
        "a host is lost as another one comes back",
        |work, one, other| {
            one.power_off()?;
            work.until_none_runs_on(&[one])?;
            one.power_on()?;
            other.power_off()?;
            work.until_none_runs_on(&[other])
        },
    ),
    ("a host flaps", |_, one, _| {
        for _ in 0..3 {
            one.cut()?;
            sleep(Duration::from_secs(4));
            one.heal()?;
            sleep(Duration::from_secs(2));
        }
        Ok(())
    }),
    (
        "an engine is slow while a host is lost",
        |work, one, other| {
            one.power_off()?;
            other.hang()?;
            sleep(Duration::from_secs(2));
            other.resume()?;
            work.until_none_runs_on(&[one])
        },
    ),
    ("an engine is upgraded under load", |work, one, _| {
        scope(|scope| {
            let load = scope.spawn(|| work.load());
            let restarted = one.kill_engine().and_then(|()| one.start_engine());
            restarted.and(ended(load))
        })
    }),
];

/// One manager on the first host, which never fails, and a workload on the other two.
struct Work<'of, 'lab> {
    managers: &'of Managers<'lab>,
    /// The first host. It is drained unless both others are lost, so that work moves to a host that fails too.
    spare: &'lab Host,
}

pub(super) fn again(lab: &Lab) -> Result<()> {
    let managers = Managers::start(lab, 1)?;
    // Two of three hosts fail together, which pauses rescheduling for this long.
    managers.flotilla(0, "settings outage-grace=3s")?.ok()?;
    let work = Work {
        managers: &managers,
        spare: lab.host(0),
    };
    work.begin(lab.host(1))?;
    for round in 1..=harness::number("ROUNDS", 1)? {
        for (number, (what, fault)) in FAULTS.iter().enumerate() {
            let (one, other) = match number % 2 {
                0 => (lab.host(1), lab.host(2)),
                _ => (lab.host(2), lab.host(1)),
            };
            let spread = work.spread([lab.host(1), lab.host(2)]);
            let outcome = spread.and_then(|()| fault(&work, one, other));
            let recovered = [one, other].into_iter().try_for_each(Host::recover);
            outcome
                .and(recovered)
                .and_then(|()| work.is_whole(lab.host(1)))
                .with_context(|| format!("round {round}: {what}"))?;
        }
    }
    managers.clear(0)
}

/// Only the host's engine hangs, because its manager is needed for the quorum.
pub(super) fn leader_dies(lab: &Lab) -> Result<()> {
    const COUNT: usize = 20;
    let mut managers = Managers::start(lab, 3)?;
    managers.flotilla(0, "settings engine-grace=1s")?.ok()?;
    let (lost, others) = lab.hosts().split_first().context("no host")?;
    for number in 0..COUNT {
        let there = format!("-e constraint:node==~{}", lost.name());
        let line = format!("run -d --name app{number} --restart always {there} busybox sleep 6000");
        managers.run(0, &line)?.ok()?;
    }
    ensure!(running(lost, "app")? == COUNT, "some are elsewhere");
    let replaced = || {
        others
            .iter()
            .map(|host| running(host, "app"))
            .sum::<Result<usize>>()
    };
    let leader = managers.leader()?;
    lost.hang()?;
    wait::until_true(
        "the first replacement",
        MOVE_TIMEOUT,
        || Ok(replaced()? > 0),
    )?;
    managers.kill(leader)?;
    ensure!(replaced()? < COUNT, "the leader had finished");
    wait::until_true("all replacements", 2 * MOVE_TIMEOUT, || {
        Ok(replaced()? == COUNT)
    })?;
    lost.resume()?;
    managers.revive(leader)?;
    wait::until_true(
        "the old containers to be stopped and renamed",
        2 * MOVE_TIMEOUT,
        || Ok(not_kept(lost)?.is_empty()),
    )?;
    managers.until_settled()?;
    let (_, engines) = managers.until_agreed()?;
    let all = engines.iter().flat_map(|engine| &engine.containers);
    let names: Vec<_> = all
        .filter(|it| !is_retired(it))
        .map(|it| &it.name)
        .collect();
    let distinct: BTreeSet<_> = names.iter().collect();
    ensure!(names.len() == COUNT && distinct.len() == COUNT, "{names:?}");
    managers.clear(0)
}

impl Work<'_, '_> {
    fn ok(&self, line: &str) -> Result<String> {
        self.managers.run(0, line)?.ok()
    }

    fn node(&self, verb: &str, host: &Host) -> Result<()> {
        let line = format!("node {verb} {}", host.name());
        self.managers.flotilla(0, &line)?.ok().map(drop)
    }

    /// Moves the workload to the hosts that will fail. Fails unless each gets a reschedulable container.
    fn spread(&self, victims: [&Host; 2]) -> Result<()> {
        if !self.all_have_work(victims)? {
            self.node("undrain", self.spare)?;
            victims
                .iter()
                .try_for_each(|host| self.node("drain", host))?;
            self.until_none_runs_on(&victims)?;
            self.is_whole(victims[0])?;
            victims
                .iter()
                .try_for_each(|host| self.node("undrain", host))?;
        }
        self.node("drain --wait", self.spare)?;
        ensure!(
            self.all_have_work(victims)?,
            "a host has nothing to lose: {:?}",
            self.running()?
        );
        Ok(())
    }

    fn all_have_work(&self, hosts: [&Host; 2]) -> Result<bool> {
        let running = self.running()?;
        let has_work = |host: &Host| {
            running
                .iter()
                .any(|(name, node)| name != DB && node == host.name())
        };
        Ok(hosts.into_iter().all(has_work))
    }

    fn begin(&self, home: &Host) -> Result<()> {
        self.node("drain", self.spare)?;
        self.ok("network create front")?;
        for name in MOVABLE {
            let network = match name {
                "web" | "api" => "--network front",
                _ => "",
            };
            self.ok(&format!(
                "run -d --name {name} --restart always --stop-timeout 0 --memory 16m {network} busybox sleep 100000"
            ))?;
        }
        let home = format!("-e constraint:node=={}", home.name());
        self.ok(&format!(
            "run -d --name {DB} --restart always -v data:/data {home} busybox sh -c 'echo kept >>/data/starts; sleep 100000'"
        ))?;
        Ok(())
    }

    /// Runs short-lived containers sequentially. A restarting engine may reject one, but none may hang or leak.
    fn load(&self) -> Result<()> {
        for _ in 0..10 {
            let output = self.managers.run(0, "run --rm busybox echo done")?;
            ensure!(
                output.stdout.trim() == "done" || !output.stderr.is_empty(),
                "a container ended without a word: {output:?}"
            );
        }
        Ok(())
    }

    /// Returns the running containers with their nodes, as the manager lists them.
    fn running(&self) -> Result<BTreeSet<(String, String)>> {
        let listed = self.ok("ps --format '{{.Names}} {{.Label \"com.flotilla.node\"}}'")?;
        let lines = listed.lines().filter_map(|line| line.split_once(' '));
        Ok(lines
            .map(|(name, node)| (name.to_owned(), node.to_owned()))
            .collect())
    }

    fn until_down(&self, host: &Host) -> Result<()> {
        wait::until_true("the loss to be noticed", SETTLE_TIMEOUT, || {
            let state = self.managers.state_seen_by(0, host.name())?;
            Ok(state == flotilla_model::admin_api::State::Down)
        })
    }

    /// Waits until all reschedulable containers run on other hosts.
    fn until_none_runs_on(&self, lost: &[&Host]) -> Result<()> {
        wait::until_true("the work to run elsewhere", MOVE_TIMEOUT, || {
            let running = self.running()?;
            let is_lost = |node: &str| lost.iter().any(|host| host.name() == node);
            let elsewhere = running.iter().filter(|(_, node)| !is_lost(node));
            let names: BTreeSet<_> = elsewhere.map(|(name, _)| name.as_str()).collect();
            ensure!(
                MOVABLE.iter().all(|name| names.contains(name)),
                "{running:?}"
            );
            Ok(true)
        })
    }

    /// Waits until each container runs exactly once on the engines. Any others must be stopped, replaced containers.
    fn is_whole(&self, home: &Host) -> Result<()> {
        self.managers.until_settled()?;
        let expected: BTreeSet<_> = MOVABLE.iter().chain([&DB]).copied().collect();
        wait::until_true("everything to run once", SETTLE_TIMEOUT, || {
            let (_, engines) = self.managers.until_agreed()?;
            let all = engines.iter().flat_map(|engine| &engine.containers);
            let all = all.filter(|it| !is_retired(it));
            let names: Vec<_> = all.clone().map(|it| it.name.as_str()).collect();
            let once = names.len() == expected.len() && expected == names.iter().copied().collect();
            ensure!(once, "the engines have {names:?}");
            let ended: Vec<_> = all.filter(|it| !it.is_up).map(|it| &it.name).collect();
            ensure!(ended.is_empty(), "{ended:?} do not run");
            Ok(true)
        })?;
        let running = self.running()?;
        let is_home = running.contains(&(DB.to_owned(), home.name().to_owned()));
        ensure!(is_home, "{DB} has left its data: {running:?}");
        // A rebooted host resets its old connections, which fails one command.
        wait::until_true("the data to be there", SETTLE_TIMEOUT, || {
            let starts = self.ok(&format!("exec {DB} cat /data/starts"))?;
            ensure!(starts.starts_with("kept"), "its data is gone");
            Ok(true)
        })
    }
}
