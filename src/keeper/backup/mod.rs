//! Backups in restic's format.
//!
//! The repository is used by a *worker*: a child process that runs one job. Its memory is returned when it ends, and
//! its failure cannot interrupt fencing.
//!
//! | module | subject |
//! | --- | --- |
//! | `repository` | opening it, and listing and deleting snapshots |
//! | `archive`, `restore` | writing and reading snapshots |
//! | `checksum` | what a snapshot must contain |
//! | `storage`, `s3`, `remote` | where its files are |

mod archive;
pub(crate) mod checksum;
pub(crate) mod remote;
mod repository;
mod restore;
mod s3;
pub(crate) mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use flotilla_agent::identity::Identity;
use flotilla_keeper_decisions::jobs;
use flotilla_switch_protocol::keeper::{INBOX, Job, Location, Outcome, Peer, Repository, Source};
use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::{Deserialize, Serialize};

use self::archive::Staged;
use self::repository::Access;
use self::storage::{Directory, Storage};
use crate::capture::{Stages, capture};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::host::{clock, files, own_file};
use crate::replica::store::TREE;
use crate::tree::{IdMap, remove_all};

/// The subcommand that runs a worker.
pub const WORKER_COMMAND: &str = "worker";
/// The directory of the stages.
pub(crate) const STAGES: &str = "backup-stages";
/// The directory of restored snapshots, by job.
pub(crate) const RESTORED: &str = "restored";
/// The claim that jobs take turns on if nobody is waiting for their data.
const BACKGROUND: &str = "background";
/// The file that marks a complete restore, with its outcome.
const COMPLETE: &str = "outcome.json";
/// A worker has buffers for each CPU that it may use.
const MAX_CPUS: usize = 2;
/// These make the C library return large buffers to the kernel when they are freed.
const ALLOCATOR_SETTINGS: [(&str, &str); 2] = [
    ("MALLOC_ARENA_MAX", "2"),
    ("MALLOC_MMAP_THRESHOLD_", "262144"),
];
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The input of a worker.
#[derive(Serialize, Deserialize)]
struct Order {
    job: Job,
    /// The host name in snapshots. Each cluster deletes only its own.
    host_name: String,
    /// This keeper's private key and the repository's node, if that is another one.
    remote: Option<([u8; 32], Peer)>,
    staged: BTreeMap<String, Staged>,
    /// The directory that a restore fills, and the mapping of its owners.
    target: Option<(PathBuf, IdMap)>,
}

/// Runs a job that uses the repository.
pub(crate) fn run(context: &Context, id: &str, job: &Job) -> Result<Outcome> {
    let configuration = context.configuration();
    let remote = match job.location() {
        Some(Location::Directory { node, .. }) if *node != configuration.node => {
            Some((context.seed, context.peer(node)?))
        }
        _ => None,
    };
    let mut order = Order {
        job: job.clone(),
        host_name: format!("flotilla-{:.8}", configuration.cluster),
        remote,
        staged: BTreeMap::new(),
        target: None,
    };
    let is_urgent = matches!(job, Job::Connect(..) | Job::List(..) | Job::Restore(..));
    let _turn = (!is_urgent).then(|| context.stages.take([BACKGROUND.to_owned()]));
    match job {
        Job::Backup(_, sources) => {
            let _claim = context
                .stages
                .take(sources.keys().map(|it| format!("{STAGES}/{it}")));
            check_wanted(context, id)?;
            order.staged = stage(context, sources)?;
            work(context, id, &order)
        }
        Job::Restore(..) => {
            let _claim = context.stages.take([format!("{RESTORED}/{id}")]);
            let directory = context.host.beside_volumes(RESTORED)?.join(id);
            if let Ok(Some(outcome)) = files::load(&directory.join(COMPLETE)) {
                return Ok(outcome);
            }
            remove_all(&directory)?;
            fs::create_dir_all(directory.join(TREE))?;
            order.target = Some((directory.join(TREE), context.host.ids()?));
            let outcome = work(context, id, &order)?;
            files::sync_file_system(&directory)?;
            files::save(&directory.join(COMPLETE), &outcome)?;
            Ok(outcome)
        }
        Job::SaveState(..) => {
            let outcome = work(context, id, &order);
            // It contains the cluster's key.
            remove_all(&own_file(INBOX))?;
            outcome
        }
        _ => work(context, id, &order),
    }
}

fn stage(
    context: &Context,
    sources: &BTreeMap<String, Source>,
) -> Result<BTreeMap<String, Staged>> {
    let (host, mut stages, mut identities) = (&context.host, Stages::new(), Vec::new());
    for (name, source) in sources {
        let volume = match source.accepts_new_directory {
            true => host.accept_volume(name)?,
            false => host.volume(name)?,
        };
        if volume.is_replaced {
            return Err(Error::ReplacedDirectory(name.clone()));
        }
        stages.insert(
            name.clone(),
            host.stage(STAGES, name, &volume, source.check_interval)?,
        );
        identities.push(volume.identity);
    }
    let options = sources.iter().map(|(name, it)| (&**name, &it.consistency));
    let captured = capture(
        context,
        &mut stages,
        &options.collect(),
        &mut Duration::default(),
    )?;
    let time = clock::wall().saturating_sub(clock::since(captured.moment));
    let staged = stages
        .into_iter()
        .zip(identities)
        .map(|((name, stage), identity)| {
            if host.volume(&name)?.identity != identity {
                return Err(Error::ReplacedDuringCopy);
            }
            let directory = (context.configuration().node.clone(), identity);
            Ok((name, Staged::of(&stage, time, directory)))
        });
    staged.collect()
}

