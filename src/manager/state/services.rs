//! Commands for the swarm and its services.
//!
//! These commands only change the desired state. The reconciler in `flotilla-planner` derives the task transitions.
//!
//! **Invariant**: a task's spec is stored as long as the task's record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::{
    FileId, JoinedNetwork, NodeId, Protocol, Scaling, Sealed, Service, ServiceFile, ServiceId,
    ServicePort, Slot, SwarmMode, Task, TaskId, TeamName, Update, UpdateState, VersionedSpec,
};
use serde::{Deserialize, Serialize};

use crate::envelope::PROJECT_DEPLOYS;
use crate::projects::pre_deploy;
use crate::refusal::{Change, Refusal};
use crate::task_ports::TaskPort;
use crate::{Cluster, SAFE_MOVES, SAFE_UPDATES, files, removals, restored, rotation, tasks};

/// The desired state of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredService {
    /// The spec as the client sent it.
    pub spec: String,
    /// The published ports in the order of the spec, with the numbers that the cluster chose.
    #[serde(default)]
    pub ports: Vec<ServicePort>,
    /// The encrypted credentials with which its image is pulled.
    #[serde(default)]
    pub registry_auth: Option<Sealed>,
    /// The secrets and configs that its tasks get.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub files: BTreeSet<FileId>,
    /// The networks that its tasks join.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<JoinedNetwork>,
    /// The state of its autoscaling, if it has the label.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<Box<Scaling>>,
}

/// A change to a service's desired state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceChange {
    /// Its tasks stay as they are, though their number may change.
    Settings(DesiredService),
    /// The current spec is sent again. That resumes a paused update, and keeps the previous spec.
    Unchanged(DesiredService),
    /// Its tasks are replaced.
    Tasks(DesiredService),
    /// The service is a job and runs again.
    JobRun(DesiredService),
    /// Changes a job's spec, starting with its next scheduled run.
    NextJobRun(DesiredService),
    /// Restores the previous spec.
    Rollback {
        /// The human-readable reason.
        why: String,
        /// The cluster triggered the rollback, so the failed spec is not kept as the previous one.
        is_automatic: bool,
    },
}

/// The part of a snapshot about services.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ServiceRecords {
    swarm: Option<SwarmMode>,
    services: Vec<Service>,
    tasks: Vec<Task>,
    old_specs: Vec<(ServiceId, u64, String)>,
    changes: u64,
    files: Vec<ServiceFile>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    task_ports: Vec<(u16, TaskPort)>,
}

impl Cluster {
    /// Returns the swarm, if swarm mode is enabled.
    pub fn swarm(&self) -> Option<&Arc<SwarmMode>> {
        self.swarm.as_ref()
    }

    /// Returns all services, by ID.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    /// Returns the service with this ID.
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.services.get(&id)
    }

    /// Returns true if the service with this ID was removed recently.
    pub fn has_removed_service(&self, id: ServiceId) -> bool {
        self.removed_services.contains_key(&id)
    }

    /// Returns the service with this name.
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.services.get(self.index.service_names.get(name)?)
    }

    /// Returns the services whose names begin with this text.
    pub fn services_by_name_prefix(&self, prefix: String) -> impl Iterator<Item = &Arc<Service>> {
        let from = self.index.service_names.range(prefix.clone()..);
        from.take_while(move |(name, _)| name.starts_with(&prefix))
            .filter_map(|(_, id)| self.services.get(id))
    }

    /// Returns the services whose current spec has this image tag, such as `busybox:latest`.
    pub fn services_with_tag<'a>(&'a self, tag: &'a str) -> impl Iterator<Item = &'a Arc<Service>> {
        let first = (tag.to_owned(), ServiceId::from_number(0));
        let from = self.index.service_tags.range(first..);
        from.take_while(move |(of, _)| of == tag)
            .filter_map(|(_, id)| self.service(*id))
    }

    /// Returns the services whose label names this secret as their TLS certificate. The secret need not exist.
    pub fn services_with_certificate<'a>(
        &'a self,
        secret: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        let first = (secret.to_owned(), ServiceId::from_number(0));
        let from = self.index.service_certificates.range(first..);
        from.take_while(move |(of, _)| of == secret)
            .filter_map(|(_, id)| self.service(*id))
    }

    /// Returns one of the services behind an ingress port.
    pub fn service_at(&self, protocol: Protocol, port: u16) -> Option<&Arc<Service>> {
        self.services_at(protocol, port).next()
    }

    /// Returns the services behind an ingress port. If there are several, all have routes.
    pub fn services_at(
        &self,
        protocol: Protocol,
        port: u16,
    ) -> impl Iterator<Item = &Arc<Service>> {
        let key = (protocol, port);
        let from = self.index.ingress.range((key, ServiceId::from_number(0))..);
        from.take_while(move |(one, _)| *one == key)
            .filter_map(move |(_, id)| self.services.get(id))
    }

    /// Returns all tasks, by service.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values()
    }

    /// Returns the tasks of a service, including terminated ones.
    pub fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        let first = (service, TaskId::from_number(0));
        let from = self.tasks.range(first..);
        from.take_while(move |((of, _), _)| *of == service)
            .map(|(_, task)| task)
    }

    /// Returns the tasks of one slot, including terminated ones.
    pub fn tasks_in(&self, service: ServiceId, slot: Slot) -> impl Iterator<Item = &Arc<Task>> {
        let ids = self.index.tasks_in(service, slot);
        ids.filter_map(move |id| self.task(service, id))
    }

    /// Returns the number of a service's live tasks on each node that has some.
    pub fn live_tasks_by_node(&self, service: ServiceId) -> BTreeMap<NodeId, u64> {
        self.index.live_tasks(service).collect()
    }

    /// Returns a task of a service.
    pub fn task(&self, service: ServiceId, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&(service, id))
    }

    /// Returns the spec of the service from which a task was created.
    pub fn spec_of(&self, task: &Task) -> Option<&str> {
        let service = self.service(task.service);
        let current = service.filter(|one| one.spec.version == task.spec_version);
        let old = || self.old_specs.get(&(task.service, task.spec_version));
        current
            .map(|service| service.spec.text.as_str())
            .or_else(|| old().map(|spec| spec.as_str()))
    }
}

