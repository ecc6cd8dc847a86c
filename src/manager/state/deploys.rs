//! The steps of a deploy. A deploy has no record of its own: it consists of the placements that have a role in it.
//!
//! **Invariant**: one command decides the outcome for all containers of a project that are still in its deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::deploy::{
    Acknowledged, ComposeService, DeployMember, FailedDeploy, NewSuccessor, Role, failed_name,
    predecessor_name,
};
use flotilla_model::{ContainerId, Placement, RequestId};
use serde::{Deserialize, Serialize};

use crate::envelope::PROJECT_DEPLOYS;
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
    /// The predecessor has to stop now, because a container that conflicts with it is to start.
    Yield,
    /// A client has listed the project.
    Notice,
    /// A container that the client has created before the deploy began becomes a successor.
    Add {
        /// Its service.
        service: ComposeService,
    },
    /// A container that the client is removing becomes a predecessor without a successor.
    Spare {
        /// Its service.
        service: ComposeService,
        /// See [`DeployMember::stops_first`].
        stops_first: bool,
    },
    /// The successors of some services get the clients. If those are all successors, surplus containers lose theirs too.
    Switch {
        /// Those that are known to be healthy. The step is refused if their services have others.
        successors: BTreeSet<RequestId>,
    },
    /// Like `Succeed`, but only for the placement's service.
    Keep {
        /// Those that are known to be healthy. The step is refused if the service has others.
        successors: BTreeSet<RequestId>,
        /// The surplus containers whose data it has taken. They are retired too.
        renamed: BTreeSet<RequestId>,
    },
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
    /// The container becomes an ordinary one: it is restored, or a job, or surplus and not removed after all.
    Leave,
}

impl DeployStep {
    /// Returns true if the step exists only in the deploys of whole projects.
    pub(crate) const fn is_for_projects(&self) -> bool {
        matches!(
            self,
            Self::Yield
                | Self::Notice
                | Self::Add { .. }
                | Self::Spare { .. }
                | Self::Switch { .. }
                | Self::Keep { .. }
        )
    }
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

    /// Returns true if the client of a deploy may still create and remove containers.
    pub fn is_deploy_growing(&self, service: &ComposeService) -> bool {
        let mut members = self.undecided_with(service);
        self.deploys_whole_projects() && members.any(|(_, member)| !member.is_listed)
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
            stops_first: new.stops_first,
            stops_late: new.stops_late,
            has_own_data: new.has_own_data,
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
        let member = late_member(cluster, &placement, step).ok_or(stale)?;
        store(cluster, placement, member);
        return Ok(Change::Placement(request));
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
        (DeployStep::Yield, Role::Predecessor { .. }) => {
            member.stops_late = false;
            store(cluster, placement, member);
        }
        (DeployStep::Notice, _) => {
            for (placement, mut member) in undecided(cluster, &member.service) {
                member.is_listed = true;
                store(cluster, placement, member);
            }
        }
        (DeployStep::Switch { successors }, _) if is_undecided => {
            let mut members = undecided(cluster, &member.service);
            if successors != successors_in(&members) {
                let ready = members
                    .iter()
                    .filter(|(it, _)| successors.contains(&it.request));
                let services = BTreeSet::from_iter(ready.map(|(_, it)| it.service.clone()));
                members.retain(|(_, member)| services.contains(&member.service));
            }
            if successors != successors_in(&members) {
                return Err(stale);
            }
            for (placement, mut member) in members {
                member.is_switched = true;
                store(cluster, placement, member);
            }
        }
        (
            DeployStep::Keep {
                successors,
                renamed,
            },
            _,
        ) if is_undecided => {
            let (own, others): (Vec<_>, Vec<_>) = undecided(cluster, &member.service)
                .into_iter()
                .partition(|(it, other)| {
                    other.service == member.service || renamed.contains(&it.request)
                });
            if successors != successors_in(&own) {
                return Err(stale);
            }
            let stopped = own.iter().flat_map(|(_, it)| it.stopped_dependents.clone());
            let stopped = BTreeSet::from_iter(stopped);
            complete(cluster, own);
            for (placement, mut other) in others {
                other.stopped_dependents.extend(&stopped);
                other.kept.push(member.service.name.clone());
                store(cluster, placement, other);
            }
        }
        (DeployStep::Succeed { successors }, _) if is_undecided => {
            let members = undecided(cluster, &member.service);
            if successors != successors_in(&members) {
                return Err(stale);
            }
            complete(cluster, members);
        }
        (DeployStep::Fail { reason }, _) if is_undecided => {
            restore_dependents(cluster, &member.service);
            roll_back(cluster, member.service, reason, BTreeMap::new());
        }
        (DeployStep::Interrupt, Role::Successor { .. }) => {
            let reason = format!("the new {} was stopped", member.replica);
            let redirects = redirects(cluster, &member.service);
            // The client that stops the project does not see them.
            let mut surplus = undecided(cluster, &member.service);
            surplus.retain(|(_, it)| it.is_surplus && it.is_hidden());
            complete(cluster, surplus);
            roll_back(cluster, member.service, reason, redirects);
        }
        (DeployStep::Leave, Role::Restored { .. }) => cluster.put(placement),
        (DeployStep::Leave, Role::Successor { .. }) if cluster.deploys_whole_projects() => {
            cluster.put(placement);
        }
        (DeployStep::Leave, Role::Predecessor { acknowledged, .. })
            if member.is_surplus && *acknowledged < Acknowledged::Removal =>
        {
            cluster.put(placement);
        }
        _ => return Err(stale),
    }
    Ok(Change::Placement(request))
}

/// Returns the part of a container that joins a deploy without a create.
fn late_member(cluster: &Cluster, placement: &Placement, step: DeployStep) -> Option<DeployMember> {
    let member =
        |service, role| DeployMember::new(service, placement.name.clone(), role, cluster.now);
    let member = if let DeployStep::Add { service } = step {
        let running_since = None;
        member(service, Role::Successor { running_since })
    } else if let DeployStep::Spare {
        service,
        stops_first,
    } = step
    {
        let role = Role::Predecessor {
            was_running: true,
            acknowledged: Acknowledged::Create,
        };
        DeployMember {
            stops_first,
            stops_late: stops_first,
            is_surplus: true,
            ..member(service, role)
        }
    } else {
        return None;
    };
    cluster.is_deploy_growing(&member.service).then_some(member)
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

fn successors_in(members: &[(Placement, DeployMember)]) -> BTreeSet<RequestId> {
    let successors = members.iter().filter(|(_, member)| member.is_successor());
    successors.map(|(placement, _)| placement.request).collect()
}

fn undecided(cluster: &Cluster, service: &ComposeService) -> Vec<(Placement, DeployMember)> {
    cluster
        .undecided_with(service)
        .map(|(placement, member)| (Placement::clone(placement), member.clone()))
        .collect()
}

/// Makes the successors ordinary containers, and retires the others.
fn complete(cluster: &mut Cluster, members: Vec<(Placement, DeployMember)>) {
    for (placement, member) in members {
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
