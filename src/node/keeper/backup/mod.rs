//! Backups in restic's format.
//!
//! The repository is used by a *worker*: a child process that runs one job. Its memory is returned when it ends, and
//! its failure cannot interrupt fencing.
//!
//! | module | subject |
//! | --- | --- |
//! | `worker`, `error` | the child process, and its failures |
//! | `repository` | opening it, and listing and deleting snapshots |
//! | `archive`, `source`, `walk`, `restore` | writing and reading snapshots |
//! | `checksum` | what a snapshot must contain |
//! | `resumption` | interrupted restores |
//! | `inbox` | the cluster's state |
//! | `integrity` | lost and damaged packs |
//! | `prune`, `empty_tree` | deleting unused data, and the one file that confuses that |
//! | `storage`, `s3`, `remote`, `retry` | where its files are |

mod archive;
pub(crate) mod checksum;
mod empty_tree;
mod error;
pub(crate) mod inbox;
mod integrity;
mod prune;
pub(crate) mod remote;
mod repository;
mod restore;
pub(crate) mod resumption;
mod retry;
mod s3;
mod source;
pub(crate) mod storage;
#[cfg(test)]
mod tests;
mod walk;
mod worker;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use flotilla_keeper_decisions::jobs;
use flotilla_protocol::keeper::{
    Consistency, Job, Location, Outcome, Peer, STATE_DIRECTORY, Source,
};

use self::archive::Staged;
use self::worker::Order;
pub use self::worker::run_worker;
use crate::capture::{Stages, capture};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::host::{clock, files, hook};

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
/// These make the C library return large buffers to the kernel when they are freed.
const ALLOCATOR_SETTINGS: [(&str, &str); 2] = [
    ("MALLOC_ARENA_MAX", "2"),
    ("MALLOC_MMAP_THRESHOLD_", "262144"),
];
const POLL_INTERVAL: Duration = Duration::from_millis(20);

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
    let take_turn = || context.stages.take([BACKGROUND.to_owned()]);
    match job {
        Job::Backup(repository, sources) => {
            let _claim = context
                .stages
                .take(sources.keys().map(|it| format!("{STAGES}/{it}")));
            // There is no use in holding the writers for a repository that cannot be opened.
            order.job = Job::Probe(repository.clone());
            work(context, id, &order)?;
            order.job = job.clone();
            // A hook may hang, so it runs while other volumes can take their turns.
            for (volume, source) in sources {
                if let Consistency::Hook(command) = &source.consistency {
                    hook::run(&context.host, volume, command, || {
                        check_wanted(context, id).is_ok()
                    })?;
                }
            }
            let _turn = take_turn();
            check_wanted(context, id)?;
            order.staged = stage(context, sources)?;
            work(context, id, &order)
        }
        Job::Restore(_, volume, _) => {
            let _claim = context.stages.take([format!("{RESTORED}/{id}")]);
            let directory = context.host.beside_volumes(RESTORED)?.join(id);
            if let Ok(Some(outcome)) = files::load(&directory.join(COMPLETE)) {
                return Ok(outcome);
            }
            resumption::take(&context.host, volume, &directory)?;
            fs::create_dir_all(&directory)?;
            let file_system = files::FileSystem::before_writes(&directory)?;
            order.target = Some((directory.clone(), context.host.ids()?));
            let outcome = work(context, id, &order).inspect_err(|_| {
                if directory.join(restore::SNAPSHOT).exists() {
                    // Otherwise the next restore starts again.
                    let _ = resumption::keep(&context.host, volume, &directory);
                }
            })?;
            file_system.sync()?;
            files::save(&directory.join(COMPLETE), &outcome)?;
            Ok(outcome)
        }
        Job::SaveState(..) => {
            let _turn = take_turn();
            let volume = Path::new(STATE_DIRECTORY);
            let outcome = work(context, id, &order);
            // It contains the cluster's key.
            inbox::clear(volume)?;
            outcome
        }
        Job::Verify(..) | Job::Prune(_) | Job::PruneInPlace(_) => {
            let _turn = take_turn();
            work(context, id, &order)
        }
        _ => work(context, id, &order),
    }
}

fn stage(
    context: &Context,
    sources: &BTreeMap<String, Source>,
) -> Result<BTreeMap<String, Staged>> {
    let host = &context.host;
    let mut stages = Stages::new();
    let mut identities = Vec::new();
    for (name, source) in sources {
        let volume = match source.accepts_new_directory {
            true => host.accept_volume(name)?,
            false => host.volume(name)?,
        };
        if volume.is_replaced {
            return Err(Error::ReplacedDirectory(name.clone()));
        }
        let mut stage = host.stage(STAGES, name, &volume, source.check_interval)?;
        stage.may_be_partial = true;
        stages.insert(name.clone(), stage);
        identities.push(volume.identity);
    }
    let options = sources.values().map(|it| &it.consistency);
    let captured = capture(context, &mut stages, options, &mut Duration::default())?;
    // Its standby may have been promoted, and this snapshot would then pass for the latest data.
    let expired =
        context.with_situation(|(_, it)| it.iter().find(|it| sources.contains_key(*it)).cloned());
    expired.map_or(Ok(()), |it| Err(Error::Fenced(it)))?;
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
    let input = worker.stdin.take();
    let output = worker.stdout.take();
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
        let mut is_wanted = true;
        while is_wanted && !exchange.is_finished() {
            thread::sleep(POLL_INTERVAL);
            is_wanted = check_wanted(context, id).is_ok() && order.remote.iter().all(has_server);
        }
        worker.kill()?;
        let status = worker.wait()?;
        match exchange.join() {
            Ok(Ok(result)) => result.map_err(Error::Reported),
            _ if is_wanted => Err(Error::WorkerEnded(status)),
            _ => Err(Error::Cancelled),
        }
    })
}

fn check_wanted(context: &Context, id: &str) -> Result<()> {
    match context.configuration().jobs.contains_key(id) {
        true => Ok(()),
        false => Err(Error::Cancelled),
    }
}