/// Runs a worker, and kills it if the job is cancelled or its server has changed.
fn work(context: &Context, id: &str, order: &Order) -> Result<Outcome> {
    check_wanted(context, id)?;
    let mut command = Command::new("/proc/self/exe");
    command.arg(WORKER_COMMAND).envs(ALLOCATOR_SETTINGS);
    let mut worker = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let (input, output) = (worker.stdin.take(), worker.stdout.take());
    thread::scope(|scope| {
        let exchange = scope.spawn(|| {
            input
                .ok_or(io::ErrorKind::BrokenPipe)?
                .write_all(&serde_json::to_vec(order)?)?;
            let output = io::BufReader::new(output.ok_or(io::ErrorKind::BrokenPipe)?);
            io::Result::<Result<Outcome, String>>::Ok(serde_json::from_reader(output)?)
        });
        let has_server = |(_, peer): &(_, Peer)| {
            jobs::server(&context.configuration(), &order.job).as_ref() == Some(peer)
        };
        while !exchange.is_finished()
            && check_wanted(context, id).is_ok()
            && order.remote.iter().all(has_server)
        {
            thread::sleep(POLL_INTERVAL);
        }
        worker.kill()?;
        let status = worker.wait()?;
        match exchange.join() {
            Ok(Ok(result)) => result.map_err(Error::Reported),
            _ => Err(Error::WorkerEnded(status)),
        }
    })
}

fn check_wanted(context: &Context, id: &str) -> Result<()> {
    match context.configuration().jobs.contains_key(id) {
        true => Ok(()),
        false => Err(Error::Cancelled),
    }
}

/// Runs the job on standard input, and writes its result to standard output.
pub fn run_worker() -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    limit_cpus()?;
    let order: Order = serde_json::from_reader(io::stdin().lock())?;
    let result = storage(&order).and_then(|storage| execute(&order, &storage));
    let result = result.map_err(|error| error.to_string());
    io::stdout().write_all(&serde_json::to_vec(&result)?)?;
    io::stdout().flush()
}

fn limit_cpus() -> io::Result<()> {
    let (allowed, mut chosen) = (sched_getaffinity(None)?, CpuSet::new());
    let cpus = (0..CpuSet::MAX_CPU)
        .rev()
        .filter(|cpu| allowed.is_set(*cpu));
    cpus.take(MAX_CPUS).for_each(|cpu| chosen.set(cpu));
    Ok(sched_setaffinity(None, &chosen)?)
}

fn storage(order: &Order) -> io::Result<Arc<dyn Storage>> {
    Ok(match (order.job.location(), &order.remote) {
        (_, Some((seed, peer))) => {
            Arc::new(remote::Remote::new(Identity::new(seed)?, peer.clone()))
        }
        (Some(Location::S3(bucket)), _) => Arc::new(s3::S3::new(bucket)?),
        (Some(Location::Directory { path, .. }), _) => Arc::new(Directory(files::of_host(path))),
        (None, None) => return Err(io::ErrorKind::InvalidInput.into()),
    })
}

fn execute<'a>(order: &'a Order, storage: &Arc<dyn Storage>) -> io::Result<Outcome> {
    let access = |repository: &'a Repository| Access {
        storage: Arc::clone(storage),
        key: &repository.key,
        host_name: &order.host_name,
    };
    let done = |()| Outcome::Done;
    match (&order.job, &order.target) {
        (Job::Connect(_, password), _) => {
            repository::connect(Arc::clone(storage), password).map(Outcome::Key)
        }
        (Job::Backup(repository, sources), _) => {
            archive::save_volumes(&access(repository), sources, order.staged.values())
                .map(Outcome::Snapshots)
        }
        (Job::SaveState(repository, prefix, retention), _) => {
            let inbox = own_file(INBOX);
            let parts = files::names_in(&inbox)?
                .into_iter()
                .filter(|it| it.starts_with(prefix));
            let parts: Vec<_> = parts.map(|name| inbox.join(name)).collect();
            archive::save_state(
                &access(repository),
                &parts,
                &inbox.join("whole"),
                *retention,
            )
            .map(done)
        }
        (Job::List(repository, volume), _) => {
            access(repository).step(|it| it.list(volume).map(Outcome::Snapshots))
        }
        (Job::Restore(repository, volume, snapshot), Some((target, ids))) => access(repository)
            .step(|it| restore::restore(it, volume, snapshot.as_deref(), (target, *ids))),
        (Job::Verify(repository, volume), _) => {
            access(repository).step(|it| restore::verify(it, volume).map(done))
        }
        (Job::Prune(repository), _) => access(repository).step(|it| it.prune(true).map(done)),
        (Job::PruneInPlace(repository), _) => {
            access(repository).step(|it| it.prune(false).map(done))
        }
        (Job::Restore(..) | Job::Flush(_) | Job::Scrub(_) | Job::Install(_), _) => {
            Err(io::ErrorKind::InvalidInput.into())
        }
    }
}
