//! The instructions and allocations of the manager's hot paths, as valgrind counts them. `.ci/gates` runs this.
//!
//! Fails if a count is more than a tenth above the one in `gates.txt`. `UPDATE=1` writes that file.

#![expect(
    clippy::disallowed_methods,
    reason = "the bench runs a real process in real time"
)]

use std::fmt::Write as _;
use std::fs;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use integration::bench::{self, Client, Stream, Table};
use integration::fake_engine::{Fleet, Spec, WITHOUT_DISK_CHECKS};
use integration::flotilla::Flotilla;
use integration::{install, wait};
use tempfile::TempDir;

const RECORD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/gates.txt");
const BOUND: f64 = 1.1;
/// The smallest count of these rounds is taken. The first one also fills caches.
const ROUNDS: usize = 3;
/// Time for which the cost of timers and probes is measured.
const IDLE: Duration = Duration::from_secs(5);
const ENGINES: usize = 4;
const CONTAINERS: usize = 50;
/// The allocator's entry points.
const ALLOCATORS: [&str; 3] = [
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "mi_realloc_aligned",
];

/// A name, the number of repetitions in a round, and one repetition.
type Path = (&'static str, u32, fn(&mut Counted) -> Result<()>);

const PATHS: [Path; 8] = [
    ("ping", 500, |it| it.get("/_ping")),
    ("list", 30, |it| it.get("/containers/json")),
    ("list-of-a-project", 150, |it| it.get(OF_A_PROJECT)),
    ("info", 30, |it| it.get("/info")),
    ("images", 100, |it| it.get("/images/json")),
    ("inspect", 100, Counted::inspect),
    ("event", 300, Counted::event),
    ("create-start-remove", 20, Counted::life),
];
const OF_A_PROJECT: &str =
    "/containers/json?filters=%7B%22label%22%3A%5B%22com.docker.compose.project%3Dp0%22%5D%7D";

fn main() -> ExitCode {
    bench::main(|table| {
        let mut counted = Counted::start()?;
        let mut record = String::new();
        // The first seconds still include startup work.
        let idle = counted.idle().and_then(|_| counted.idle())?;
        for path in PATHS {
            let counts = counted.least(path, idle)?;
            writeln!(record, "{} {:.0} {:.0}", path.0, counts[0], counts[1])?;
        }
        if std::env::var_os("UPDATE").is_some() {
            fs::write(RECORD, &record)?;
        }
        judge(table, &fs::read_to_string(RECORD)?, &record)
    })
}

fn judge(table: &mut Table, recorded: &str, now: &str) -> Result<()> {
    for (column, unit) in [(1, "instructions"), (2, "allocations")] {
        table.part(unit, ["recorded", "now", "ratio"]);
        for (name, ..) in PATHS {
            let before = metric(recorded, name, column)?;
            let now = metric(now, name, column)?;
            table.at_most(
                name,
                &before.to_string(),
                &now.to_string(),
                now / before,
                BOUND,
            );
        }
    }
    Ok(())
}

fn metric(record: &str, name: &str, column: usize) -> Result<f64> {
    let mut rows = record
        .lines()
        .map(|line| line.split(' ').collect::<Vec<_>>());
    let metric = rows
        .find(|row| row[0] == name)
        .and_then(|row| row.get(column)?.parse().ok());
    metric.with_context(|| format!("{name} is not recorded: UPDATE=1 does that"))
}

/// A manager under callgrind, with a client.
struct Counted {
    client: Client,
    events: Option<Stream>,
    manager: Flotilla,
    fleet: Fleet,
    /// A container of the first engine.
    id: String,
    dumps: (TempDir, usize),
}

impl Counted {
    fn start() -> Result<Self> {
        let fleet = Fleet::start(&Spec {
            labelled: true,
            ..Spec::sized(ENGINES, CONTAINERS)
        })?;
        let dir = tempfile::tempdir()?;
        // A long node timeout keeps engines from being marked as down under valgrind. Sampling for graphs comes in
        // bursts that can cover all rounds of a path, so it cannot be subtracted as idle work.
        let mut manager = Flotilla::prepared(
            fleet.endpoints(),
            &[
                "--log=warn",
                "--node-timeout=60s",
                "--sample-interval=off",
                WITHOUT_DISK_CHECKS,
            ],
        )?;
        manager.run_under(callgrind(&dir)?);
        manager.start_again()?;
        let counted = Self {
            client: Client::connect(&manager.unix())?,
            events: None,
            id: fleet.engines()[0].ids().remove(0),
            manager,
            fleet,
            dumps: (dir, 0),
        };
        let is_read = || Ok(counted.fleet.inspects() >= (ENGINES * CONTAINERS) as u64);
        wait::until_true(
            "a manager that knows its containers",
            Duration::from_secs(300),
            is_read,
        )?;
        counted.tell("instrumentation on").map(|()| counted)
    }

    /// Returns the instructions and allocations of a second without requests.
    fn idle(&mut self) -> Result<[f64; 2]> {
        let (counts, seconds) = self.count(|_| {
            std::thread::sleep(IDLE);
            Ok(())
        })?;
        Ok(counts.map(|count| count / seconds))
    }

    /// Returns the instructions and allocations of one repetition, minus the cost of timers and probes, which grows
    /// with elapsed time.
    fn least(&mut self, (_, repetitions, work): Path, idle: [f64; 2]) -> Result<[f64; 2]> {
        let mut least = [f64::MAX; 2];
        for _ in 0..ROUNDS {
            let (counts, seconds) = self.count(|it| (0..repetitions).try_for_each(|_| work(it)))?;
            let each = |at: usize| (counts[at] - idle[at] * seconds) / f64::from(repetitions);
            least = [0, 1].map(|at| least[at].min(each(at)));
        }
        self.events = None;
        Ok(least)
    }

    /// Returns the counts during `work`, and its seconds.
    fn count(&mut self, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<([f64; 2], f64)> {
        self.tell("zero")?;
        let started = Instant::now();
        work(self)?;
        let seconds = started.elapsed().as_secs_f64();
        Ok((counts(&self.dump()?)?.map(|count| count as f64), seconds))
    }

    fn get(&mut self, path: &str) -> Result<()> {
        let response = self.client.get(&format!("/v1.51{path}"), 200)?;
        ensure!(response.trim_ascii() != b"[]", "{path} finds nothing");
        Ok(())
    }

    fn inspect(&mut self) -> Result<()> {
        self.get(&format!("/containers/{}/json", self.id))
    }

    /// Passes one event from an engine to a client.
    fn event(&mut self) -> Result<()> {
        let events = match &mut self.events {
            Some(events) => events,
            none => none.insert(Client::connect(&self.manager.unix())?.follow("/v1.51/events")?),
        };
        self.fleet.engines()[0].tell(&self.id, "top", ("by", "gates"));
        events.line().map(drop)
    }

    fn life(&mut self) -> Result<()> {
        let body = br#"{"Image":"busybox","Cmd":["sleep","600"],"HostConfig":{"Memory":67108864}}"#;
        self.client
            .request("POST", "/v1.51/containers/create?name=it", body, 201)?;
        self.client
            .request("POST", "/v1.51/containers/it/start", b"", 204)?;
        self.client
            .request("DELETE", "/v1.51/containers/it?force=1", b"", 204)
            .map(drop)
    }

    fn dump(&mut self) -> Result<String> {
        self.tell("dump")?;
        self.dumps.1 += 1;
        Ok(fs::read_to_string(
            self.dumps.0.path().join(format!("counts.{}", self.dumps.1)),
        )?)
    }

    /// Gives callgrind a command, and returns once it is done.
    fn tell(&self, command: &str) -> Result<()> {
        let pid = self.manager.pid().context("the manager has ended")?;
        let output = Command::new("vgdb")
            .arg(format!("--pid={pid}"))
            .args(command.split(' '))
            .output()?;
        ensure!(output.status.success(), "{command}: {output:?}");
        Ok(())
    }
}

/// Returns the command that runs a manager. With one worker, no thread spins while it waits for another.
fn callgrind(dir: &TempDir) -> Result<Vec<String>> {
    let valgrind = install::valgrind()?;
    Ok(vec![
        "env".to_owned(),
        "TOKIO_WORKER_THREADS=1".to_owned(),
        valgrind.display().to_string(),
        "--tool=callgrind".to_owned(),
        "--instr-atstart=no".to_owned(),
        "--compress-strings=no".to_owned(),
        format!("--callgrind-out-file={}/counts", dir.path().display()),
    ])
}

/// Reads a dump. In it a line `cfn=NAME` names a function that was called, and the next one begins with `calls=NUMBER`.
fn counts(dump: &str) -> Result<[u64; 2]> {
    let number = |line: &str, key: &str| {
        line.strip_prefix(key)?
            .split(' ')
            .next()?
            .parse::<u64>()
            .ok()
    };
    let instructions = dump.lines().find_map(|line| number(line, "totals: "));
    let allocates = |line: &str| {
        line.strip_prefix("cfn=")
            .is_some_and(|name| ALLOCATORS.contains(&name))
    };
    let calls = dump
        .lines()
        .zip(dump.lines().skip(1))
        .filter(|(line, _)| allocates(line));
    let allocations = calls.filter_map(|(_, next)| number(next, "calls=")).sum();
    ensure!(
        allocations > 0,
        "no call of {ALLOCATORS:?}: is it another allocator?"
    );
    Ok([instructions.context("a dump without totals")?, allocations])
}
