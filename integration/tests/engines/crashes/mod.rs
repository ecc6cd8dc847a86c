//! Kills the manager repeatedly under load, at chosen steps: nothing is lost or duplicated, no name is stuck, and every
//! container is accounted for.
//!
//! `KILLS` is the number of kills (default 26, twice at each step). `SEED` is the first seed.

mod load;

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use fake_engine::checker::{Action, Contents, Operation, Outcome, PlacementRecord, check};
use flotilla_peers::storage::data_dir::Data;
use flotilla_state::audit;
use integration::cluster::Cluster;
use integration::counter::{Counter, Moment, Watcher};
use integration::flotilla::Flotilla;
use integration::harness::{self, Case, Suite, case};
use integration::lab::{Lab, Spec};
use integration::small_disk::SmallDisk;
use integration::{contents, http, wait};
use raft_store::sim::SeededRng;
use rustix::process::{Pid, Signal, kill_process};

use load::{Load, Order};

const HOSTS: usize = 3;
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a step. If it does not occur, the manager is killed anyway.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn suite() -> Suite {
    Suite::new("crashes", Spec::hosts(HOSTS), cases())
}

fn cases() -> Vec<Case> {
    vec![
        case("a_manager_killed_at_any_step_loses_nothing", killed),
        case("fifty_creates_of_one_name_have_one_winner", one_name),
        case("a_full_disk_refuses_and_loses_nothing", full_disk),
        case("a_damaged_log_is_refused_and_left_as_it_is", damaged_log),
    ]
}

/// The step at which the manager is killed: a moment of an engine request with this beginning and end; `None` for any
/// time.
type Step = Option<(&'static str, &'static str, Moment)>;

const STEPS: [Step; 13] = [
    Some(("POST /containers/create", "", Moment::Arrived)),
    Some(("POST /containers/create", "", Moment::Passed)),
    Some(("POST /containers/create", "", Moment::Responded)),
    Some(("POST /containers/create", "", Moment::Returned)),
    Some(("POST /containers/", "/rename", Moment::Arrived)),
    Some(("POST /containers/", "/rename", Moment::Passed)),
    Some(("POST /containers/", "/rename", Moment::Responded)),
    Some(("DELETE /containers/", "", Moment::Arrived)),
    Some(("DELETE /containers/", "", Moment::Responded)),
    Some(("DELETE /containers/", "", Moment::Returned)),
    Some(("POST /containers/", "/start", Moment::Arrived)),
    Some(("POST /containers/", "/start", Moment::Responded)),
    None,
];

/// Waits for a step, and kills the manager there.
#[derive(Debug, Default)]
struct Trap {
    step: Step,
    /// Number of times that the step may pass first.
    skip: u64,
    /// The manager's process ID while the trap is set.
    pid: Option<u32>,
}

impl Trap {
    /// Returns true if the request continues.
    fn passes(&mut self, moment: Moment, request: &str) -> bool {
        let is_target = self.step.is_some_and(|(begin, end, at)| {
            at == moment && request.starts_with(begin) && request.ends_with(end)
        });
        if !is_target {
            return true;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return true;
        }
        let Some(pid) = self.pid.take() else {
            return true;
        };
        kill(pid);
        false
    }
}

/// Kills the manager. It is our child and was not waited for yet, so its process ID cannot be reused.
fn kill(pid: u32) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // It may be dead already, which is fine.
        let _ = kill_process(pid, Signal::KILL);
    }
}

