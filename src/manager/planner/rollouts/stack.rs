//! Plans the changes with which the rollout of a stack begins.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::extensions::update_order::is_data;
use api_compat::protocol::error::ApiError;
use api_compat::swarm::service_spec::{PublishMode, ServiceSpec};
use api_compat::swarm::stored_spec;
use flotilla_model::admin_api::PlannedChange;
use flotilla_model::files::Hasher;
use flotilla_model::revision::ProjectKey;
use flotilla_model::{Protocol, RequestId, Sealed, Service, ServiceId};
use flotilla_state::projects::{Draft, NewService, Rollout, StackChange};
use flotilla_state::{Cluster, ServiceChange};

use super::{check_uploads, images};
use crate::access::withdrawn;
use crate::requests::Error;
use crate::requests::services::spec_change::{ServiceUpdate, Specs, read};
use crate::revisions::{SavedSpecs, differences, stack};
use crate::view::View;

/// What a stack is to become.
#[derive(Debug, Default)]
pub struct Target {
    /// The changes of its secrets and configs.
    pub files: Vec<StackChange>,
    /// The services to create or update.
    pub services: Vec<TargetService>,
    /// The services to remove.
    pub obsolete: BTreeSet<ServiceId>,
    /// True if the services do not fit beside the obsolete ones, which therefore go first.
    pub lacks_capacity: bool,
}

/// A validated spec.
#[derive(Debug)]
pub struct TargetService {
    /// The text.
    pub spec: String,
    /// The credentials for its image. `None` keeps the existing ones.
    pub registry_auth: Option<String>,
    /// In a dry run, the networks, secrets and configs that the text lacks because they do not exist yet.
    pub pending: Vec<String>,
}

/// What a plan needs besides the state.
pub struct Planner<'a> {
    /// The stack.
    pub stack: &'a ProjectKey,
    /// See [`Specs::is_port_avoided`].
    pub is_port_avoided: &'a dyn Fn(Protocol, u16) -> bool,
    /// Encrypts the registry credentials of a service.
    pub encrypt: &'a dyn Fn(ServiceId, &str) -> Sealed,
    /// Decrypts them.
    pub decrypt: &'a dyn Fn(&Service) -> Option<String>,
}

impl Target {
    /// Returns the target that restores a revision. A secret that the stack has not created keeps its current data.
    pub fn of_revision(
        view: &View<'_>,
        project: &ProjectKey,
        specs: &SavedSpecs,
    ) -> Result<Self, ApiError> {
        let current = stack::services(view.cluster, project);
        let files: BTreeSet<_> = specs.values().flat_map(|saved| &saved.files).collect();
        let files = files.into_iter().filter_map(|id| view.cluster.file(*id));
        let own = files.filter(|file| {
            file.is_retired
                && file.team == project.team
                && file.labels.get(labels::STACK) == Some(&project.name)
        });
        let mut target = Self {
            files: own.map(|file| StackChange::Reinstate(file.id)).collect(),
            services: Vec::new(),
            lacks_capacity: false,
            obsolete: current
                .iter()
                .filter(|service| !specs.contains_key(&service.name))
                .map(|service| service.id)
                .collect(),
        };
        for (name, saved) in specs {
            let service = current.iter().find(|service| service.name == *name);
            if service.is_none_or(|service| {
                let now = stack::save(view, service, None);
                is_paused(service)
                    || now.version.hash != saved.version.hash
                    || images::has_other_image(view, &now, saved)
            }) {
                check_uploads(view, name, saved)?;
                // Newer credentials are more likely to be valid.
                let has_auth = service.is_some_and(|service| service.spec.registry_auth.is_some());
                let registry_auth = saved.registry_auth.clone().filter(|_| !has_auth);
                target.services.push(TargetService {
                    spec: images::restored_spec(view, name, saved)?,
                    registry_auth,
                    pending: Vec::new(),
                });
            }
        }
        Ok(target)
    }
}