impl Cluster {
    /// Returns an error if a port has another owner, or conflicts with another service. Services may share a host-mode
    /// port unless it is also an ingress port. Only routed services may share an ingress port.
    pub fn check_published_free(
        &self,
        id: ServiceId,
        team: Option<&TeamName>,
        ports: &[ServicePort],
    ) -> Result<(), Refusal> {
        self.check_service_ports(team, ports)?;
        let other = |holder: &&Arc<Service>| holder.id != id;
        for port in ports.iter().filter(|port| port.published != 0) {
            let key = (port.protocol, port.published);
            let shares = |holder: &Service| {
                port.is_routed
                    && holder
                        .ingress(key.0, key.1)
                        .is_some_and(|(_, existing)| existing.is_routed)
            };
            // A stack's rollout may pass a port on. If it fails, it takes that port away first.
            let gives_way = |holder: &Service| {
                self.feature_level() >= PROJECT_DEPLOYS
                    && holder.spec.ingress(key.0, key.1).is_none()
                    && holder.team.as_ref() == team
                    && self.rollout_of(holder.id).is_some()
            };
            let mut holders = self.services_at(key.0, key.1).filter(other);
            if let Some(holder) = holders.find(|holder| !shares(holder) && !gives_way(holder)) {
                return Err(Refusal::IngressTaken {
                    port: port.published,
                    name: holder.name.clone(),
                    service: holder.id,
                });
            }
            crate::routed_containers::check_port(self, id, port)?;
            let publishers = self.index.publishers(key).filter(|_| port.is_ingress);
            let mut publishers = publishers.filter_map(|id| self.service(id));
            if let Some(publisher) = publishers.find(other) {
                return Err(Refusal::HostPortTaken {
                    port: port.published,
                    name: publisher.name.clone(),
                    service: publisher.id,
                });
            }
        }
        Ok(())
    }
}

pub(super) fn set_swarm(
    cluster: &mut Cluster,
    spec: String,
    version: Option<u64>,
) -> Result<Change, Refusal> {
    let known = cluster.swarm.as_deref();
    match (known, version) {
        (Some(_), None) => return Ok(Change::Swarm),
        (None, Some(_)) => return Err(Refusal::NoSwarm),
        (Some(known), Some(version)) if known.version != version => {
            return Err(Refusal::OutOfSequence);
        }
        (None, None) | (Some(_), Some(_)) => {}
    }
    let created_at = known.map_or(cluster.now, |known| known.created_at);
    cluster.swarm = Some(Arc::new(SwarmMode {
        spec,
        version: next_change(cluster),
        created_at,
        updated_at: cluster.now,
    }));
    Ok(Change::Swarm)
}

