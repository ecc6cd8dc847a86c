//! The steps of a deploy. A deploy has no record of its own: it consists of the placements that have a role in it.
//!
//! **Invariant**: one command decides the outcome for all containers of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::deploy::{
    Acknowledged, ComposeService, DeployMember, FailedDeploy, NewSuccessor, Role, failed_name,
    predecessor_name,
};
use flotilla_model::{ContainerId, Placement, RequestId};
use serde::{Deserialize, Serialize};

use crate::{Change, Cluster, Refusal, placements};

/// The number of failed deploys that the state remembers.
const MAX_FAILURES: usize = 64;

/// A step of the deploy in which a placement takes part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeployStep {
    /// The client has asked to stop the predecessor.
    AcknowledgeStop {
        /// The requested stop timeout.
        seconds: Option<i32>,
    },
    /// The client has asked to remove the predecessor, which gives up its name.
    AcknowledgeRemoval,
    /// The leader is about to ask the engine to stop the predecessor.
    SendStop,
    /// The engine has responded to that.
    StopAnswered,
    /// The successor is running.
    Running,
    /// The client is probably waiting for something, so its time begins again.
    Extend,
    /// The successors take over.
    Succeed {
        /// Those that are known to be healthy. The step is refused if there are others.
        successors: BTreeSet<RequestId>,
    },
    /// The predecessors are restored.
    Fail {
        /// The cause.
        reason: String,
    },
    /// Like `Fail`, because a client has asked to stop the successor.
    Interrupt,
    /// The restored container becomes an ordinary one.
    Leave,
}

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

    /// Returns the containers in the deploy of a service.
    pub fn deploy_of<'a>(
        &'a self,
        service: &'a ComposeService,
    ) -> impl Iterator<Item = Participant<'a>> {
        self.deploys_in(&service.project)
            .filter(move |(_, member)| member.service == *service)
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
    let now = cluster.now;
    let member = |role| {
        Box::new(DeployMember {
            service: new.service.clone(),
            replica: new.replica.clone(),
            role,
            stops_first: new.stops_first,
            stopped_dependents: new.stopped_dependents.clone(),
            stop_seconds: None,
            unanswered_stops: 0,
            updated: now,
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
    let mut replica = undecided(cluster, &new.service);
    replica.retain(|(_, member)| member.replica == new.replica);
    if replica.iter().any(|(_, member)| member.stops_first) {
        for (placement, member) in replica {
            store(
                cluster,
                placement,
                DeployMember {
                    stops_first: true,
                    ..member
                },
            );
        }
    }
}

/// Applies a step. It is refused if the placement no longer has the role that the step is about.
pub(super) fn step(
    cluster: &mut Cluster,
    request: RequestId,
    step: DeployStep,
) -> Result<Change, Refusal> {
    let mut placement = placements::expect_placement(cluster, request)?.clone();
    let stale = Refusal::DeployChanged {
        name: placement.name.clone(),
    };
    let Some(mut member) = placement.deploy.take().map(|member| *member) else {
        return Err(stale);
    };
    let is_undecided = member.is_undecided();
    match (step, &mut member.role) {
        (DeployStep::AcknowledgeStop { seconds }, Role::Predecessor { acknowledged, .. }) => {
            *acknowledged = Acknowledged::Stop.max(*acknowledged);
            member.stop_seconds = seconds;
            store(cluster, placement, member);
        }
        (DeployStep::AcknowledgeRemoval, Role::Predecessor { acknowledged, .. }) => {
            *acknowledged = Acknowledged::Removal;
            rename(
                cluster,
                &mut placement,
                predecessor_name(&member.replica, request),
            );
            store(cluster, placement, member);
        }
        (DeployStep::SendStop, Role::Predecessor { .. }) => {
            count_stops(cluster, placement, member, 1)
        }
        (DeployStep::StopAnswered, _) => count_stops(cluster, placement, member, -1),
        (DeployStep::Running, Role::Successor { running_since }) => {
            running_since.get_or_insert(cluster.now);
            store(cluster, placement, member);
        }
        (DeployStep::Extend, _) if is_undecided => store(cluster, placement, member),
        (DeployStep::Succeed { successors }, _)
            if is_undecided && successors == successors_of(cluster, &member.service) =>
        {
            complete(cluster, &member.service);
        }
        (DeployStep::Fail { reason }, _) if is_undecided => {
            restore_dependents(cluster, &member.service);
            roll_back(cluster, member.service, reason, BTreeMap::new());
        }
        (DeployStep::Interrupt, Role::Successor { .. }) => {
            let reason = format!("the new {} was stopped", member.replica);
            let redirects = redirects(cluster, &member.service);
            roll_back(cluster, member.service, reason, redirects);
        }
        (DeployStep::Leave, Role::Restored { .. }) => cluster.put(placement),
        _ => return Err(stale),
    }
    Ok(Change::Placement(request))
}

/// Records that no client of a service's failed deploys is expected to continue.
pub(super) fn notice_rollback(cluster: &mut Cluster, service: &ComposeService) -> Change {
    for failure in Arc::make_mut(&mut cluster.failed_deploys) {
        if failure.service == *service {
            failure.protected.clear();
            failure.is_unnoticed = false;
        }
    }
    Change::Deploy
}

/// Changes the number of unanswered stops. That is no progress, so a deploy whose stops keep failing times out.
fn count_stops(
    cluster: &mut Cluster,
    mut placement: Placement,
    mut member: DeployMember,
    change: i32,
) {
    member.unanswered_stops = member.unanswered_stops.saturating_add_signed(change);
    placement.deploy = Some(Box::new(member));
    cluster.put(placement);
}

fn successors_of(cluster: &Cluster, service: &ComposeService) -> BTreeSet<RequestId> {
    let successors = cluster
        .deploy_of(service)
        .filter(|(_, member)| member.is_successor());
    successors.map(|(placement, _)| placement.request).collect()
}

fn undecided(cluster: &Cluster, service: &ComposeService) -> Vec<(Placement, DeployMember)> {
    let members = cluster
        .deploy_of(service)
        .filter(|(_, member)| member.is_undecided());
    members
        .map(|(placement, member)| (Placement::clone(placement), member.clone()))
        .collect()
}

/// Makes the successors ordinary containers, and retires the others.
fn complete(cluster: &mut Cluster, service: &ComposeService) {
    for (placement, member) in undecided(cluster, service) {
        if member.is_successor() {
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
            must_start: was_running && member.stops_first,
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
