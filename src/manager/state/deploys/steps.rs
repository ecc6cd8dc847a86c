//! The steps of a deploy.

use std::collections::BTreeSet;

use flotilla_model::deploy::{
    Acknowledged, ComposeService, DeployMember, Role, predecessor_name, trial_name,
};
use flotilla_model::{Placement, RequestId};
use serde::{Deserialize, Serialize};

use super::{end_trial_name, outcome, rename, store, undecided};
use crate::projects::rollouts;
use crate::{Change, Cluster, Refusal, placements};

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
    /// The successor gives up the replica's name until it gets clients, because its engine would resolve that name to it.
    Withhold,
    /// The successor in a rollback takes the replica's name.
    Swap,
    /// A container that a rollback does not replace is to run again.
    Resume {
        /// Its service.
        service: ComposeService,
    },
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
    /// The placement's service stays new even after a failure.
    Keep {
        /// Those that are known to be healthy. The step is refused if the service has others.
        successors: BTreeSet<RequestId>,
        /// That service, and those that cannot return without it.
        services: BTreeSet<String>,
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
                | Self::Withhold
                | Self::Swap
                | Self::Resume { .. }
                | Self::Add { .. }
                | Self::Spare { .. }
                | Self::Switch { .. }
                | Self::Keep { .. }
        )
    }
}

/// Applies a step. It is refused if the placement no longer has the role that the step is about.
pub(crate) fn step(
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
        (DeployStep::Yield, Role::Predecessor { .. }) if member.is_final => {
            let name = member.service.name.clone();
            rollouts::edit(cluster, &member.service.project_key(), |it| {
                it.kept.insert(name)
            });
            member.role = Role::Retired { has_failed: false };
            store(cluster, placement, member);
        }
        (DeployStep::Swap, Role::Successor { .. }) => {
            rename(cluster, &mut placement, member.replica.clone());
            store(cluster, placement, member);
        }
        (DeployStep::Yield, Role::Predecessor { .. }) => {
            member.stops_late = false;
            store(cluster, placement, member);
        }
        (DeployStep::Withhold, Role::Successor { .. }) => {
            let name = trial_name(&member.replica, request);
            rename(cluster, &mut placement, name);
            store(cluster, placement, member);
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
            for (mut placement, mut member) in members {
                member.is_switched = true;
                end_trial_name(cluster, &mut placement, &member);
                store(cluster, placement, member);
            }
        }
        (
            DeployStep::Keep {
                successors,
                services,
            },
            _,
        ) if is_undecided => {
            let mut own = undecided(cluster, &member.service);
            own.retain(|(_, other)| other.service == member.service);
            if successors != successors_in(&own) {
                return Err(stale);
            }
            // Their engine could start them again, after a reboot.
            let mut stopped = undecided(cluster, &member.service);
            stopped.retain(|(_, it)| {
                services.contains(&it.service.name) && it.must_stop() && it.is_hidden()
            });
            outcome::complete(cluster, stopped);
            let project = member.service.project_key();
            rollouts::edit(cluster, &project, |it| it.kept.extend(services));
        }
        (DeployStep::Succeed { successors }, _) if is_undecided => {
            if successors != successors_in(&undecided(cluster, &member.service)) {
                return Err(stale);
            }
            outcome::succeed(cluster, &member.service);
        }
        (DeployStep::Fail { reason }, _) if is_undecided => {
            outcome::fail(cluster, &member.service, reason);
        }
        (DeployStep::Interrupt, Role::Successor { .. }) => outcome::interrupt(cluster, &member),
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
    } else if let DeployStep::Resume { service } = step {
        member(service, Role::Restored { must_start: true })
    } else if let DeployStep::Spare {
        service,
        stops_first,
    } = step
    {
        let role = Role::Predecessor {
            was_running: placement.should_be_running(),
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
    let rollout = cluster.rollout_around(&member.service)?;
    (!rollout.is_complete).then_some(member)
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
