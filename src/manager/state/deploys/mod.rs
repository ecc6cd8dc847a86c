//! The roles of containers in the [rollout](crate::projects::Rollout) of a Compose project. A deploy that has begun beside a manager of
//! 0.4.0 has roles, but no rollout.
//!
//! **Invariant**: one command decides the outcome for all containers of a project that are still in its deploy.

pub(crate) mod outcome;
pub(crate) mod steps;

use std::sync::Arc;

use flotilla_model::deploy::{
    Acknowledged, ComposeService, DeployMember, FailedDeploy, NewSuccessor, Role, replica_of,
};
use flotilla_model::{Placement, RequestId};

use crate::Cluster;
use crate::envelope::PROJECT_DEPLOYS;
use crate::projects::{Rollout, rollouts};

pub use steps::DeployStep;

/// A placement with its part in a deploy.
pub type Participant<'a> = (&'a Arc<Placement>, &'a DeployMember);

impl Cluster {
    /// Returns true if any deploy is in progress.
    pub fn has_deploys(&self) -> bool {
        !self.index.deploys.is_empty()
    }

    /// Returns the containers in the deploys of a project, of any owner.
    pub fn deploys_in<'a>(&'a self, project: &'a str) -> impl Iterator<Item = Participant<'a>> {
        let first = (project.to_owned(), RequestId::from_bytes([0; 16]));
        let from = self.index.deploys.range(first..);
        from.take_while(move |(other, _)| other == project)
            .filter_map(|(_, request)| self.in_deploy(*request))
    }

    /// Returns true unless a manager of the previous release is left, for which each service has a deploy of its own.
    pub fn deploys_whole_projects(&self) -> bool {
        self.feature_level() >= PROJECT_DEPLOYS
    }

    /// Returns the containers of the deploy that a service is in, or would join.
    pub fn deploy_of<'a>(
        &'a self,
        service: &'a ComposeService,
    ) -> impl Iterator<Item = Participant<'a>> {
        let is_whole = self.deploys_whole_projects();
        self.deploys_in(&service.project)
            .filter(move |(_, member)| {
                member.service.is_beside(service)
                    && (is_whole || member.service.name == service.name)
            })
    }

    /// Returns those of them whose outcome is open.
    pub fn undecided_with<'a>(
        &'a self,
        service: &'a ComposeService,
    ) -> impl Iterator<Item = Participant<'a>> {
        self.deploy_of(service)
            .filter(|(_, member)| member.is_undecided())
    }

    /// Returns the rollout of a service's project.
    pub fn rollout_around(&self, service: &ComposeService) -> Option<&Rollout> {
        self.rollout(&service.project_key())
            .filter(|_| self.deploys_whole_projects())
    }

    /// Returns true if Compose may still create and remove containers in a deploy.
    pub fn is_deploy_growing(&self, service: &ComposeService) -> bool {
        self.rollout_around(service)
            .is_some_and(|it| it.restores.is_none() && !it.is_complete)
    }

    /// Returns true if a rollback is still creating the containers of a service's project.
    pub fn is_rollback_growing(&self, service: &ComposeService) -> bool {
        self.rollout_around(service)
            .is_some_and(|it| it.restores.is_some() && !it.is_complete)
    }

    /// Returns true if a service's new version stays whatever the outcome.
    pub fn is_kept(&self, service: &ComposeService) -> bool {
        self.rollout_around(service)
            .is_some_and(|it| it.kept.contains(&service.name))
    }

    /// Returns a placement, if it takes part in a deploy.
    pub fn in_deploy(&self, request: RequestId) -> Option<Participant<'_>> {
        let placement = self.placement(request)?;
        Some((placement, placement.deploy.as_deref()?))
    }

    /// Returns the last deploys that were rolled back, oldest first.
    pub fn failed_deploys(&self) -> &[FailedDeploy] {
        &self.failed_deploys
    }
}