fn killed(lab: &Lab) -> Result<()> {
    let kills = harness::number("KILLS", 2 * STEPS.len() as u64)?;
    let first = harness::number("SEED", 1)?;
    let trap: Arc<Mutex<Trap>> = Arc::default();
    let watcher: Watcher = {
        let trap = Arc::clone(&trap);
        Arc::new(move |moment, request| lock(&trap).passes(moment, request))
    };
    let counters = lab
        .hosts()
        .iter()
        .map(|host| Counter::watched(&host.tcp(), Arc::clone(&watcher)));
    let counters = counters.collect::<Result<Vec<_>>>()?;
    let endpoints: Vec<_> = counters.iter().map(Counter::endpoint).collect();
    let mut cluster = Cluster::of(&endpoints, &[])?;
    let order = Arc::new(Order::default());
    let mut done = Vec::new();
    let mut sprung = 0;
    for (seed, step) in (first..first + kills).zip(STEPS.into_iter().cycle()) {
        let mut rng = SeededRng::new(seed);
        let load = Load::begin(&cluster.manager.unix(), seed, &order);
        let pid = cluster.manager.pid().context("the manager does not run")?;
        sprung += u64::from(kill_at(&trap, step, pid, &mut rng));
        done.extend(load.end()?);
        cluster.manager.kill()?;
        cluster.manager.start_again()?;
        cluster.wait_until_ready(HOSTS)?;
        wait_until_consistent(&mut cluster, lab, &done)
            .with_context(|| format!("killed at {step:?}; again with SEED={seed} KILLS=1"))?;
        done.extend(clear(&cluster, &order)?);
    }
    wait_until_consistent(&mut cluster, lab, &done)?;
    let count = |is: fn(&Outcome) -> bool| done.iter().filter(|done| is(&done.outcome)).count();
    println!(
        "{kills} kills, {sprung} of them at their very step; of {} requests {} were done, {} refused, and {} never answered",
        done.len(),
        count(|outcome| matches!(outcome, Outcome::Done { .. })),
        count(|outcome| matches!(outcome, Outcome::Refused { .. })),
        count(|outcome| *outcome == Outcome::Unknown),
    );
    ensure!(
        sprung * 2 >= kills,
        "only {sprung} of {kills} kills hit their step"
    );
    Ok(())
}

/// Kills the manager at the step, or anywhere if the step does not occur. Returns true if it occurred.
fn kill_at(trap: &Mutex<Trap>, step: Step, pid: u32, rng: &mut SeededRng) -> bool {
    *lock(trap) = Trap {
        step,
        skip: rng.below(6),
        pid: Some(pid),
    };
    let timeout = match step {
        Some(_) => STEP_TIMEOUT,
        None => Duration::from_millis(rng.below(1500)),
    };
    let deadline = Instant::now() + timeout;
    while lock(trap).pid.is_some() && Instant::now() < deadline {
        thread::sleep(Duration::from_micros(200));
    }
    let left = lock(trap).pid.take();
    if let Some(pid) = left {
        kill(pid);
    }
    left.is_none() || step.is_none()
}

/// Waits until the clients' responses, the reservations and the engines agree. This may take a while, because engines
/// finish the requests of a dead manager.
fn wait_until_consistent(cluster: &mut Cluster, lab: &Lab, done: &[Operation]) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        cluster.manager.stop()?;
        let reservations = reservations(&cluster.manager.data())?;
        let there = there(lab)?;
        cluster.manager.start_again()?;
        cluster.wait_until_ready(HOSTS)?;
        let wrong = check(done, &reservations, &there);
        if wrong.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!(
                "{}",
                wrong.join(
                    "
"
                )
            );
        }
        thread::sleep(Duration::from_millis(500));
    }
}

/// Reads the reservations from the log of a stopped manager, and audits the log.
fn reservations(data: &std::path::Path) -> Result<Vec<PlacementRecord>> {
    let data = Data::open(data)?;
    let state = data.store.view();
    let broken: Vec<_> = audit(&state).iter().map(ToString::to_string).collect();
    ensure!(
        broken.is_empty(),
        "the state is broken: {}",
        broken.join("; ")
    );
    let name = |id| {
        state
            .node(id)
            .map_or_else(String::new, |node| node.name.to_string())
    };
    let reservations = state
        .placements()
        .map(|placement| PlacementRecord {
            request: placement.request.to_string(),
            name: placement.name.clone(),
            node: name(placement.node),
            container: placement.container.map(|id| id.to_string()),
            ..PlacementRecord::default()
        })
        .collect();
    // Only now is the log closed, so that the next manager can open it.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    runtime.block_on(data.store.shutdown());
    Ok(reservations)
}

