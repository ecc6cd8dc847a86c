//! Plans the deploy of a stack or a rollback, and commits its beginning.

use std::sync::Arc;

use api_compat::swarm::file_spec::{FileSpec, Kind};
use flotilla_model::RequestId;
use flotilla_model::admin_api::{PlannedChange, RolloutPlan};
use flotilla_model::revision::ProjectKey;
use flotilla_planner::revisions::{self, SavedSpecs, targets};
use flotilla_planner::rollouts::capacity;
use flotilla_planner::rollouts::compose::{self, ServicePlan};
use flotilla_planner::rollouts::stack::Target;
use flotilla_state::projects::{Rollout, RolloutStep, StackChange};
use flotilla_state::{Cluster, Command, NewFile, Refusal};
use futures_util::future::BoxFuture;
use raft_store::Blob;

use super::Projects;
use crate::Error;
use crate::leader::log::Proposal;

/// A validated request to deploy a stack.
#[derive(Debug, Default)]
pub struct StackRequest {
    /// Its services.
    pub target: Target,
    /// Its secrets and configs that exist already.
    pub files: Vec<(Kind, FileSpec)>,
}

impl Projects {
    /// Begins the deploy of a stack, unless this is a dry run.
    pub fn deploy_stack<'a>(
        &'a self,
        stack: &'a ProjectKey,
        request: StackRequest,
        rollout: Rollout,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<RolloutPlan, Error>> {
        Box::pin(self.once(stack, rollout.id, async move {
            let StackRequest { mut target, files } = request;
            let mut blobs = Vec::new();
            for (kind, spec) in files {
                let known = self
                    .core
                    .cluster()
                    .file_named(kind, &spec.name)
                    .filter(|known| rollout.caller.sees(known.team.as_ref()))
                    .cloned();
                let known = known.ok_or_else(|| Error::Rejected(kind.missing(&[&spec.name])))?;
                let (new, blob) = self.services.next_generation(&known, spec.data).await?;
                if new.id != known.id {
                    target.files.push(StackChange::Rotate(NewFile {
                        labels: spec.labels,
                        is_template: spec.is_template,
                        ..new
                    }));
                    blobs.push(blob);
                } else if spec.labels != known.labels && !is_dry_run {
                    self.services
                        .label_file(known.id, known.version, spec.labels, &rollout.caller)
                        .await?;
                }
            }
            self.check_capacity(stack, &mut target, &rollout)?;
            if is_dry_run {
                return self.preview(stack, &target, &rollout);
            }
            self.core.log_failure(self.record(stack).await);
            self.begin(stack, &target, &rollout, blobs).await
        }))
    }

    /// Begins a rollback, unless this is a dry run. Without a revision in `rollout`, it restores the previous one.
    pub fn roll_back<'a>(
        &'a self,
        project: &'a ProjectKey,
        mut rollout: Rollout,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<RolloutPlan, Error>> {
        Box::pin(self.once(project, rollout.id, async move {
            let is_recorded = self.record(project).await?;
            let cluster = self.core.cluster();
            let mut deploys = cluster.deploys_in(&project.name);
            if cluster.rollout(project).is_some()
                || (!project.is_stack && deploys.any(|(_, member)| member.is_undecided()))
            {
                return Err(Error::Refused(Refusal::RolloutInProgress {
                    project: project.to_string(),
                }));
            }
            if !project.is_stack && !cluster.deploys_whole_projects() {
                let advice = "finish the upgrade of the managers first";
                return Err(Error::Conflict(format!("cannot roll {project} back: {advice}")));
            }
            let number = match rollout.restores {
                Some(number) => number,
                None => targets::default(&cluster, project, is_recorded).map_err(Error::Rejected)?,
            };
            let revision = revisions::numbered(project, cluster.revisions(project), number).map_err(Error::Rejected)?;
            let is_undone = rollout.restores.is_none() && is_recorded && targets::has_failed_deploy(&cluster, project) && cluster.revisions(project).last() == Some(revision);
            if !cluster.is_deployed(project) {
                return Err(Error::Conflict(format!(
                    "{project} was removed: deploy it again"
                )));
            }
            rollout.restores = Some(revision.number);
            let mut target = Target::default();
            let mut of_containers = Vec::new();
            if project.is_stack {
                let specs = self.specs_to_restore(project, number).await?;
                target = self
                    .core
                    .view(|view| Target::of_revision(view, project, &specs))
                    .map_err(Error::Rejected)?;
            } else {
                (_, of_containers) = self.plan_containers(project, number).await?;
            }
            self.check_capacity(project, &mut target, &rollout)?;
            let mut plan = if is_dry_run {
                self.preview(project, &target, &rollout)?
            } else {
                self.begin(project, &target, &rollout, Vec::new()).await?
            };
            plan.warnings.extend(is_undone.then(|| {
                format!(
                    "the last deploy has failed and is rolled back already. To go further back, give a number from `flotilla history {}`",
                    project.name
                )
            }));
            let failed = revision.failed_services();
            plan.warnings.extend(failed.map(|it| format!("{it} has never worked in revision {number}")));
            for service in of_containers {
                plan.changes.push(service.change);
                plan.warnings.extend(service.warnings);
            }
            Ok(plan)
        }))
    }

