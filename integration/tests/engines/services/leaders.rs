//! The leader of three managers crashes during a rotation, and at a job's scheduled time.

use std::process::Command;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, anyhow, ensure};
use integration::lab::Lab;
use integration::managers::Managers;
use integration::wait;

use crate::services::SETTLE_TIMEOUT;

/// Copies its secret into memory at its start and at each HUP. An update replaces one task, and then waits for an hour.
const WEB: &str = "service create -d --no-resolve-image --name web --replicas 3 --stop-signal KILL --secret key --secret other \
    --update-delay 1h --update-monitor 1s --rollback-parallelism 0 --restart-delay 1s busybox sh -c \
    'load() { cat /run/secrets/key > /dev/shm/read; }; trap load HUP; load; while :; do sleep 600 & wait; done'";
const MINUTE: Duration = Duration::from_secs(60);

struct Cluster<'a> {
    lab: &'a Lab,
    managers: Managers<'a>,
}

pub(crate) fn rotation(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::start(lab)?;
    let file = file_with("one")?;
    for name in ["key", "other"] {
        cluster.docker(&format!("secret create {name} {}", file.path().display()))?;
    }
    cluster.docker(WEB)?;
    cluster.tasks_have_read("one one one")?;
    cluster.goes_back_under_another_leader()?;
    cluster.goes_on_under_another_leader()?;
    cluster.signals_under_another_leader()
}

pub(crate) fn schedule(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::start(lab)?;
    sleep_until_second(45.0)?;
    let since = now()?.as_secs();
    cluster.docker(
        "service create -d --no-resolve-image --name job --mode replicated-job --replicas 3 \
         --label 'com.flotilla.schedule=* * * * *' busybox sleep 2",
    )?;
    // First there is no leader at the scheduled time. Then the leader crashes while creating the tasks, then while they
    // run.
    for second in [59.9, 0.05, 1.5] {
        let leader = cluster.managers.leader()?;
        sleep_until_second(second)?;
        cluster.replace_leader(leader)?;
        sleep_until_second(35.0)?;
        // A slow machine may have let a further minute pass.
        let until = now()?.as_secs();
        let runs = (until / MINUTE.as_secs() - since / MINUTE.as_secs()) as usize;
        let states = cluster.docker("service ps --format {{.CurrentState}} job")?;
        let tasks = [states.lines().count(), states.matches("Complete").count()];
        ensure!(tasks == [3 * runs; 2], "after {runs} runs: {states}");
        let starts = cluster.starts_between(since, until)?;
        ensure!(starts == 3 * runs, "{starts} starts in {runs} runs");
    }
    Ok(())
}

impl<'a> Cluster<'a> {
    fn start(lab: &'a Lab) -> Result<Self> {
        let managers = Managers::start(lab, 3)?;
        let cluster = Self { lab, managers };
        cluster.docker("swarm init")?;
        Ok(cluster)
    }

    fn goes_back_under_another_leader(&mut self) -> Result<()> {
        self.rotate("key", "two")?;
        self.tasks_have_read("one one two")?;
        self.replace_leader(self.managers.leader()?)?;
        self.docker("service rollback -d web")?;
        self.tasks_have_read("one one one")
    }

    /// After a second update, only tasks name the old data. A reload of another secret reads it.
    fn goes_on_under_another_leader(&mut self) -> Result<()> {
        self.rotate("key", "three")?;
        self.tasks_have_read("one one three")?;
        self.docker("service update -d --no-resolve-image --label-add second=update web")?;
        self.replace_leader(self.managers.leader()?)?;
        self.rotate("-s HUP other", "two")?;
        let read = self.read_by_tasks()?;
        ensure!(read.contains("one"), "no old task was left: {read}");
        self.docker("service update -d --no-resolve-image --update-delay 0s web")?;
        self.tasks_have_read("three three three")
    }

    /// The leader cannot reach the tasks of other hosts, and dies while it waits for them.
    fn signals_under_another_leader(&mut self) -> Result<()> {
        let leader = self.managers.leader()?;
        let other = (leader + 1) % 3;
        let id = "secret inspect -f {{.ID}} key";
        let before = self.docker(id)?;
        let hide = |host| self.managers.block_engine(leader, host % 3);
        let cuts = [hide(leader + 1)?, hide(leader + 2)?];
        let file = file_with("four")?;
        let mut client = self.client(leader)?;
        client.args(["secret", "rotate", "-s", "HUP", "key"]);
        let mut first = client.arg(file.path()).spawn()?;
        let committed = wait::until_true("the new data", SETTLE_TIMEOUT, || {
            Ok(self.managers.run(other, id)?.ok()? != before)
        });
        self.managers.kill(leader)?;
        ensure!(!first.wait()?.success(), "it was done too early");
        committed?;
        drop(cuts);
        self.replace_leader(leader)?;
        self.rotate("-s HUP key", "four")?;
        self.tasks_have_read("four four four")
    }

    fn client(&self, manager: usize) -> Result<Command> {
        let mut command = integration::flotilla::command()?;
        command.env("FLOTILLA_HOST", self.managers.unix(manager));
        Ok(command)
    }

    /// Kills the leader if it is still running, and restarts it once a new leader is elected.
    fn replace_leader(&mut self, leader: usize) -> Result<()> {
        if self.managers.manager(leader).pid().is_some() {
            self.managers.kill(leader)?;
        }
        self.managers.leader()?;
        self.managers.revive(leader)?;
        self.managers.until_settled()
    }

    fn docker(&self, line: &str) -> Result<String> {
        self.managers.run(0, line)?.ok()
    }

    fn rotate(&self, arguments: &str, data: &str) -> Result<String> {
        let file = file_with(data)?;
        let line = format!("secret rotate {arguments} {}", file.path().display());
        self.managers.flotilla(0, &line)?.ok()
    }

    fn read_by_tasks(&self) -> Result<String> {
        let read = |task| self.docker(&format!("exec {task} cat /dev/shm/read"));
        let tasks = self.docker("ps -q -f name=web.")?;
        let mut all = tasks.lines().map(read).collect::<Result<Vec<_>>>()?;
        all.sort();
        Ok(all.join(" "))
    }

    fn tasks_have_read(&self, sorted: &str) -> Result<()> {
        wait::until_true(
            &format!("tasks that have read {sorted}"),
            SETTLE_TIMEOUT,
            || {
                let read = self.read_by_tasks()?;
                ensure!(read == sorted, "they have read {read}");
                Ok(true)
            },
        )
    }

    /// Returns the starts of the job's containers, as the engines have seen them.
    fn starts_between(&self, since: u64, until: u64) -> Result<usize> {
        let line = format!(
            "events --since {since} --until {until} -f event=start -f label=com.docker.swarm.service.name=job"
        );
        let words: Vec<_> = line.split(' ').collect();
        let hosts = self.lab.hosts().iter();
        hosts
            .map(|host| Ok(host.docker(&words)?.lines().count()))
            .sum()
    }
}

fn file_with(data: &str) -> Result<tempfile::NamedTempFile> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), data)?;
    Ok(file)
}

fn now() -> Result<Duration> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_err(|_| anyhow!("the clock is before 1970"))
}

/// Sleeps until the next time that the clock shows this second of a minute.
fn sleep_until_second(second: f64) -> Result<()> {
    let left = (second - now()?.as_secs_f64()).rem_euclid(MINUTE.as_secs_f64());
    thread::sleep(Duration::from_secs_f64(left));
    Ok(())
}
