//! Protected volumes, and databases that write to them.

use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use flotilla_model::admin_api::{VOLUMES, VolumeStatus};

use crate::cluster::Cluster;
use crate::lab::{Host, Lab};
use crate::{http, install, wait};

/// The filter for a node's keeper.
pub const KEEPER: &str = "label=com.flotilla.switch=keeper";
/// Timeout for a copy, a backup or a failover.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs PostgreSQL and SQLite, each with a client that moves amounts between accounts.
const WRITERS: &str = r#"
# Outside of a script, PostgreSQL has the process ID 1, which no other process can have taken after a crash.
rm -f /var/lib/postgresql/data/postmaster.pid
database &
until pg_isready -q; do sleep 0.1; done
[ -e /sqlite/db ] || { pgbench -qi && sqlite3 /sqlite/db "pragma journal_mode=wal;
    create table history(amount, filler); create index fillers on history(filler);
    create table total(amount); insert into total values(0);"; } || exit
touch /tmp/ready
pgbench -n -R 40 -T 100000 &
while sleep 0.05; do
    echo "begin; insert into history values(7, randomblob(500)); update total set amount = amount + 7; commit;"
done | sqlite3 -bail -cmd ".timeout 60000" /sqlite/db
"#;

/// The databases' own checks. The sums show whether transactions are whole.
const CHECK: &str = r#"
pg_amcheck --install-missing --heapallindexed &&
psql -Atc "select count(distinct sum) from (select sum(abalance) from pgbench_accounts
    union all select sum(tbalance) from pgbench_tellers union all select sum(bbalance) from pgbench_branches
    union all select sum(delta) from pgbench_history) sums" &&
sqlite3 -cmd ".timeout 60000" /sqlite/db "pragma integrity_check;
    select (select sum(amount) from history) = (select amount from total);"
"#;

/// Creates the image `postgres:15` on a host: Debian's PostgreSQL and SQLite, with the paths of the official image.
pub fn postgres_image(host: &Host) -> Result<()> {
    let files = install::stateful_images()?.join("postgres.tar");
    let changes = ["--change=USER postgres", r#"--change=CMD ["database"]"#];
    let rest = [&files.display().to_string(), "postgres:15"];
    let docker = host.client().clone().timeout(TIMEOUT);
    let imported = docker.run(&[&["import"][..], &changes, &rest].concat())?;
    imported.ok().map(drop)
}

/// Creates the image `docker:cli` on a host.
pub fn cli_image(host: &Host) -> Result<()> {
    let files = install::stateful_images()?.join("docker.tar");
    host.docker(&["import", &files.display().to_string(), "docker:cli"])
        .map(drop)
}

/// Gives a host's volumes an XFS of this size, which lasts until its power is cut.
pub fn use_xfs(host: &Host, cluster: &Cluster, gibibytes: u32) -> Result<()> {
    let mkfs = install::mkfs_xfs()?;
    host.stop_engine()?;
    // Without direct I/O, each `fsync` would also flush all other files.
    host.shell(&format!(
        "rm -f /tmp/xfs && fallocate -l {gibibytes}G /tmp/xfs && {} -q -K /tmp/xfs && cd /var/lib/docker && \
         mount -o loop /tmp/xfs volumes && losetup --direct-io=on $(findmnt -no SOURCE volumes)",
        mkfs.display()
    ))?;
    host.start_engine()?;
    host.wait_until_responsive()?;
    cluster.wait_until_ready(cluster.size())
}

/// Returns the process ID of a host's keeper, within that host.
pub fn keeper_pid(host: &Host) -> Result<u32> {
    let keeper = crate::agents::only(host, KEEPER)?;
    let pid = host.docker(&["inspect", "-f", "{{.State.Pid}}", &keeper])?;
    ensure!(pid != "0", "the keeper has not started");
    Ok(pid.parse()?)
}

/// Returns the status of a volume, from the manager at this endpoint.
pub fn status(manager: &str, volume: &str) -> Result<VolumeStatus> {
    let all: Vec<VolumeStatus> =
        serde_json::from_value(http::get(manager, VOLUMES, TIMEOUT)?.json()?)?;
    let found = all.into_iter().find(|it| it.name == volume);
    found.with_context(|| format!("volume {volume} is not listed"))
}

/// Waits until a volume's status meets a condition, and returns it.
pub fn wait_for(
    manager: &str,
    volume: &str,
    what: &str,
    condition: impl Fn(&VolumeStatus) -> bool,
) -> Result<VolumeStatus> {
    wait::until(&format!("{what} of {volume}"), TIMEOUT, || {
        let status = status(manager, volume)?;
        ensure!(condition(&status), "{status:?}");
        Ok(Some(status))
    })
}

/// Waits until the standby has everything that was written so far.
pub fn wait_for_copy(manager: &str, volume: &str) -> Result<VolumeStatus> {
    let started = Instant::now();
    wait_for(manager, volume, "a new copy", |it| {
        // A report may be a second old.
        let limit = started.elapsed().as_secs_f64() - 1.5;
        it.copy_age_seconds.is_some_and(|age| age < limit) && it.problems.is_empty()
    })
}

/// Returns the seconds since 1970.
#[must_use]
pub fn now() -> f64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64()
}

