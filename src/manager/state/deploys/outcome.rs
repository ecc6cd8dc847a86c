//! The roles that the outcome of a deploy gives to its containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::deploy::{ComposeService, DeployMember, FailedDeploy, Role, failed_name};
use flotilla_model::{ContainerId, Placement};

use super::{end_trial_name, rename, store, undecided};
use crate::{Change, Cluster};

/// The number of failed deploys that the state remembers.
const MAX_FAILURES: usize = 64;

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
pub(super) fn redirects(
    cluster: &Cluster,
    service: &ComposeService,
) -> BTreeMap<ContainerId, ContainerId> {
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
pub(super) fn restore_dependents(cluster: &mut Cluster, service: &ComposeService) {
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

pub(super) fn roll_back(
    cluster: &mut Cluster,
    service: ComposeService,
    mut reason: String,
    redirects: BTreeMap<ContainerId, ContainerId>,
) {
    let members = undecided(cluster, &service);
    for name in BTreeSet::from_iter(members.iter().flat_map(|(_, member)| &member.kept)) {
        reason +=
            &format!("\nThe new version of {name} stays, because it may have changed its data");
    }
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