pub(super) fn leave_swarm(cluster: &mut Cluster, force: bool) -> Result<Change, Refusal> {
    if cluster.swarm.is_none() {
        return Err(Refusal::NoSwarm);
    }
    if !force && !cluster.services.is_empty() {
        let services = cluster.services.len();
        return Err(Refusal::SwarmInUse { services });
    }
    for service in cluster.services.keys().copied().collect::<Vec<_>>() {
        remove_service(cluster, service);
    }
    files::remove_files(cluster);
    cluster.swarm = None;
    Ok(Change::Swarm)
}

pub(super) fn add_service(
    cluster: &mut Cluster,
    id: ServiceId,
    name: String,
    team: Option<TeamName>,
    wanted: DesiredService,
) -> Result<Change, Refusal> {
    if cluster.swarm.is_none() {
        return Err(Refusal::NoSwarm);
    }
    if cluster.services.contains_key(&id) || cluster.removed_services.contains_key(&id) {
        return Ok(Change::Service(id));
    }
    if cluster.service_named(&name).is_some() {
        return Err(Refusal::ServiceNameTaken { name });
    }
    cluster.check_published_free(id, team.as_ref(), &wanted.ports)?;
    files::check_files(cluster, &wanted.files)?;
    let version = next_change(cluster);
    put_service(
        cluster,
        Service {
            id,
            version,
            created_at: cluster.now,
            updated_at: cluster.now,
            name,
            spec: versioned(wanted, version),
            previous: None,
            addresses: Default::default(),
            update: None,
            job_iteration: 0,
            job_began: Some(cluster.now),
            job_planned: None,
            is_in_run: false,
            is_cancelled: false,
            tasks_created: 0,
            task_ports: Vec::new(),
            team,
            recovery: None,
        },
    );
    pre_deploy::require(cluster, id);
    Ok(Change::Service(id))
}

/// Like [`update_service`], for a change that may need the service's pre-deploy command. A rotation never does.
pub(super) fn deploy(
    cluster: &mut Cluster,
    id: ServiceId,
    version: u64,
    change: ServiceChange,
) -> Result<Change, Refusal> {
    let is_needed =
        matches!(change, ServiceChange::Tasks(_)) || pre_deploy::has_failed(cluster, id);
    let is_rollback = matches!(change, ServiceChange::Rollback { .. });
    let spec_version = |cluster: &Cluster| cluster.service(id).map(|service| service.spec.version);
    let before = spec_version(cluster);
    let resumes = restored::confirms_spec(&change);
    let changed = update_service(cluster, id, version, change)?;
    if resumes {
        restored::resume(cluster, id);
    }
    if is_rollback && spec_version(cluster) != before {
        pre_deploy::cancel(cluster, id);
    } else if is_needed {
        pre_deploy::require(cluster, id);
    }
    Ok(changed)
}

pub(super) fn update_service(
    cluster: &mut Cluster,
    id: ServiceId,
    version: u64,
    change: ServiceChange,
) -> Result<Change, Refusal> {
    let before = Service::clone(expect_service(cluster, id)?);
    if before.version != version {
        return Err(Refusal::OutOfSequence);
    }
    let next = cluster.changes + 1;
    let mut service = before.clone();
    let mut rollback = None;
    let mut is_kept = true;
    let runs_now = matches!(change, ServiceChange::JobRun(_));
    let keeps_previous = keeps_previous(cluster, &before, &change);
    service.spec = match change {
        ServiceChange::Settings(wanted) | ServiceChange::Unchanged(wanted) => {
            versioned(wanted, before.spec.version)
        }
        ServiceChange::Tasks(wanted) => versioned(wanted, next),
        ServiceChange::JobRun(wanted) | ServiceChange::NextJobRun(wanted) => {
            service.job_iteration = before.job_iteration.saturating_add(1);
            service.job_began = Some(cluster.now);
            versioned(wanted, next)
        }
        ServiceChange::Rollback { why, is_automatic } => {
            rollback = Some(why);
            is_kept = !is_automatic;
            let service = id;
            let previous = before.previous.clone();
            previous
                .ok_or(Refusal::NoPreviousSpec { service })?
                .restored_after(&before.spec)
        }
    };
    cluster.check_published_free(id, service.team.as_ref(), &service.spec.ports)?;
    // An automatic rollback proceeds even if files are missing. The new tasks then report them.
    if is_kept {
        files::check_files(cluster, &service.spec.files)?;
    }
    cluster.changes = next;
    if service.spec.version != before.spec.version {
        service.is_in_run = runs_now;
        service.is_cancelled = false;
    }
    let is_paused_on_trial = service.spec.version == before.spec.version
        && before
            .update
            .as_ref()
            .is_some_and(|it| it.state == UpdateState::Paused && !it.is_proven);
    if !keeps_previous {
        let leaves_broken = rollback.is_some()
            && cluster.feature_level() >= PROJECT_DEPLOYS
            && has_broken_spec(cluster, &before);
        service.previous = (is_kept && !leaves_broken).then_some(before.spec);
    }
    service.update = match service.job_iteration == before.job_iteration {
        true => new_update(cluster, &service, rollback, is_paused_on_trial),
        false => None,
    };
    service.version = next;
    service.updated_at = cluster.now;
    put_service(cluster, service);
    rotation::forget_retired_files(cluster);
    Ok(Change::Service(id))
}

