//! Adds a revision when a project differs from its latest one.
//!
//! **Invariant**: the comparison is also made before each change and each read of the history. So a new leader loses no revision,
//! but only the name of its author.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flotilla_model::files::Hasher;
use flotilla_model::inventory::Container;
use flotilla_model::revision::{Author, ProjectKey, Revision};
use flotilla_model::{Caller, RequestId};
use flotilla_planner::revisions::compose::{self, Replica, SpecParts};
use flotilla_planner::revisions::{
    self, Contents, SavedService, SavedSpecs, Settled, stack, trials,
};
use flotilla_planner::view::is_anonymous;
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_state::projects::HistoryStep;
use futures_util::future::BoxFuture;
use serde_json::Value;

use super::Projects;
use crate::background::Periodic;
use crate::history::unreadable;
use crate::{Error, Leader};

const INTERVAL: Duration = Duration::from_secs(2);
/// The pause after which a `docker stack deploy` has ended. It asks a registry before each service.
const STACK_PAUSE: Duration = Duration::from_secs(10);
/// How long the background task waits for a project to settle.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(30);
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit for the specs of one revision. A larger blob would delay other commits.
const MAX_BYTES: usize = 4 << 20;

/// The changes of a project that no revision has yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Unrecorded {
    author: Author,
    /// The services that have changed.
    services: BTreeSet<String>,
    last: Instant,
}

/// Whether a project that has only lost containers or services gets a revision. It may be in the middle of its removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Removals {
    Record,
    Postpone,
}

/// The background task that records the projects that clients have changed.
pub(super) struct Recording<'a> {
    projects: &'a Projects,
    /// The result of [`compose::ended_runs`] for all projects, in the last pass.
    ended: BTreeSet<(RequestId, u32)>,
}

impl<'a> Recording<'a> {
    /// Begins with all projects, because the last leader may not have recorded them.
    pub(super) fn new(projects: &'a Projects) -> Self {
        projects.unrecorded.lock().clear();
        let cluster = projects.core.cluster();
        for (project, _) in cluster
            .histories()
            .filter(|(project, _)| cluster.is_deployed(project))
        {
            projects.mark(project, Author::default(), None);
        }
        Self {
            projects,
            ended: BTreeSet::new(),
        }
    }

    /// Marks the projects in which a job may have completed. After a reboot, its exit would look like that of a shutdown.
    fn mark_new_exits(&mut self) {
        let cluster = self.projects.core.cluster();
        let before = std::mem::take(&mut self.ended);
        for (project, _) in cluster.histories().filter(|(project, _)| !project.is_stack) {
            let Some(latest) = cluster.revisions(project).last() else {
                continue;
            };
            let ended = compose::ended_runs(&cluster, latest);
            if !ended.is_subset(&before) && !self.projects.unrecorded.lock().contains_key(project) {
                self.projects.mark(project, Author::default(), None);
            }
            self.ended.extend(ended);
        }
    }
}

impl Periodic for Recording<'_> {
    const NAME: &'static str = "revisions";
    type Error = Error;

    fn pause(&self) -> Duration {
        INTERVAL
    }

    async fn run(&mut self) -> Result<(), Error> {
        self.mark_new_exits();
        let projects = self.projects;
        let now = clock::instant();
        let mut outcome = Ok(());
        projects
            .unrecorded
            .lock()
            .retain(|_, changes| now - changes.last < SETTLE_TIMEOUT);
        let all = projects.unrecorded.lock().clone();
        for (project, changes) in all {
            if !project.is_stack || changes.services.is_empty() || now - changes.last >= STACK_PAUSE
            {
                outcome = projects
                    .record_with(&project, Removals::Postpone)
                    .await
                    .map(drop)
                    .and(outcome);
            }
        }
        for (project, _) in projects.core.cluster().histories() {
            outcome = projects.note_trials(project).await.and(outcome);
        }
        outcome
    }
}

impl Projects {
    /// Carries out a client's change of a service. If that is a `member` of a project, the change becomes part of a revision.
    pub async fn with_revision<T>(
        &self,
        member: Option<(ProjectKey, impl AsRef<str>)>,
        caller: &Caller,
        change: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some((project, service)) = member else {
            return change.await;
        };
        self.before_change(&project, service.as_ref()).await;
        let outcome = change.await?;
        let author = Author {
            identity: caller.identity.clone(),
            restored: None,
        };
        self.mark(&project, author, Some(service.as_ref()));
        Ok(outcome)
    }

    /// Records a project as it is before a client changes one of its services. A failure does not stop that change.
    async fn before_change(&self, project: &ProjectKey, service: &str) {
        // `docker stack deploy` changes each service once.
        let is_same_deploy = project.is_stack
            && self.unrecorded.lock().get(project).is_some_and(|changes| {
                !changes.services.is_empty() && !changes.services.contains(service)
            });
        if !is_same_deploy {
            self.core
                .log_failure(self.record_with(project, Removals::Postpone).await);
            if let Some(changes) = self.unrecorded.lock().get_mut(project) {
                changes.services.clear();
            }
        }
    }