impl Planner<'_> {
    /// Returns the changes, and their descriptions.
    pub fn plan(
        &self,
        view: &View<'_>,
        rollout: &Rollout,
        target: &Target,
    ) -> Result<(Draft, Vec<PlannedChange>), Error> {
        let mut draft =
            Draft::new(view.cluster, self.stack, rollout.clone()).map_err(Error::Refused)?;
        let mut lines = Vec::new();
        for change in &target.files {
            lines.extend(describe_file(view.cluster, change));
            draft.push(change.clone()).map_err(Error::Refused)?;
        }
        let obsolete = view.cluster.services_in(self.stack);
        let mut obsolete = Vec::from_iter(obsolete.filter(|it| target.obsolete.contains(&it.id)));
        let removal =
            |it: &&Arc<Service>| PlannedChange::new("service", &it.name, "remove", String::new());
        lines.extend(obsolete.iter().map(removal));
        let is_in_the_way = |it: &mut &Arc<Service>| {
            !runs_once(it) && (target.lacks_capacity || is_renamed(view.cluster, it, target))
        };
        for service in obsolete.extract_if(.., is_in_the_way) {
            self.remove_now(&mut draft, rollout, service)?;
        }
        // A route may pass to another service, so a change can depend on a later one. A route or port can depend on a removal.
        let mut pending = Vec::from_iter(&target.services);
        while let Some(first) = pending.first().copied() {
            let before = pending.len();
            pending.retain(|wanted| {
                let added = attempt(&mut draft, |it| self.add_change(view, it, rollout, wanted));
                added.map(|line| lines.extend(line)).is_err()
            });
            if pending.len() == before {
                lines.extend(self.make_way(view, &mut draft, rollout, first, &mut obsolete)?);
                pending.remove(0);
            }
        }
        for service in obsolete {
            let change = StackChange::RemoveLater(service.id);
            draft.push(change).map_err(Error::Refused)?;
        }
        let pinned = draft
            .cluster
            .rollout(self.stack)
            .map(|begun| images::pinned_specs(view, begun));
        for (id, text) in pinned.into_iter().flatten() {
            draft
                .push(StackChange::Pin(id, text))
                .map_err(Error::Refused)?;
        }
        Ok((draft, lines))
    }

    /// Adds a change that is refused, after the removal of the `obsolete` services that are in its way: one if that is enough, or
    /// else all.
    fn make_way(
        &self,
        view: &View<'_>,
        draft: &mut Draft,
        rollout: &Rollout,
        wanted: &TargetService,
        obsolete: &mut Vec<&Arc<Service>>,
    ) -> Result<Option<PlannedChange>, Error> {
        let has_ports = |it: &&Arc<Service>| !it.spec.ports.is_empty() && !runs_once(it);
        let holders = Vec::from_iter(obsolete.iter().copied().filter(has_ports));
        let mut add_without = |removed: &[&Arc<Service>]| {
            let line = attempt(draft, |draft| {
                (removed.iter()).try_for_each(|it| self.remove_now(draft, rollout, it))?;
                self.add_change(view, draft, rollout, wanted)
            })?;
            obsolete.retain(|it| removed.iter().all(|gone| gone.id != it.id));
            Ok(line)
        };
        let single = holders.chunks(1).find_map(|one| add_without(one).ok());
        single.map_or_else(|| add_without(&holders), Ok)
    }

    /// Removes a service at the start of the rollout. A failure creates it again.
    fn remove_now(
        &self,
        draft: &mut Draft,
        rollout: &Rollout,
        service: &Service,
    ) -> Result<(), Error> {
        let auth = (self.decrypt)(service);
        let again = self.new_service(
            &draft.cluster,
            rollout.id,
            &service.spec.text,
            auth.as_deref(),
        )?;
        let change = StackChange::Remove(service.id, again);
        draft.push(change).map_err(Error::Refused)
    }

    /// Describes a service to create. Its ID follows from the request and its name.
    pub fn new_service(
        &self,
        cluster: &Cluster,
        request: RequestId,
        text: &str,
        auth: Option<&str>,
    ) -> Result<NewService, Error> {
        let spec = read(text)?;
        let hash = Hasher::of(format!("{request} {}", spec.name));
        let id = ServiceId::from_number(u128::from_be_bytes(std::array::from_fn(|at| {
            hash.as_bytes()[at]
        })));
        let before = cluster
            .service_named(&spec.name)
            .map(|service| &service.spec);
        let mut wanted = self
            .specs(cluster)
            .wanted(text, &spec, &spec.name, before)?;
        wanted.registry_auth = auth.map(|auth| (self.encrypt)(id, auth));
        Ok(NewService {
            id,
            name: spec.name,
            wanted,
        })
    }

    fn add_change(
        &self,
        view: &View<'_>,
        draft: &mut Draft,
        rollout: &Rollout,
        wanted: &TargetService,
    ) -> Result<Option<PlannedChange>, Error> {
        let (text, missing) = with_current_files(&draft.cluster, self.stack, &wanted.spec)
            .map_err(Error::Rejected)?;
        let spec = read(&text)?;
        let auth = wanted.registry_auth.as_deref();
        if let Some(file) = missing.first() {
            return Err(Error::Conflict(format!(
                "service {} needs the {file}, which was removed",
                spec.name
            )));
        }
        let before = draft
            .cluster
            .service_named(&spec.name)
            .filter(|service| service.stack().as_ref() == Some(self.stack))
            .cloned();
        let (id, action, change) = if let Some(service) = &before {
            read(&service.spec.text)?
                .check_change(&spec)
                .map_err(|error| Error::Rejected(about_service(&spec.name, error)))?;
            let update = ServiceUpdate::Spec {
                text,
                registry_auth: None,
                auth_from_previous: false,
            };
            let change = self.specs(&draft.cluster).change(
                service.id,
                &update,
                auth.map(|auth| (self.encrypt)(service.id, auth)),
            )?;
            (
                service.id,
                action(service, &change, wanted),
                StackChange::Update(service.id, change),
            )
        } else {
            let new = self.new_service(&draft.cluster, rollout.id, &text, auth)?;
            (new.id, Some("create"), StackChange::Add(new))
        };
        draft.push(change).map_err(Error::Refused)?;
        let cluster = Arc::new(draft.cluster.clone());
        let planned = View {
            cluster: &cluster,
            ..*view
        };
        let Some((after, action)) = cluster.service(id).zip(action) else {
            return Ok(None);
        };
        if let Some(team) = self
            .stack
            .team
            .as_ref()
            .filter(|_| rollout.restores.is_some())
        {
            withdrawn::check_stored_spec(
                &planned,
                cluster.team(team).map_err(Error::Refused)?,
                &after.spec,
            )
            .map_err(|error| Error::Rejected(about_service(&spec.name, error)))?;
        }
        let saved = |service: &Service| stack::save(&planned, service, None);
        let mut details = Vec::from_iter(
            before
                .iter()
                .map(|before| differences::describe(&saved(before), &saved(after))),
        );
        details.extend(wanted.pending.iter().filter(|_| before.is_some()).cloned());
        details.extend(
            cluster
                .awaits_pre_deploy(id)
                .then(|| "after its pre-deploy command".to_owned()),
        );
        details.retain(|detail| !detail.is_empty());
        Ok(Some(PlannedChange::new(
            "service",
            &spec.name,
            action,
            details.join(", "),
        )))
    }

    fn specs<'a>(&'a self, cluster: &'a Cluster) -> Specs<'a, &'a dyn Fn(Protocol, u16) -> bool> {
        Specs {
            cluster,
            team: self.stack.team.as_ref(),
            is_port_avoided: self.is_port_avoided,
        }
    }
}