/// Returns true if a rollback after this change should skip the current spec: it is the same, or its update has failed.
fn keeps_previous(cluster: &Cluster, service: &Service, change: &ServiceChange) -> bool {
    match change {
        ServiceChange::Unchanged(_) => service.previous.is_some(),
        ServiceChange::Settings(_) | ServiceChange::Tasks(_) => {
            cluster.feature_level() >= SAFE_UPDATES && has_broken_spec(cluster, service)
        }
        ServiceChange::JobRun(_)
        | ServiceChange::NextJobRun(_)
        | ServiceChange::Rollback { .. } => false,
    }
}

/// Returns true if a service's spec is nothing to return to, because it has failed or has never run.
pub(crate) fn has_broken_spec(cluster: &Cluster, service: &Service) -> bool {
    service.fallback().is_some()
        || has_failed_trial(cluster, service)
        || cluster.awaits_pre_deploy(service.id)
}

/// Returns true if tasks of the current version have failed or found no node, and none has proven it.
fn has_failed_trial(cluster: &Cluster, service: &Service) -> bool {
    let current = || {
        cluster
            .tasks_of(service.id)
            .filter(|task| service.is_current(task) && task.is_wanted())
    };
    let has_failed =
        current().any(|it| matches!(it.state, TaskState::Failed | TaskState::Rejected));
    let has_no_node = cluster.feature_level() >= PROJECT_DEPLOYS
        && current().any(|task| task.is_waiting())
        && current().all(|task| task.ran_at.is_none());
    let update = service.update.as_ref();
    update.is_some_and(|it| it.state == UpdateState::Updating && !it.is_proven)
        && service
            .previous
            .as_ref()
            .is_some_and(|it| it.version != service.spec.version)
        && (has_failed || has_no_node)
}

pub(super) fn scale_service(
    cluster: &mut Cluster,
    id: ServiceId,
    version: u64,
    replicas: u64,
    why: String,
) -> Result<Change, Refusal> {
    if expect_service(cluster, id)?.version != version {
        return Err(Refusal::OutOfSequence);
    }
    let version = next_change(cluster);
    let now = cluster.now;
    edit_service(cluster, id, |service| {
        service.version = version;
        service.updated_at = now;
        service.spec.scale_to(replicas, why);
    });
    Ok(Change::Service(id))
}

/// Returns the rolling update for tasks with another spec, or `None` if none is needed.
fn new_update(
    cluster: &Cluster,
    service: &Service,
    rollback: Option<String>,
    is_paused_on_trial: bool,
) -> Option<Update> {
    // Tasks that exited on their own keep their desired state. Only the latest in each slot counts.
    let mut slots = BTreeMap::new();
    for task in cluster.tasks_of(service.id).filter(|task| task.is_wanted()) {
        let newest = slots.entry(task.slot).or_insert(task);
        if task.number > newest.number {
            *newest = task;
        }
    }
    slots.retain(|_, task| task.spec_version != service.spec.version);
    if cluster.feature_level() >= SAFE_UPDATES {
        // An old task may still run beside its successor.
        let live = cluster.tasks_of(service.id).filter(|task| task.is_live());
        let outdated = live.filter(|task| task.spec_version != service.spec.version);
        slots.extend(outdated.map(|task| (task.slot, task)));
    }
    let state = match rollback {
        Some(_) => UpdateState::RollbackStarted,
        None => UpdateState::Updating,
    };
    // Without an update, the failed version would count as complete.
    let is_resumed = is_paused_on_trial && cluster.feature_level() >= SAFE_UPDATES;
    (!slots.is_empty() || rollback.is_some() || is_resumed).then(|| Update {
        state,
        started_at: cluster.now,
        completed_at: None,
        message: rollback.unwrap_or_else(|| "update in progress".to_owned()),
        slots: slots.len() as u64,
        failures: 0,
        is_proven: false,
    })
}