    /// Adds a revision if one is due. Returns true if the project is now as its latest revision describes it.
    pub async fn record(&self, project: &ProjectKey) -> Result<bool, Error> {
        self.record_with(project, Removals::Record).await
    }

    /// Returns the specs of a revision.
    pub async fn specs_of(&self, revision: &Revision) -> Result<SavedSpecs, Error> {
        let data = self.history.data(revision.specs).await?;
        serde_json::from_slice(&data).map_err(unreadable)
    }

    pub(super) fn mark(&self, project: &ProjectKey, author: Author, service: Option<&str>) {
        if self.core.cluster().policy().keep_revisions.is_some() {
            let mut all = self.unrecorded.lock();
            let earlier = all
                .remove(project)
                .filter(|_| service.is_some())
                .into_iter()
                .flat_map(|changes| changes.services);
            let services = earlier.chain(service.map(str::to_owned)).collect();
            all.insert(
                project.clone(),
                Unrecorded {
                    author,
                    services,
                    last: clock::instant(),
                },
            );
        }
    }

    /// Reads the create spec of each container.
    pub(super) async fn save_replicas(
        &self,
        replicas: Vec<Replica>,
    ) -> Result<Vec<(Replica, SavedService)>, Error> {
        let mut all = Vec::new();
        for replica in replicas {
            let missing = || {
                Error::Conflict(format!(
                    "container {} has no create spec: try again",
                    replica.placement.name
                ))
            };
            let spec = self
                .containers
                .create_spec(replica.placement.request)
                .await?
                .ok_or_else(missing)?;
            // A header has the time of the copy.
            let copies = spec.copies.iter().map(|copy| {
                copy.archive
                    .get(2 * crate::tar_stream::BLOCK..)
                    .unwrap_or_default()
            });
            let parts = SpecParts {
                body: &spec.body,
                image_id: spec.image.clone(),
                mounts: self.anonymous_mounts(&replica.container).await?,
                copies: Hasher::of(String::from_iter(BTreeSet::from_iter(copies))),
                encoded: String::from_utf8_lossy(&spec.encode().ok_or_else(missing)?).into_owned(),
            };
            let saved = compose::save(&replica, parts).map_err(Error::Rejected)?;
            all.push((replica, saved));
        }
        Ok(all)
    }

    async fn anonymous_mounts(&self, container: &Container) -> Result<Vec<Value>, Error> {
        let host = self.core.fleet.host(&container.host.id);
        let Some(host) = host.filter(|_| container.volumes.iter().any(|name| is_anonymous(name)))
        else {
            return Ok(Vec::new());
        };
        let inspected = host
            .within(INSPECT_TIMEOUT, host.inspect_container(&container.id))
            .await?;
        Ok(compose::anonymous_mounts(&inspected))
    }

    /// Returns true if the specs are what a failed rollback has left: a mixture of two revisions, which nobody has deployed.
    fn is_left_by_rollback(
        &self,
        project: &ProjectKey,
        settled: Settled,
        contents: &Contents,
    ) -> bool {
        let cluster = self.core.cluster();
        let failed = cluster
            .failed_rollback(project)
            .filter(|failed| settled.at <= failed.at);
        failed.is_some_and(|failed| {
            revisions::is_mixture(cluster.revisions(project), failed.target, contents)
        })
    }

    /// Updates the completed services of the latest revision, which describes the project.
    async fn note_completed(&self, project: &ProjectKey, latest: &Revision) -> Result<(), Error> {
        let services = self.core.view(|view| {
            compose::completed(view, &compose::replicas(view, project), &latest.completed)
        });
        self.set_completed(project, latest, services).await
    }

    /// Records which services of the latest revision have worked.
    async fn note_trials(&self, project: &ProjectKey) -> Result<(), Error> {
        let step = self.core.view(|view| {
            let latest = view.cluster.revisions(project).last()?;
            let results = trials::new_results(view, project, latest);
            (!results.is_empty())
                .then(|| HistoryStep::Evaluate(project.clone(), latest.number, results))
        });
        if let Some(step) = step {
            self.core.commit(Command::StepHistory { step }).await?;
        }
        Ok(())
    }

    async fn set_completed(
        &self,
        project: &ProjectKey,
        latest: &Revision,
        services: BTreeSet<String>,
    ) -> Result<(), Error> {
        if services != latest.completed {
            let step = HistoryStep::Complete(project.clone(), latest.number, services);
            self.core.commit(Command::StepHistory { step }).await?;
        }
        Ok(())
    }

