//! Rotates a secret or config: commits the new data and, if a signal is requested, uploads it to running tasks.
//!
//! **Invariant**: a retried request starts no second update, and reaches the tasks that were missed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_compat::swarm::file_spec::FileSpec;
use api_compat::swarm::task_files::TaskFile;
use api_compat::swarm::task_state::TaskState;
use flotilla_model::admin_api::{RotatedBy, RotatedService, Rotation};
use flotilla_model::{Caller, FileId, Placement, RequestId, ServiceFile, ServiceId, Task};
use flotilla_planner::requests::services::rotation_plan::{may_change, plan, reload_order, trial};
use flotilla_planner::trial::{PERIOD, Trial};
use flotilla_planner::view::View;
use flotilla_planner::view::services;
use flotilla_runtime::clock;
use flotilla_state::{Cluster, Command, NewFile, Object};
use futures_util::future::{BoxFuture, join_all};
use futures_util::{StreamExt as _, stream};
use raft_store::Blob;

use super::Services;
use crate::Error;
use crate::leader::barriers::keys_of;
use crate::leader::log::Proposal;
use crate::services::task_files::WithFiles;

/// The number of tasks of one service that get their files at once.
const MAX_CONCURRENCY: usize = 16;
/// Timeout for one task.
const TIMEOUT: Duration = Duration::from_secs(20);

type RotatedServices = BTreeMap<ServiceId, RotatedService>;