/// Removes a service. Its tasks are removed once their containers are.
pub(super) fn remove_service(cluster: &mut Cluster, id: ServiceId) -> Change {
    if let Some(service) = cluster.services.remove(&id) {
        if cluster.feature_level() >= SAFE_MOVES {
            removals::record(&mut cluster.removed_services, id, cluster.now);
        }
        cluster.index.remove_service(&service);
        pre_deploy::cancel(cluster, id);
        keep_old_spec(cluster, &service);
        let tasks: Vec<_> = cluster.tasks_of(id).cloned().collect();
        for task in tasks {
            tasks::set_desired_state(cluster, &task, TaskState::Remove);
        }
        forget_old_specs(cluster, id);
        rotation::forget_retired_files(cluster);
    }
    Change::Service(id)
}

/// Inserts or replaces a service. All such changes must go through here to keep the index consistent.
pub(super) fn put_service(cluster: &mut Cluster, service: Service) {
    let service = Arc::new(service);
    let Some(old) = cluster.services.insert(service.id, Arc::clone(&service)) else {
        cluster.index.add_service(&service);
        return;
    };
    cluster.index.replace_service(&old, &service);
    if old.spec.version != service.spec.version {
        keep_old_spec(cluster, &old);
        forget_old_specs(cluster, old.id);
    }
}

/// Changes a service, if it still exists.
pub(super) fn edit_service(cluster: &mut Cluster, id: ServiceId, edit: impl FnOnce(&mut Service)) {
    if let Some(mut service) = cluster.service(id).map(|known| Service::clone(known)) {
        edit(&mut service);
        put_service(cluster, service);
    }
}

fn keep_old_spec(cluster: &mut Cluster, service: &Service) {
    let key = (service.id, service.spec.version);
    let text = service.spec.text.clone();
    cluster.old_specs.insert(key, Arc::new(text));
}

/// Deletes the earlier specs that no task refers to.
pub(super) fn forget_old_specs(cluster: &mut Cluster, id: ServiceId) {
    let old = cluster.old_specs.range((id, 0)..);
    let old = old.map(|(key, _)| key).take_while(|(of, _)| *of == id);
    let current = cluster.service(id).map(|service| service.spec.version);
    let is_used = |version: u64| {
        let mut tasks = cluster.tasks_of(id);
        current != Some(version) && tasks.any(|task| task.spec_version == version)
    };
    let unused = old.filter(|(_, version)| !is_used(*version));
    for key in unused.cloned().collect::<Vec<_>>() {
        cluster.old_specs.remove(&key);
    }
}

pub(super) fn next_change(cluster: &mut Cluster) -> u64 {
    cluster.changes += 1;
    cluster.changes
}

pub(super) fn expect_service(cluster: &Cluster, id: ServiceId) -> Result<&Service, Refusal> {
    let service = cluster.services.get(&id).map(AsRef::as_ref);
    service.ok_or(Refusal::NoSuchService { service: id })
}

pub(super) fn service_records(cluster: &Cluster) -> ServiceRecords {
    let old = cluster.old_specs.iter();
    ServiceRecords {
        swarm: cluster.swarm.as_deref().cloned(),
        services: cluster.services().map(|one| Service::clone(one)).collect(),
        tasks: cluster.tasks().map(|task| Task::clone(task)).collect(),
        old_specs: old
            .map(|((id, version), text)| (*id, *version, String::clone(text)))
            .collect(),
        changes: cluster.changes,
        task_ports: cluster
            .task_ports
            .iter()
            .map(|(number, owner)| (*number, *owner))
            .collect(),
        files: cluster.files().map(|one| ServiceFile::clone(one)).collect(),
    }
}

pub(super) fn restore_services(cluster: &mut Cluster, records: ServiceRecords) {
    cluster.swarm = records.swarm.map(Arc::new);
    for service in records.services {
        cluster.index.add_service(&service);
        cluster.services.insert(service.id, Arc::new(service));
    }
    for task in records.tasks {
        tasks::put_task(cluster, task);
    }
    for (id, version, text) in records.old_specs {
        cluster.old_specs.insert((id, version), Arc::new(text));
    }
    cluster.changes = records.changes;
    cluster.task_ports = records.task_ports.into_iter().collect();
    files::restore_files(cluster, records.files);
}

fn versioned(wanted: DesiredService, version: u64) -> VersionedSpec {
    VersionedSpec {
        text: wanted.spec,
        version,
        ports: wanted.ports,
        registry_auth: wanted.registry_auth,
        files: wanted.files,
        networks: wanted.networks,
        scaling: wanted.scaling,
    }
}