/// Gives their roles to a new placement and to the one that it replaces.
pub(super) fn join(cluster: &mut Cluster, request: RequestId, new: &NewSuccessor) {
    if cluster.deploys_whole_projects() {
        if !new.is_restored {
            rollouts::grow(cluster, &new.service.project_key(), request);
        }
        outcome::settle_kept(cluster, new);
    }
    let now = cluster.now;
    let member = |role| {
        Box::new(DeployMember {
            stops_first: new.stops_first,
            stops_late: new.stops_late,
            has_own_data: new.has_own_data,
            is_final: new.is_final,
            is_restored: new.is_restored,
            stopped_dependents: new.stopped_dependents.clone(),
            ..DeployMember::new(new.service.clone(), new.replica.clone(), role, now)
        })
    };
    if let Some(replaced) = new
        .replaces
        .and_then(|replaced| cluster.placement(replaced))
    {
        let predecessor = |was_running| Role::Predecessor {
            was_running,
            acknowledged: Acknowledged::Create,
        };
        let role = match replaced.deploy.as_ref().map(|before| before.role) {
            None => Some(predecessor(new.is_replaced_running)),
            Some(role)
                if replaced
                    .deploy
                    .as_ref()
                    .is_some_and(|it| it.is_surplus && it.is_undecided()) =>
            {
                Some(role)
            }
            Some(Role::Restored { must_start }) => {
                Some(predecessor(must_start || new.is_replaced_running))
            }
            Some(Role::Successor { .. }) => Some(Role::Outdated),
            Some(Role::Predecessor { .. } | Role::Outdated | Role::Retired { .. }) => None,
        };
        if let Some(role) = role {
            cluster.put(Placement {
                deploy: Some(member(role)),
                ..Placement::clone(replaced)
            });
        }
    }
    if let Some(placement) = cluster.placement(request) {
        let deploy = Some(member(Role::Successor {
            running_since: None,
        }));
        cluster.put(Placement {
            deploy,
            ..Placement::clone(placement)
        });
    }
    // The predecessor may have had another successor before.
    let mut service = undecided(cluster, &new.service);
    service.retain(|(_, member)| member.service == new.service);
    let stops_first = service
        .iter()
        .any(|(_, member)| member.replica == new.replica && member.stops_first);
    for (placement, mut member) in service {
        let must_stop = stops_first && member.replica == new.replica;
        if must_stop || member.is_switched {
            // A predecessor that was to keep running has no reason to stop early.
            member.stops_late |= must_stop && !member.stops_first && new.stops_late;
            member.stops_first |= must_stop;
            member.is_switched = false;
            store(cluster, placement, member);
        }
    }
}

fn undecided(cluster: &Cluster, service: &ComposeService) -> Vec<(Placement, DeployMember)> {
    cluster
        .undecided_with(service)
        .map(|(placement, member)| (Placement::clone(placement), member.clone()))
        .collect()
}

/// Gives a successor the replica's name back.
fn end_trial_name(cluster: &Cluster, placement: &mut Placement, member: &DeployMember) {
    if cluster.deploys_whole_projects()
        && member.is_successor()
        && replica_of(&placement.name) == Some(&member.replica)
    {
        rename(cluster, placement, member.replica.clone());
    }
}

/// Reserves another name, unless a user has taken it. Reconciliation renames the container on its engine.
fn rename(cluster: &Cluster, placement: &mut Placement, name: String) {
    if cluster.placement_named(&name).is_none() {
        placement.name = name;
        placement.renaming = None;
    }
}

fn store(cluster: &mut Cluster, mut placement: Placement, mut member: DeployMember) {
    // The cluster would restart an exclusive container.
    if placement.needs_fencing() && (member.must_stop() || member.is_retired()) {
        placement.restarts.is_stopped = true;
    }
    member.updated = cluster.now;
    placement.deploy = Some(Box::new(member));
    cluster.put(placement);
}
