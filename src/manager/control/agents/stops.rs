//! Coordinates with a keeper that stops containers for a copy. It sees no other stop of them meanwhile, and its own stop
//! looks like a crash.

use std::collections::BTreeSet;

use flotilla_engine::Host;
use flotilla_model::ContainerId;
use flotilla_planner::protection::{backup_directory_step, has_keeper, is_stopped_for_copies};
use flotilla_protocol::keeper::Job;
use flotilla_state::Command;
use futures_util::future::BoxFuture;

use super::Agents;
use super::jobs::KeeperJob;
use crate::engine_calls::stop;
use crate::leader::term::Term;
use crate::{Core, Error};

/// How often a container is stopped again, because the keeper started it before it got the job.
const ATTEMPTS: usize = 3;

impl Agents {
    /// Ensures that no copy starts a container that a client has just stopped.
    pub async fn keep_stopped(&self, host: &Host, id: ContainerId) -> Result<(), Error> {
        keep_stopped(&self.core, host, id).await
    }
}

/// Ensures that no copy starts a container that was just stopped. Waits for a copy in progress.
pub(crate) async fn keep_stopped(core: &Core, host: &Host, id: ContainerId) -> Result<(), Error> {
    match core.view(|view| is_stopped_for_copies(view, id)) {
        true => stop_for_good(core, host, id).await,
        false => Ok(()),
    }
}

fn stop_for_good<'a>(
    core: &'a Core,
    host: &'a Host,
    id: ContainerId,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let term = core.term();
        for _ in 0..ATTEMPTS {
            let job = Job::KeepStopped(id.to_string());
            KeeperJob::run(core, &term, host.info.id, job).await?;
            host.refresh(id).await;
            let container = core.fleet.inventory.get(&id);
            if !container.is_some_and(|it| it.state.is_up()) {
                return Ok(());
            }
            stop(host, id).await;
        }
        Err(Error::Conflict("it keeps being started again".to_owned()))
    })
}

/// Waits for a copy that may have stopped a container. Its keeper then starts the container again.
pub(crate) async fn until_copied(core: &Core, term: &Term, host: &Host, id: ContainerId) {
    if core.view(|view| is_stopped_for_copies(view, id)) {
        let job = Job::Settle(BTreeSet::new());
        // A broken keeper must not keep a container from restarting.
        core.log_failure(KeeperJob::run(core, term, host.info.id, job).await);
    }
}

/// Prepares a move of protected volumes. Afterwards the inventory shows which of their containers should run. Fails
/// if a volume's directory was replaced, because the move would make the replacement its only data.
pub(crate) async fn settle_volumes(
    core: &Core,
    host: &Host,
    volumes: BTreeSet<String>,
) -> Result<(), Error> {
    let node = host.info.id;
    let has_backup = |name: &String| {
        (core.cluster().volume(name)).is_some_and(|it| it.protection.backed_up.is_some())
    };
    if volumes.is_empty()
        || !(core.view(|view| has_keeper(view, node)) || volumes.iter().any(has_backup))
    {
        return Ok(());
    }
    let term = core.term();
    let job = KeeperJob::start(core, &term, node, Job::Settle(volumes.clone()))?;
    job.outcome().await?;
    for name in &volumes {
        record_backup_directory(core, &term, name).await?;
    }
    let users: BTreeSet<_> = core.view(|view| {
        let users = volumes
            .iter()
            .flat_map(|it| view.inventory.mounting(&node, it));
        users
            .map(|it| it.id)
            .filter(|it| is_stopped_for_copies(view, *it))
            .collect()
    });
    for id in users {
        host.refresh(id).await;
    }
    Ok(())
}

/// Commits the directory that a keeper has reported with the result of a job, before the volume or the keeper leaves.
pub(crate) async fn record_backup_directory(
    core: &Core,
    term: &Term,
    name: &str,
) -> Result<(), Error> {
    let step = core.view(|view| {
        let volume = view.cluster.volume(name)?;
        backup_directory_step(&term.agents.keeper_statuses(view), volume)
    });
    let (name, Some(step)) = (name.to_owned(), step) else {
        return Ok(());
    };
    core.commit_in(term, Command::ProtectVolume { name, step })
        .await
        .map(drop)
}
