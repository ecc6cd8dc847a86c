//! Checks that every backup that was reported as good restores to an intact database with the rows of its time.

use std::collections::BTreeSet;
use std::fs;
use std::thread::{self, JoinHandle};

use anyhow::{Context, Result, anyhow, ensure};
use integration::client::{Docker, Output};
use integration::lab::{Host, Lab};
use integration::s3::S3;
use serde::Deserialize;

use super::cluster::Client;
use super::databases::Database;
use super::gateway::Gateway;
use super::workload::{TIMEOUT, Workload, now};

/// Flotilla restores one in this many snapshots. restic restores all.
const OWN_RESTORES: usize = 4;

/// The repository, and a plain engine outside the cluster that runs what restic restores.
pub(super) struct Backups<'a> {
    pub(super) gateway: Gateway,
    server: S3,
    outside: &'a Host,
    /// The volumes and IDs of the snapshots that were checked.
    pub(super) checked: BTreeSet<(&'static str, String)>,
}

/// A run of `flotilla volume backup`.
pub(super) struct Backup {
    began: f64,
    command: JoinHandle<Result<Output>>,
}

/// A backup that has succeeded.
pub(super) struct Receipt {
    began: f64,
    output: String,
}

#[derive(Deserialize)]
struct Snapshot {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Time")]
    time: String,
}

impl Backup {
    pub(super) fn start(client: Client, volume: &str) -> Self {
        let line = format!("volume backup {volume}");
        Self {
            began: now(),
            command: thread::spawn(move || client.try_flotilla(&line)),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.command.is_finished()
    }

    /// Waits for its end. The outer error is that of a command that hangs, the inner one that of a failed backup.
    pub(super) fn finish(self) -> Result<Result<Receipt>> {
        let output = self.command.join().ok().context("a thread panicked")??;
        let began = self.began;
        Ok(output.ok().map(|output| Receipt { began, output }))
    }
}

impl<'a> Backups<'a> {
    /// Gives the cluster a repository. Only the cluster reaches it through the gateway.
    pub(super) fn start(lab: &Lab, client: &Client, outside: &'a Host) -> Result<Self> {
        let mut server = S3::start(lab)?;
        let direct = server.location.clone();
        let address = direct.split('/').nth(2).context("no address")?;
        let gateway = Gateway::start(address.parse()?)?;
        server.location = direct.replace(address, &gateway.address.to_string());
        server.connect(client.0.endpoint())?;
        server.location = direct;
        Ok(Self {
            gateway,
            server,
            outside,
            checked: BTreeSet::new(),
        })
    }

    /// Checks a volume's new snapshots. Fails if one that was ever reported is not listed.
    pub(super) fn check(
        &mut self,
        client: &Client,
        workload: &Workload,
        receipts: &[Receipt],
    ) -> Result<()> {
        let name = workload.database.name;
        let listed = client.flotilla(&format!("volume snapshots {name} --format json"))?;
        let snapshots: Vec<Snapshot> = serde_json::from_str(&listed)?;
        for (_, id) in self.checked.iter().filter(|(volume, _)| *volume == name) {
            ensure!(
                snapshots.iter().any(|it| it.id == *id),
                "snapshot {id} of {name} is gone"
            );
        }
        for receipt in receipts {
            ensure!(
                snapshots.iter().any(|it| receipt.names(it)),
                "not listed: {}",
                receipt.output
            );
        }
        for snapshot in &snapshots {
            if self.checked.insert((name, snapshot.id.clone())) {
                let claimed = snapshot
                    .time
                    .parse::<jiff::Timestamp>()?
                    .as_duration()
                    .as_secs_f64();
                let requests = receipts.iter().filter(|it| it.names(snapshot));
                let time = requests.map(|it| it.began).fold(claimed, f64::max);
                self.restore(client, workload, &snapshot.id, time)
                    .with_context(|| {
                        format!(
                            "snapshot {:.8} of {name}, of {}",
                            snapshot.id, snapshot.time
                        )
                    })?;
            }
        }
        Ok(())
    }

    /// Reads all of the repository, which shows that the earlier snapshots still restore.
    pub(super) fn check_repository(&self) -> Result<()> {
        self.server.restic("check --read-data --no-lock").map(drop)
    }

    fn restore(&self, client: &Client, workload: &Workload, id: &str, time: f64) -> Result<()> {
        let name = workload.database.name;
        let target = self.outside.dir().join("restored");
        let check = |docker: &Docker, volume: &str| {
            let rows = workload
                .database
                .rows(&inspect(docker, workload.database, volume)?)?;
            let checked = workload.state().ledger.check_backup(&rows, time);
            checked.map_err(|it| anyhow!("{it:?}; the last rows are {:?}", rows.last()))
        };
        let path = target.display();
        self.server
            .restic(&format!("restore {id} --no-lock --target {path}"))?;
        let outside = self.outside.client().clone().timeout(TIMEOUT);
        let checked = check(&outside, &format!("{path}/volumes/{name}"));
        fs::remove_dir_all(&target)?;
        checked.context("as restic restores it")?;
        if self.checked.len().is_multiple_of(OWN_RESTORES) {
            let volume = format!("restored-{id:.8}");
            client.flotilla(&format!("volume restore {name} {id} --to {volume}"))?;
            client.flotilla(&format!(
                "volume protect {volume} --backup off --replica off --failover wait"
            ))?;
            check(&client.0, &volume).context("as Flotilla restores it")?;
            client.docker(&format!("volume rm {volume}"))?;
        }
        Ok(())
    }
}

impl Receipt {
    fn names(&self, snapshot: &Snapshot) -> bool {
        self.output
            .contains(&format!("snapshot {:.8}", snapshot.id))
    }
}

/// Starts a database on a volume or a directory, and returns the output of its inspection.
fn inspect(docker: &Docker, database: &Database, volume: &str) -> Result<String> {
    let Database {
        image,
        directory,
        server,
        client,
        settings,
        ..
    } = database;
    let script = format!(
        "({server}) >&2 & until echo 'select 1;' | {client} >/tmp/log 2>&1; do kill -0 $! || exit; sleep 0.2; done; \
         printf '%s\\n' \"$0\" | {client}"
    );
    let statements = format!("{settings}\nselect 'start:';\n{}", database.inspection());
    let mount = format!("{volume}:{directory}");
    let arguments = [
        "run",
        "--rm",
        "--network=none",
        "-v",
        &mount,
        image,
        "sh",
        "-c",
        &script,
        &statements,
    ];
    let output = docker.run(&arguments)?.ok()?;
    Ok(output
        .split_once("start:")
        .context("no output")?
        .1
        .to_owned())
}