/// Points a spec at the secrets and configs that have its names now. Drops and returns those that do not exist for its owner.
pub fn with_current_files(
    cluster: &Cluster,
    stack: &ProjectKey,
    spec: &str,
) -> Result<(String, Vec<String>), ApiError> {
    let mut missing = Vec::new();
    let text = stored_spec::with_file_ids(spec, |kind, name| {
        let file = cluster
            .file_named(kind, name)
            .filter(|file| stack.team.is_none() || file.team == stack.team);
        missing.extend(file.is_none().then(|| format!("{kind} {name}")));
        Some(file?.id.to_string())
    })?;
    Ok((text, missing))
}

/// Names the service in an error, because a request has many.
pub fn about_service(name: &str, error: ApiError) -> ApiError {
    ApiError {
        message: format!("service {name:.80}: {}", error.message),
        ..error
    }
}

/// Makes changes to a draft, all or none.
fn attempt<T>(
    draft: &mut Draft,
    change: impl FnOnce(&mut Draft) -> Result<T, Error>,
) -> Result<T, Error> {
    let (cluster, count) = (draft.cluster.clone(), draft.changes.len());
    change(draft).inspect_err(|_| {
        draft.cluster = cluster;
        draft.changes.truncate(count);
    })
}

/// Returns true if a new service writes to the same data as one that goes, or has one of its host ports. They must not overlap.
fn is_renamed(cluster: &Cluster, old: &Service, target: &Target) -> bool {
    let claims = |spec: &ServiceSpec| {
        let mounts = spec.task.container.mounts.iter();
        let written = mounts.filter(|it| !it.is_read_only() && is_data(&it.source));
        let ports = spec.ports.iter();
        let ports = ports.filter(|it| it.mode == PublishMode::Host && it.published != 0);
        let ports = ports.map(|it| format!("{}/{}", it.published, it.protocol));
        BTreeSet::from_iter(written.map(|it| it.source.clone()).chain(ports))
    };
    let held = old.spec.read().map(|it| claims(&it)).unwrap_or_default();
    let mut specs = target.services.iter().filter_map(|it| read(&it.spec).ok());
    !held.is_empty()
        && specs
            .any(|it| cluster.service_named(&it.name).is_none() && !held.is_disjoint(&claims(&it)))
}

/// Returns true for a job. It would run again if a failure had to recreate it.
fn runs_once(service: &Service) -> bool {
    service.spec.read().is_ok_and(|spec| spec.runs_once())
}

fn action(
    service: &Service,
    change: &ServiceChange,
    wanted: &TargetService,
) -> Option<&'static str> {
    match change {
        ServiceChange::JobRun(_) => Some("run"),
        ServiceChange::NextJobRun(_) => Some("update"),
        _ if !wanted.pending.is_empty() || is_paused(service) => Some("restart"),
        ServiceChange::Tasks(_) | ServiceChange::Rollback { .. } => Some("restart"),
        ServiceChange::Settings(_) => Some("update"),
        ServiceChange::Unchanged(_) => None,
    }
}

/// Returns true if tasks may have another spec than the service, until a change resumes its update or its rollback.
fn is_paused(service: &Service) -> bool {
    let update = service.update.as_ref();
    update.is_some_and(|update| update.state.is_paused())
}

fn describe_file(cluster: &Cluster, change: &StackChange) -> Option<PlannedChange> {
    let (kind, name) = match change {
        StackChange::Rotate(new) => (new.kind, &new.name),
        StackChange::Reinstate(id) => cluster.file(*id).map(|file| (file.kind, &file.name))?,
        _ => return None,
    };
    Some(PlannedChange::new(
        &kind.to_string(),
        name,
        "rotate",
        String::new(),
    ))
}