impl Services {
    /// Replaces the data of a secret or config. Services receive it through a rolling update, or in place with
    /// `signal`.
    pub fn rotate_file<'a>(
        &'a self,
        known: &'a ServiceFile,
        data: Vec<u8>,
        signal: Option<&'a str>,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<Rotation, Error>> {
        Box::pin(async move {
            let (new, blob) = self.next_generation(known, data).await?;
            let request = RequestId::from_bytes(clock::random_bytes());
            let decide = |cluster: &Arc<Cluster>| {
                let plan = plan(cluster, caller.team.as_ref(), &new, signal.is_some())?;
                let command = Command::RotateFile {
                    from: known.id,
                    new: new.clone(),
                    rolling: rotated_by(&plan, RotatedBy::Update).collect(),
                };
                let mut proposal = Proposal::new(request, caller.clone(), command);
                proposal.blobs.push(blob.clone());
                Ok::<_, Error>((proposal, plan))
            };
            let (_, plan) = self.core.term().log.decide(decide).await?;
            let missed = match signal {
                Some(signal) => {
                    self.reload_services(&plan, &new, signal, new.id == known.id, caller)
                        .await?
                }
                None => Vec::new(),
            };
            let visible = plan
                .into_iter()
                .filter(|(id, _)| self.is_visible(*id, caller));
            let mut services: Vec<_> = visible.map(|(_, service)| service).collect();
            services.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(Rotation { services, missed })
        })
    }

    /// Returns the object with the new data. It keeps its ID if the data is the same.
    pub(crate) async fn next_generation(
        &self,
        known: &ServiceFile,
        data: Vec<u8>,
    ) -> Result<(NewFile, Blob), Error> {
        let id = match self.core.file_data(known).await? == data {
            true => known.id,
            false => FileId::from_number(u128::from_be_bytes(clock::random_bytes())),
        };
        let spec = FileSpec {
            name: known.name.clone(),
            labels: known.labels.clone(),
            data,
            is_template: known.is_template,
        };
        Ok(self.sealed_file(id, known.kind, spec))
    }

    /// Returns a sentence for each task that was not reached. Fails if the new data has ended a task.
    async fn reload_services(
        &self,
        plan: &RotatedServices,
        new: &NewFile,
        signal: &str,
        is_repeated: bool,
        caller: &Caller,
    ) -> Result<Vec<String>, Error> {
        let services = rotated_by(plan, RotatedBy::Signal);
        let reloads = services.map(|it| self.reload_service(it, new, signal, is_repeated));
        let outcomes = join_all(reloads).await;
        let mut missed = Vec::new();
        for (service, outcome) in rotated_by(plan, RotatedBy::Signal).zip(outcomes) {
            if self.is_visible(service, caller) {
                missed.extend(outcome?);
            } else if !outcome.is_ok_and(|tasks| tasks.is_empty()) {
                missed.push(
                    "another owner's service: not all its tasks have the new data".to_owned(),
                );
            }
        }
        Ok(missed)
    }

    fn is_visible(&self, service: ServiceId, caller: &Caller) -> bool {
        caller.sees(self.core.cluster().owner_of(&Object::Service(service)))
    }

    /// Reloads one task, and the others once that one has kept running.
    async fn reload_service(
        &self,
        service: ServiceId,
        new: &NewFile,
        signal: &str,
        is_repeated: bool,
    ) -> Result<Vec<String>, Error> {
        let failed = || {
            let name = self
                .core
                .cluster()
                .service(service)
                .map(|it| it.name.clone());
            Error::Conflict(format!(
                "a task of service {} has failed with the new data, so the others keep the old data. Every new task gets \
                 the new data: see `docker service ps`, and rotate again with corrected data",
                name.unwrap_or_default()
            ))
        };
        let order = self.core.view(|view| reload_order(view, service));
        if is_repeated && order.is_restarting {
            return Err(failed());
        }
        let mut running = order.running;
        let mut missed = Vec::new();
        while running.len() > 1
            && let Some(first) = running.pop()
        {
            if let Some(why) = self.reload_in_time(&first, new, signal).await {
                missed.push(why);
                continue;
            }
            match self.watch_trial(&first).await {
                Some(Trial::Failed) => return Err(failed()),
                Some(_) => break,
                None => {}
            }
        }
        let rest = running.iter().chain(&order.others);
        let reloads = Vec::from_iter(rest.map(|task| self.reload_in_time(task, new, signal)));
        let reloads = stream::iter(reloads).buffer_unordered(MAX_CONCURRENCY);
        missed.extend(reloads.collect::<Vec<_>>().await.into_iter().flatten());
        Ok(missed)
    }

    /// Returns how a task does in the time after its signal.
    async fn watch_trial(&self, task: &Task) -> Option<Trial> {
        let current = || self.core.view(|view| trial(view, task));
        let has_ended = |_: &Cluster| matches!(current(), None | Some(Trial::Failed));
        let _ = tokio::time::timeout(PERIOD, self.core.until_state(has_ended)).await;
        current()
    }

    async fn reload_in_time(&self, task: &Task, new: &NewFile, signal: &str) -> Option<String> {
        let reload = Box::pin(self.reload_task(task, new, signal));
        let why = match tokio::time::timeout(TIMEOUT, reload).await {
            Ok(done) => done.err()?.to_string(),
            Err(_) => "it has not started, or its node does not respond".to_owned(),
        };
        Some(format!("task {}: {why}", task.id))
    }

    async fn reload_task(&self, task: &Task, new: &NewFile, signal: &str) -> Result<(), Error> {
        let Some(placement) = self.wait_until_started(task).await else {
            return Ok(());
        };
        let cluster = self.core.cluster();
        let (Some(known), Some(id)) = (WithFiles::find(&cluster, &placement), placement.container)
        else {
            return Ok(());
        };
        check_has_file(&cluster, task, new.id)?;
        let host = self.core.fleet.host(&placement.node);
        let host = host.ok_or_else(|| Error::Conflict("its node is not connected".to_owned()))?;
        let reload = async {
            let is_affected = |file: &TaskFile<'_>| may_change(&cluster, new, file);
            let upload = self.upload(&known, placement.node, is_affected).await?;
            let cluster_id = self.core.cluster_id().to_string();
            upload.replace(&host, id, &cluster_id).await?;
            Ok(host.kill_container(&id, Some(signal)).await?)
        };
        let Err(error) = reload.await else {
            return Ok(());
        };
        // A task that has ended meanwhile, as in an update, uses no data, and its successor gets the new one.
        host.refresh(id).await;
        let container = self.core.fleet.inventory.get(&id);
        match host.is_up() && container.is_none_or(|it| !it.state.is_up()) {
            true => Ok(()),
            false => Err(error),
        }
    }

    /// Waits for a start that is in progress, since it may have read the old data. `None` if the task has ended or
    /// starts later.
    async fn wait_until_started(&self, task: &Task) -> Option<Placement> {
        let current = |view: &View<'_>| {
            let task = view.cluster.task(task.service, task.id);
            let task = task.filter(|task| task.is_live() && task.desired >= TaskState::Running)?;
            let placement = Placement::clone(view.placement_of_task(task)?);
            Some((placement, services::observe(view, task).is_up()))
        };
        let observed =
            |view: &View<'_>| current(view).map_or_else(Vec::new, |(it, _)| keys_of(&it));
        let mut found = None;
        let started = self.core.until_view(observed, |view| {
            found = current(view);
            found.as_ref().is_none_or(|(_, is_up)| *is_up)
        });
        started.await;
        found.map(|(placement, _)| placement)
    }
}

/// Fails for a task that an update has not replaced yet, and whose own spec lacks the new data.
fn check_has_file(cluster: &Cluster, task: &Task, file: FileId) -> Result<(), Error> {
    let spec = cluster.spec_of(task).unwrap_or_default();
    match spec.contains(&file.to_string()) {
        true => Ok(()),
        false => Err(Error::Conflict(
            "it has a former spec: finish the update of its service, or roll that back".to_owned(),
        )),
    }
}

fn rotated_by(plan: &RotatedServices, by: RotatedBy) -> impl Iterator<Item = ServiceId> {
    plan.iter()
        .filter(move |(_, one)| one.by == by)
        .map(|(id, _)| *id)
}
