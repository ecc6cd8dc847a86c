//! The roles that the outcome of a deploy gives to its containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::deploy::{
    ComposeService, DeployMember, FailedDeploy, NewSuccessor, Role, failed_name, predecessor_name,
};
use flotilla_model::{ContainerId, Placement};

use super::{end_trial_name, rename, store, undecided};
use crate::projects::rollouts;
use crate::{Change, Cluster};

/// The number of failed deploys that the state remembers.
const MAX_FAILURES: usize = 64;

/// Lets the successors take over.
pub(super) fn succeed(cluster: &mut Cluster, service: &ComposeService) {
    let members = undecided(cluster, service);
    complete(cluster, members);
    end(cluster, service, None);
}

/// Restores the predecessors, except those of the services that are kept.
pub(crate) fn fail(cluster: &mut Cluster, service: &ComposeService, reason: String) {
    restore_dependents(cluster, service);
    let reason = reason + &complete_kept(cluster, service, true);
    roll_back(cluster, service.clone(), reason.clone(), BTreeMap::new());
    end(cluster, service, Some(reason));
}

/// Like [`fail`], but the rollout continues.
pub(crate) fn undo(cluster: &mut Cluster, service: &ComposeService) {
    let reason = "the leader has changed".to_owned();
    roll_back(cluster, service.clone(), reason, BTreeMap::new());
}

/// Like [`fail`], because a client has asked to stop this successor.
pub(super) fn interrupt(cluster: &mut Cluster, stopped: &DeployMember) {
    let service = &stopped.service;
    let kept = complete_kept(cluster, service, false);
    let reason = format!("the new {} was stopped{kept}", stopped.replica);
    let redirects = redirects(cluster, service);
    // The client that stops the project does not see them.
    let mut surplus = undecided(cluster, service);
    surplus.retain(|(_, it)| it.is_surplus && it.is_hidden());
    complete(cluster, surplus);
    roll_back(cluster, service.clone(), reason.clone(), redirects);
    end(cluster, service, Some(reason));
}

/// Completes a service that is kept when a later `up` replaces its new version. A failure then returns to that one.
pub(super) fn settle_kept(cluster: &mut Cluster, new: &NewSuccessor) {
    let replaced = new.replaces.and_then(|request| cluster.in_deploy(request));
    if cluster.is_kept(&new.service) && replaced.is_some_and(|(_, it)| it.is_on_trial()) {
        let mut own = undecided(cluster, &new.service);
        own.retain(|(_, member)| member.service == new.service);
        complete(cluster, own);
        let project = new.service.project_key();
        rollouts::edit(cluster, &project, |it| it.kept.remove(&new.service.name));
    }
}

/// Ends the rollout of an `up` in the same command, because the next one may follow at once. A rollback ends after its cleanup.
fn end(cluster: &mut Cluster, service: &ComposeService, failure: Option<String>) {
    let project = service.project_key();
    match cluster.rollout_around(service).cloned() {
        Some(rollout) if rollout.restores.is_none() => {
            rollouts::finish(cluster, &project, &rollout, failure);
        }
        Some(_) => rollouts::edit(cluster, &project, |rollback| {
            rollback.is_complete = true;
            rollback.failure = failure;
        }),
        None => {}
    }
}

/// Completes the services that are kept, and returns a line about each. Their unstarted containers are started if `starts` is true.
fn complete_kept(cluster: &mut Cluster, service: &ComposeService, starts: bool) -> String {
    let mut kept = undecided(cluster, service);
    kept.retain(|(_, member)| cluster.is_kept(&member.service));
    let (new, old): (Vec<_>, Vec<_>) = kept.into_iter().partition(|(_, it)| it.is_successor());
    let lines = BTreeSet::from_iter(new.iter().map(|(_, member)| {
        let name = &member.service.name;
        format!("\nThe new version of {name} stays, because it may have changed its data")
    }));
    for (mut placement, member) in old {
        let name = predecessor_name(&member.replica, placement.request);
        rename(cluster, &mut placement, name);
        complete(cluster, vec![(placement, member)]);
    }
    for (mut placement, member) in new {
        rename(cluster, &mut placement, member.replica.clone());
        if starts && !member.is_on_trial() && placement.container.is_some() {
            let role = Role::Restored { must_start: true };
            store(cluster, placement, DeployMember { role, ..member });
        } else {
            complete(cluster, vec![(placement, member)]);
        }
    }
    lines.into_iter().collect()
}