    /// Returns the specs that a rollback to a revision restores.
    async fn specs_to_restore(
        &self,
        project: &ProjectKey,
        number: u64,
    ) -> Result<SavedSpecs, Error> {
        let cluster = self.core.cluster();
        let revisions = cluster.revisions(project);
        let revision = revisions::numbered(project, revisions, number).map_err(Error::Rejected)?;
        let mut specs = self.specs_of(revision).await?;
        let scaled = targets::scaled_since(revisions, number);
        if let Some(latest) = revisions.last().filter(|_| !scaled.is_empty()) {
            targets::keep_scale(&mut specs, &self.specs_of(latest).await?, &scaled);
        }
        Ok(specs)
    }

    /// Returns the specs of a Compose project's rollback to a revision, and its changes.
    pub async fn plan_containers(
        &self,
        project: &ProjectKey,
        number: u64,
    ) -> Result<(SavedSpecs, Vec<ServicePlan>), Error> {
        let specs = self.specs_to_restore(project, number).await?;
        let current = self
            .save_replicas(
                self.core
                    .view(|view| revisions::compose::replicas(view, project)),
            )
            .await?;
        let plans = self
            .core
            .view(|view| compose::plan(view, project, &current, number, &specs));
        Ok((specs, plans.map_err(Error::Rejected)?))
    }

    /// Responds to a request that is repeated after a leader change with the rollout that it has begun, but without its changes.
    async fn once(
        &self,
        project: &ProjectKey,
        id: RequestId,
        begin: impl Future<Output = Result<RolloutPlan, Error>>,
    ) -> Result<RolloutPlan, Error> {
        let earlier = || {
            self.core
                .cluster()
                .has_begun(project, id)
                .then(|| RolloutPlan {
                    id: Some(id.to_string()),
                    ..RolloutPlan::default()
                })
        };
        if let Some(plan) = earlier() {
            return Ok(plan);
        }
        // A new leader may apply the first attempt only now.
        Box::pin(begin)
            .await
            .or_else(|error| earlier().ok_or(error))
    }

    /// Has the obsolete services removed first, if only that frees enough capacity for the others.
    fn check_capacity(
        &self,
        project: &ProjectKey,
        target: &mut Target,
        rollout: &Rollout,
    ) -> Result<(), Error> {
        let fits = |target: &Target| {
            let plan = self.preview(project, target, rollout)?;
            Ok::<_, Error>(plan.changes.iter().all(|it| it.obstacle.is_none()))
        };
        if !target.obsolete.is_empty() && !fits(target)? {
            target.lacks_capacity = true;
            target.lacks_capacity = fits(target)?;
        }
        Ok(())
    }

    fn preview(
        &self,
        project: &ProjectKey,
        target: &Target,
        rollout: &Rollout,
    ) -> Result<RolloutPlan, Error> {
        let (draft, mut changes) = self.with_planner(project, |planner| {
            self.core.view(|view| planner.plan(view, rollout, target))
        })?;
        for (service, obstacle) in
            capacity::obstacles(&*self.autoscaler, &draft, &self.core.as_caller())
        {
            let is_of_service = |change: &&mut PlannedChange| {
                change.object.strip_prefix("service ") == Some(&service)
            };
            if let Some(change) = changes.iter_mut().find(is_of_service) {
                change.obstacle = Some(obstacle);
            }
        }
        Ok(RolloutPlan {
            restores: rollout.restores,
            changes,
            ..RolloutPlan::default()
        })
    }

    async fn begin(
        &self,
        project: &ProjectKey,
        target: &Target,
        rollout: &Rollout,
        blobs: Vec<Blob>,
    ) -> Result<RolloutPlan, Error> {
        let decide = |cluster: &Arc<Cluster>| {
            let (draft, changes) = self.with_planner(project, |planner| {
                self.core
                    .view_of(cluster, |view| planner.plan(view, rollout, target))
            })?;
            let step = RolloutStep::Begin(Box::new(rollout.clone()), draft.changes);
            let command = Command::StepRollout {
                project: project.clone(),
                id: rollout.id,
                step,
            };
            Ok::<_, Error>((
                Proposal {
                    blobs: blobs.clone(),
                    ..Proposal::new(rollout.id, rollout.caller.clone(), command)
                },
                changes,
            ))
        };
        let (_, changes) = self.core.term().log.decide(decide).await?;
        Ok(RolloutPlan {
            id: Some(rollout.id.to_string()),
            restores: rollout.restores,
            changes,
            warnings: Vec::new(),
        })
    }
}
