//! The cluster with its databases, and the checks that follow each fault.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::lab::Host;
use integration::wait;

use super::backups::{Backup, Backups, Receipt};
use super::cluster::{Client, Cluster, Volume};
use super::databases;
use super::faults::Target;
use super::plan::Step;
use super::workload::{TIMEOUT, Workload};

pub(super) const REPLICA_INTERVAL: Duration = Duration::from_secs(3);
/// A slow copy does not break this limit, but prevents an automatic failover.
pub(super) const MAX_LOSS: Duration = Duration::from_secs(20);
/// How old the report of a copy's age may be, in seconds.
const REPORT_AGE: f64 = 1.5;

pub(super) struct Scene<'a> {
    pub(super) workloads: Vec<Workload>,
    pub(super) backups: Backups<'a>,
    pub(super) cluster: Cluster<'a>,
    /// The backups that the current fault may fail.
    pub(super) endangered: Vec<Backup>,
}

impl<'a> Scene<'a> {
    /// Starts the S3 server and the clients.
    pub(super) fn new(cluster: Cluster<'a>, outside: &'a Host) -> Result<Self> {
        let workloads = databases::ALL
            .iter()
            .map(|it| Workload::start(cluster.lab, it));
        Ok(Self {
            workloads: workloads.collect::<Result<_>>()?,
            backups: Backups::start(cluster.lab, &cluster.client(), outside)?,
            cluster,
            endangered: Vec::new(),
        })
    }

    /// Starts the databases, and checks their first backups.
    pub(super) fn start(&mut self) -> Result<()> {
        let client = self.cluster.client();
        for (workload, host) in self.workloads.iter().zip(self.cluster.lab.hosts()) {
            workload.state().ledger.max_loss = Some(MAX_LOSS.as_secs_f64());
            client.docker(&format!(
                "volume create --label com.flotilla.replica={REPLICA_INTERVAL:?} \
                 --label com.flotilla.failover=auto,max-loss={MAX_LOSS:?} \
                 --label com.flotilla.consistency=pause,budget=10s {}/{}",
                host.name(),
                workload.database.name
            ))?;
            workload.run(&client.0)?;
        }
        self.recover()?;
        // Earlier backups would have no database to check.
        for database in &databases::ALL {
            client.flotilla(&format!(
                "volume protect {} --backup 24h --backup-keep all",
                database.name
            ))?;
        }
        self.wait_for("the first backups", &client, |_, it| {
            it.last_backup.is_some()
        })?;
        (0..self.workloads.len()).try_for_each(|it| self.check_backups(it, &[]))?;
        // An engine does not sync the images that it loads.
        (self.cluster.lab)
            .each(|host| host.shell("sync --file-system /var/lib/docker").map(drop))?;
        self.wait_until_healthy()
    }

    /// Causes a fault, waits for the recovery, and checks all guarantees. Returns a summary.
    pub(super) fn play(&mut self, step: &Step) -> Result<String> {
        let client = self.cluster.client();
        let name = databases::ALL[step.database].name;
        let volume = client.volume(name)?;
        let target = Target {
            database: step.database,
            primary: self.cluster.index(volume.node.as_deref())?,
            standby: self.cluster.index(volume.standby.as_deref())?,
        };
        if step.has_backup {
            // The third host's manager survives most faults, and can report the result.
            let client = self
                .cluster
                .client_avoiding(&[target.primary, target.standby]);
            self.endangered.push(Backup::start(client, name));
        }
        thread::sleep(step.delay);
        let recovered = (step.fault.1)(self, target).and_then(|()| self.recover());
        // A broken guarantee explains a failed recovery best.
        self.workloads.iter().try_for_each(Workload::check)?;
        recovered?;

        let mut receipts = Vec::new();
        let mut notes = Vec::new();
        for backup in self.endangered.drain(..) {
            match backup.finish()? {
                Ok(receipt) => receipts.push(receipt),
                Err(error) => notes.push(format!("{error:#}").replace('\n', " ")),
            }
        }
        let backup = Backup::start(self.cluster.client(), name).finish()?;
        receipts.push(backup.context("the backup after the recovery")?);
        self.check_backups(step.database, &receipts)?;
        self.wait_until_healthy()?;
        for workload in &self.workloads {
            let name = workload.database.name;
            let failovers = std::mem::take(&mut workload.state().ledger.failovers);
            notes.extend(failovers.iter().map(|it| {
                format!(
                    "{name} moved and lost {} rows of {:.1} s",
                    it.rows, it.seconds
                )
            }));
        }
        notes.push(format!("{} snapshots so far", self.backups.checked.len()));
        Ok(notes.join("; "))
    }

    /// Checks everything once more.
    pub(super) fn finish(&mut self) -> Result<()> {
        (0..self.workloads.len()).try_for_each(|it| self.check_backups(it, &[]))?;
        self.backups.check_repository()?;
        self.workloads.iter().try_for_each(Workload::audit)?;
        let rows = self
            .workloads
            .iter()
            .map(|it| it.state().ledger.acknowledged());
        println!(
            "durability: {:?} rows were acknowledged",
            Vec::from_iter(rows)
        );
        Ok(())
    }

    /// Waits until all databases are intact and written to, and have new standby copies.
    fn recover(&self) -> Result<()> {
        self.cluster.wait_until_ready()?;
        let healed = Instant::now();
        self.workloads.iter().try_for_each(Workload::audit)?;
        self.wait_for("new copies", &self.cluster.client(), |workload, volume| {
            let limit = healed.elapsed().as_secs_f64() - REPORT_AGE;
            volume.copy_age_seconds.is_some_and(|age| age < limit)
                && volume.node == workload.writer()
        })
    }

    /// Waits until a condition holds for all databases. Ends early once a guarantee is broken.
    pub(super) fn wait_for(
        &self,
        what: &str,
        client: &Client,
        condition: impl Fn(&Workload, &Volume) -> bool,
    ) -> Result<()> {
        let check = || self.workloads.iter().try_for_each(Workload::check);
        wait::until_true(what, TIMEOUT, || {
            if check().is_err() {
                return Ok(true);
            }
            let volumes = client.volumes()?;
            for workload in &self.workloads {
                let volume = volumes.iter().find(|it| it.name == workload.database.name);
                ensure!(
                    volume.is_some_and(|it| condition(workload, it)),
                    "{volume:?}"
                );
            }
            Ok(true)
        })?;
        check()
    }

    fn check_backups(&mut self, database: usize, receipts: &[Receipt]) -> Result<()> {
        (self.backups).check(&self.cluster.client(), &self.workloads[database], receipts)
    }

    fn wait_until_healthy(&self) -> Result<()> {
        self.wait_for(
            "volumes without problems",
            &self.cluster.client(),
            |_, it| it.problems.is_empty() && it.copy_age_seconds.is_some(),
        )
    }
}