/// Returns the contents of all engines.
fn there(lab: &Lab) -> Result<Vec<Contents>> {
    lab.hosts().iter().map(contents::of).collect()
}

/// Removes all containers through the manager, which shows that none of their names is stuck.
fn clear(cluster: &Cluster, order: &Order) -> Result<Vec<Operation>> {
    let list = http::get(
        &cluster.manager.unix(),
        "/containers/json?all=1",
        WAIT_TIMEOUT,
    )?
    .json()?;
    let mut done = Vec::new();
    for item in list.as_array().context("no list of containers")? {
        let id = item["Id"].as_str().context("no id")?.to_owned();
        let path = format!("/containers/{id}?force=1");
        let begun = order.next();
        let reply = http::request(&cluster.manager.unix(), "DELETE", &path, b"", WAIT_TIMEOUT)?;
        ensure!(
            reply.status == 204,
            "{id} cannot be removed: {}",
            reply.text()
        );
        done.push(Operation {
            begun,
            ended: order.next(),
            action: Action::Remove { container: id },
            outcome: Outcome::Done { made: None },
        });
    }
    Ok(done)
}

/// Exactly one of many creates with the same name succeeds. The others get the engine's conflict message, which names
/// the owner.
fn one_name(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let endpoint = cluster.manager.unix();
    let creates: Vec<_> = (0..50)
        .map(|_| {
            let endpoint = endpoint.clone();
            thread::spawn(move || {
                let body = br#"{"Image":"busybox"}"#;
                http::request(
                    &endpoint,
                    "POST",
                    "/containers/create?name=one",
                    body,
                    WAIT_TIMEOUT,
                )
            })
        })
        .collect();
    let mut winners = Vec::new();
    let mut refusals = Vec::new();
    for create in creates {
        let reply = create
            .join()
            .map_err(|_| anyhow::anyhow!("a client panicked"))??;
        let json = reply.json()?;
        match reply.status {
            201 => winners.push(json["Id"].as_str().context("no id")?.to_owned()),
            409 => refusals.push(json["message"].as_str().context("no message")?.to_owned()),
            status => bail!("{status}: {}", reply.text()),
        }
    }
    ensure!(
        winners.len() == 1 && refusals.len() == 49,
        "{} winners",
        winners.len()
    );
    let expected = format!(
        "Conflict. The container name \"/one\" is already in use by container \"{}\". You have to remove (or rename) that \
         container to be able to reuse that name.",
        winners[0]
    );
    ensure!(
        refusals.iter().all(|text| *text == expected),
        "{refusals:?}"
    );
    wait::until_true("the winner to be listed", WAIT_TIMEOUT, || {
        Ok(cluster
            .run("ps -aq --no-trunc --filter name=one")?
            .ok()?
            .trim()
            == winners[0])
    })
}