    fn record_with<'a>(
        &'a self,
        project: &'a ProjectKey,
        removals: Removals,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let _lock = self.locks.lock(project.clone()).await;
            let cluster = self.core.cluster();
            let noted = self.unrecorded.lock().get(project).cloned();
            if cluster.policy().keep_revisions.is_none()
                || cluster.rollout(project).is_some()
                || self.core.leader() != Leader::Me
            {
                return Ok(false);
            }
            let latest = cluster.revisions(project).last();
            let Some((settled, contents)) = self.read(project, latest).await? else {
                return Ok(false);
            };
            if let Some(contents) = contents
                .filter(|it| latest.is_none_or(|latest| !revisions::is_same(latest, &it.specs)))
            {
                if self.is_left_by_rollback(project, settled, &contents) {
                    self.unrecorded.lock().remove(project);
                    return Ok(false);
                }
                if removals == Removals::Postpone
                    && let Some(latest) = latest
                    && !revisions::adds_to(latest, &contents.specs)
                {
                    // The remaining services are those of that revision, and a removed job stays a job.
                    let services = &latest.completed | &contents.completed;
                    self.set_completed(project, latest, services).await?;
                    return Ok(false);
                }
                let author = noted
                    .as_ref()
                    .map(|changes| changes.author.clone())
                    .unwrap_or_default();
                let data = serde_json::to_vec(&contents.specs).map_err(unreadable)?;
                if data.len() > MAX_BYTES {
                    self.unrecorded.lock().remove(project);
                    tracing::warn!(
                        project = project.name,
                        bytes = data.len(),
                        "a project's specs are too large for a revision"
                    );
                    return Ok(false);
                }
                self.add_revision(project, latest, settled, author, &contents, &data)
                    .await?;
            } else if let Some(latest) = latest.filter(|_| !project.is_stack) {
                self.note_completed(project, latest).await?;
            }
            self.note_trials(project).await?;
            let mut all = self.unrecorded.lock();
            if all.get(project) == noted.as_ref() {
                all.remove(project);
            }
            Ok(true)
        })
    }

    /// Reads a project if it has settled. Leaves out the specs if it has the same objects as in `latest`.
    async fn read(
        &self,
        project: &ProjectKey,
        latest: Option<&Revision>,
    ) -> Result<Option<(Settled, Option<Contents>)>, Error> {
        let is_new = |settled: Settled| latest.is_none_or(|latest| latest.source != settled.source);
        if project.is_stack {
            return Ok(self.core.view(|view| {
                let services = stack::services(view.cluster, project);
                let settled = stack::settled(view.cluster, &services)?;
                let saved = services.iter().map(|service| {
                    (
                        service.name.clone(),
                        stack::save(view, service, self.services.registry_auth(service)),
                    )
                });
                Some((
                    settled,
                    is_new(settled).then(|| Contents {
                        specs: saved.collect(),
                        completed: BTreeSet::new(),
                    }),
                ))
            }));
        }
        let found = self.core.view(|view| {
            let replicas = compose::replicas(view, project);
            let failed = latest
                .map(|latest| compose::failed_additions(view, &replicas, latest))
                .unwrap_or_default();
            let mut known = failed.clone();
            known.extend(
                latest
                    .into_iter()
                    .flat_map(|latest| compose::still_completed(&replicas, latest)),
            );
            let completed = compose::completed(view, &replicas, &known);
            Some((
                compose::settled(view, project, &replicas)?,
                replicas,
                failed,
                completed,
            ))
        });
        let Some((settled, replicas, failed, completed)) = found else {
            return Ok(None);
        };
        if !is_new(settled) {
            return Ok(Some((settled, None)));
        }
        let has_only_failed = |specs: &SavedSpecs| {
            let others = specs.iter().filter(|(name, _)| !failed.contains(*name));
            !failed.is_empty() && latest.is_some_and(|latest| revisions::is_same(latest, others))
        };
        let specs = compose::join(self.save_replicas(replicas).await?)
            .filter(|specs| !has_only_failed(specs));
        Ok(specs.map(|specs| (settled, Some(Contents { specs, completed }))))
    }

    async fn add_revision(
        &self,
        project: &ProjectKey,
        latest: Option<&Revision>,
        mut settled: Settled,
        author: Author,
        contents: &Contents,
        data: &[u8],
    ) -> Result<(), Error> {
        let mut before = SavedSpecs::new();
        if let Some(latest) = latest {
            // A damaged revision only spoils the description of the next.
            before = match self.specs_of(latest).await {
                Err(error @ Error::Late(_)) => return Err(error),
                read => read.unwrap_or_default(),
            };
            // A removal leaves no time behind.
            if settled.at <= latest.at {
                settled.at = clock::now();
            }
        }
        let number = latest.map_or(1, |latest| latest.number + 1);
        let step = |blob| {
            HistoryStep::Record(
                project.clone(),
                Box::new(revisions::revision(
                    number, settled, author, &before, contents, blob,
                )),
            )
        };
        self.history.commit_with_data(data, step).await
    }
}