/// Makes the successors ordinary containers, and retires the others.
pub(super) fn complete(cluster: &mut Cluster, members: Vec<(Placement, DeployMember)>) {
    for (mut placement, member) in members {
        if member.is_successor() {
            end_trial_name(cluster, &mut placement, &member);
            cluster.put(Placement {
                deploy: None,
                ..placement
            });
        } else {
            let role = Role::Retired { has_failed: false };
            store(cluster, placement, DeployMember { role, ..member });
        }
    }
}

/// Returns the predecessor of each successor.
fn redirects(cluster: &Cluster, service: &ComposeService) -> BTreeMap<ContainerId, ContainerId> {
    let successors = cluster
        .deploy_of(service)
        .filter(|(_, member)| member.is_successor());
    let pairs = successors.filter_map(|(placement, member)| {
        let mut all = cluster.deploy_of(service);
        let old = all.find(|(_, other)| other.is_predecessor() && other.replica == member.replica);
        Some((placement.container?, old?.0.container?))
    });
    pairs.collect()
}

/// Has the stopped dependents started again, because Compose ends at the error. One with a role is left to its own deploy.
fn restore_dependents(cluster: &mut Cluster, service: &ComposeService) {
    for (_, member) in undecided(cluster, service) {
        for request in &member.stopped_dependents {
            let Some(placement) = cluster
                .placement(*request)
                .filter(|found| found.deploy.is_none())
            else {
                continue;
            };
            let restored = DeployMember {
                replica: placement.name.clone(),
                role: Role::Restored { must_start: true },
                ..member.clone()
            };
            store(cluster, Placement::clone(placement), restored);
        }
    }
}

fn roll_back(
    cluster: &mut Cluster,
    service: ComposeService,
    reason: String,
    redirects: BTreeMap<ContainerId, ContainerId>,
) {
    let members = undecided(cluster, &service);
    let unswapped = members
        .iter()
        .filter(|(placement, member)| member.awaits_swap(&placement.name));
    let unswapped: BTreeSet<_> = unswapped
        .map(|(_, member)| member.replica.clone())
        .collect();
    let (old, new): (Vec<_>, Vec<_>) = members
        .into_iter()
        .partition(|(_, member)| member.is_predecessor());
    let mut failure = FailedDeploy {
        service,
        reason,
        successors: Vec::new(),
        protected: Vec::new(),
        is_unnoticed: redirects.is_empty() && !new.iter().any(|(_, member)| member.is_on_trial()),
        redirects,
        at: cluster.now,
    };
    for (mut placement, member) in new {
        // A container that is still being created is found by its reserved name.
        if let Some(container) = placement.container {
            failure.successors.push(container);
            let name = failed_name(&member.replica, placement.request);
            rename(cluster, &mut placement, name);
        }
        let role = Role::Retired { has_failed: true };
        store(cluster, placement, DeployMember { role, ..member });
    }
    for (mut placement, member) in old {
        if unswapped.contains(&member.replica) {
            failure
                .protected
                .extend(placement.container.iter().chain(&placement.past));
        }
        let was_running = matches!(
            member.role,
            Role::Predecessor {
                was_running: true,
                ..
            }
        );
        let role = Role::Restored {
            must_start: was_running && member.stops_first && !member.stops_late,
        };
        placement.successor = None;
        rename(cluster, &mut placement, member.replica.clone());
        store(cluster, placement, DeployMember { role, ..member });
    }
    // No Compose command is in the middle of a rollback.
    if (cluster.rollout_around(&failure.service)).is_some_and(|it| it.restores.is_some()) {
        failure.is_unnoticed = false;
        failure.protected.clear();
    }
    let failures = Arc::make_mut(&mut cluster.failed_deploys);
    if failures.len() >= MAX_FAILURES {
        failures.remove(0);
    }
    failures.push(failure);
}

/// Records that no client of a service's failed deploys is expected to continue.
pub(crate) fn notice_rollback(cluster: &mut Cluster, service: &ComposeService) -> Change {
    for failure in Arc::make_mut(&mut cluster.failed_deploys) {
        if failure.service == *service {
            failure.protected.clear();
            failure.is_unnoticed = false;
        }
    }
    Change::Deploy
}