/// The container `db`, whose databases are in the volumes `pg` and `lite`. They fail over automatically.
#[derive(Debug)]
pub struct Databases<'a> {
    lab: &'a Lab,
    cluster: &'a Cluster,
}

/// The cost of a failover, in seconds.
#[derive(Debug, Clone, Copy)]
pub struct Failover {
    /// From the power cut until the container runs again.
    pub downtime: f64,
    /// From the last transaction that survived until the power cut.
    pub loss: f64,
}

impl<'a> Databases<'a> {
    /// Starts them, with copies at this interval.
    pub fn start(lab: &'a Lab, cluster: &'a Cluster, interval: &str) -> Result<Self> {
        lab.each(postgres_image)?;
        for volume in ["pg", "lite"] {
            cluster.ok(&format!(
                "volume create --label com.flotilla.replica={interval} --label com.flotilla.failover=auto \
                 --label com.flotilla.consistency=pause,budget=10s {volume}"
            ))?;
        }
        cluster.ok(&format!(
            "run -d --name db --restart always -l role=db -v pg:/var/lib/postgresql/data -v lite:/sqlite postgres:15 \
             sh -c '{WRITERS}'"
        ))?;
        let databases = Self { lab, cluster };
        databases.wait_until_ready()?;
        Ok(databases)
    }

    /// Cuts the power of their host at `delay` after a copy, and checks the promoted copies. Then starts the host again,
    /// and checks that it runs no second writer.
    pub fn cut_power(&self, delay: Duration) -> Result<Failover> {
        let cluster = self.cluster;
        let manager = self.cluster.manager.unix();
        let host = self.lab.host_named(&cluster.node_of("db")?)?;
        wait_for_copy(&manager, "pg")?;
        let standby = status(&manager, "lite")?.standby.context("no standby")?;
        thread::sleep(delay);
        let cut = now();
        host.power_off()?;
        let running = ["ps", "-f", "label=role=db", "--format", "{{.Names}}"];
        let successor = self.lab.host_named(&standby)?;
        wait::until_true("the failover", TIMEOUT, || {
            Ok(successor.docker(&running)? == "db")
        })?;
        let downtime = now() - cut;
        host.power_on()?;
        self.wait_until_ready()?;
        let checked = self.exec(&["sh", "-c", CHECK])?;
        ensure!(
            checked == "1\nok\n1",
            "the promoted copies are damaged: {checked}"
        );
        let query = format!(
            "select max(t) from (select extract(epoch from mtime) t from pgbench_history) s where t < {cut}"
        );
        let last: f64 = self.exec(&["psql", "-Atc", &query])?.parse()?;
        cluster.wait_until_ready(cluster.size())?;
        let since = format!("--since={cut}");
        let until = format!("--until={}", now());
        let starts = host.docker(&[
            "events",
            &since,
            &until,
            "-f",
            "event=start",
            "-f",
            "label=role=db",
        ])?;
        ensure!(
            starts.is_empty(),
            "the former writer started again: {starts}"
        );
        Ok(Failover {
            downtime,
            loss: cut - last,
        })
    }

    /// Runs a command in the container. The engine does not start one during a pause.
    fn exec(&self, command: &[&str]) -> Result<String> {
        wait::until("the end of a pause", TIMEOUT, || {
            let output = self
                .cluster
                .docker()
                .run(&[&["exec", "db"], command].concat())?;
            let was_refused = [&output.stdout, &output.stderr]
                .iter()
                .any(|it| it.contains("OCI runtime exec failed"));
            ensure!(!was_refused, "{output:?}");
            Ok(Some(output))
        })?
        .ok()
    }

    fn wait_until_ready(&self) -> Result<()> {
        let line = "exec db sh -c 'test -e /tmp/ready && psql -Atc \"select count(*) > 0 from pgbench_history\"'";
        let ready = self.cluster.wait_for_output(line, "t", TIMEOUT);
        ready.with_context(|| format!("{:?}", self.cluster.run("logs --tail 20 db")))
    }
}