/// On a full disk, creates that cannot be recorded are rejected. Existing containers are kept, and the manager recovers
/// once space is freed.
fn full_disk(lab: &Lab) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::at(dir.path())?;
    let mut manager = Flotilla::start_on(dir.path(), &lab.endpoints())?;
    let create = |manager: &Flotilla, name: &str| {
        let path = format!("/containers/create?name={name}");
        http::request(
            &manager.unix(),
            "POST",
            &path,
            br#"{"Image":"busybox"}"#,
            WAIT_TIMEOUT,
        )
    };
    let kept = create(&manager, "kept")?;
    ensure!(kept.status == 201, "{}", kept.text());
    disk.fill()?;
    let mut created = vec!["kept".to_owned()];
    let error_text = loop {
        // The log file has some free space before it must grow.
        let name = format!("more-{}", created.len());
        let reply = create(&manager, &name)?;
        match reply.status {
            201 => created.push(name),
            _ => break reply,
        }
        ensure!(created.len() < 20_000, "the disk is never full");
    };
    ensure!(
        error_text.status == 503
            && error_text
                .text()
                .contains("the disk of this manager is full"),
        "{} {}",
        error_text.status,
        error_text.text()
    );
    let list = http::get(&manager.unix(), "/containers/json?all=1", WAIT_TIMEOUT)?;
    let listed = list.json()?.as_array().map_or(0, Vec::len);
    ensure!(
        listed == created.len(),
        "{listed} listed, {} made",
        created.len()
    );
    disk.free_space()?;
    wait::until_true("room to be found", WAIT_TIMEOUT, || {
        let reply = create(&manager, "after")?;
        Ok(reply.status == 201 || reply.text().contains("already in use"))
    })?;
    manager.kill()?;
    let reservations = reservations(dir.path())?;
    for name in created.iter().map(String::as_str).chain(["after"]) {
        ensure!(
            reservations
                .iter()
                .any(|reservation| reservation.name == name),
            "{name} is lost"
        );
    }
    manager.start_again()?;
    manager.stop()
}

/// The manager refuses to start on a truncated or altered log, and explains what to do. It starts again when the log is
/// restored, or moved away as the message says.
fn damaged_log(lab: &Lab) -> Result<()> {
    let mut cluster = Cluster::over(lab)?;
    cluster.run("network create front")?.ok()?;
    cluster
        .run("create --name kept --network front busybox sleep 600")?
        .ok()?;
    cluster.manager.kill()?;
    let log = cluster.manager.data().join("log.redb");
    let whole = std::fs::read(&log)?;
    let mut flipped = whole.clone();
    // Damage every copy of the encrypted entries, because old copies are no longer read.
    let prefix = br#"{"format":"encrypted by a newer version"}"#;
    let copies: Vec<_> = (prefix.len()..whole.len() - 1)
        .filter(|at| whole[..*at].ends_with(prefix))
        .collect();
    ensure!(!copies.is_empty(), "the reservation is not in the log");
    for at in copies {
        flipped[at + 1] ^= 1;
    }
    let mut advice = String::new();
    for damaged in [&whole[..whole.len() / 2], &flipped] {
        std::fs::write(&log, damaged)?;
        let output = match cluster.manager.start_again() {
            Ok(()) => bail!("the manager started on a damaged log"),
            Err(error) => format!("{error:#}"),
        };
        ensure!(
            output.contains("is damaged") && output.contains("restore"),
            "{output}"
        );
        ensure!(
            std::fs::read(&log)? == damaged,
            "the damaged log was changed"
        );
        advice = output;
    }
    std::fs::write(&log, &whole)?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(HOSTS)?;
    let listed = cluster.run("ps -a --format {{.Names}}")?.ok()?;
    ensure!(listed.trim() == "kept", "{listed}");
    // Continue without a backup.
    cluster.manager.stop()?;
    let command = advice.split('`').find(|words| words.starts_with("mv "));
    let done = std::process::Command::new("sh")
        .args(["-c", command.context("no command is given")?])
        .status()?;
    ensure!(done.success() && !log.exists(), "{advice}");
    cluster.manager.start_again()?;
    cluster.wait_until_ready(HOSTS)?;
    let node = cluster.node_of("kept")?;
    let refused = cluster.flotilla(&format!("node rm {node}"))?.error_text()?;
    ensure!(
        refused.contains("has 1 container of the cluster"),
        "{refused}"
    );
    // Its network also exists, even for a new container.
    cluster.run("start kept")?.ok()?;
    cluster.run("run --rm --network front busybox true")?.ok()?;
    Ok(())
}

fn lock<T>(value: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}
