//! Decides where the containers of a lost or drained node go, or why they are held. Also simulates a node loss.
//!
//! | file | subject |
//! | --- | --- |
//! | `create_spec.rs` | how a container was created |
//! | `workload.rs` | its requirements on another node, or why it cannot move |
//! | `groups.rs` | containers that must stay together |
//! | `destinations.rs` | the node that takes each group |
//! | `gathering.rs` | unstarted containers that follow their project |
//! | `volumes.rs` | volumes that move with them |
//! | `standbys.rs` | where work with a standby copy continues |
//! | `readiness.rs` | which groups leave now |
//! | `drain.rs` | the pace of a drain |
//! | `image_copies.rs` | spare copies of images |
//!
//! A container that is not rescheduled on its own still moves with its group, but is started only if another member
//! depends on it. The cluster's strategy chooses the nodes. If some containers then do not fit, best-fit packing is
//! tried, as in the N+1 check.
//!
//! **Invariant**: containers that depend on each other move together or not at all.

mod create_spec;
mod destinations;
pub(crate) mod drain;
pub(crate) mod gathering;
mod groups;
pub(crate) mod image_copies;
mod readiness;
mod standbys;
mod volumes;
mod workload;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use flotilla_model::admin_api::{Loss, Moved, Stranded};
use flotilla_model::{NodeId, OnNodeLoss, Owner, Placement, RequestId};
use flotilla_state::{MoveReason, connections, deferred, exclusive_conflict_message};

use super::explain::dry_run::AddedByNode;
use super::{Scheduler, Unplaceable};
use crate::view::{View, moves, only_writers, services};
use create_spec::CreateSpec;
use destinations::{Destinations, Packing};
use groups::together;

pub(super) use groups::Group;
pub use standbys::StandbyGroup;
pub use volumes::{VolumeDeparture, WithVolumes};
pub(super) use workload::{Workload, single_host_networks};

/// The node that is lost or drained, and the stored create bodies of its containers.
#[derive(Debug, Clone)]
pub struct NodeLossPlan {
    pub(super) node: NodeId,
    because: MoveReason,
    specs: BTreeMap<RequestId, CreateSpec>,
    /// The stored IDs of the containers' images.
    images: BTreeMap<RequestId, String>,
    volumes: WithVolumes,
    /// An operator has asked for this very move, so measured memory does not hold it back.
    is_manual: bool,
}

/// A container that leaves its lost node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Departure {
    /// Its placement.
    pub request: RequestId,
    /// The new node. `None` if the container is dropped, because it has `--rm` and is not rescheduled on its own.
    pub to: Option<NodeId>,
    /// Another moving container depends on this one, so it is started regardless of its own policy.
    pub is_needed: bool,
}

/// The outcome for the containers of a lost node.
#[derive(Debug, Default)]
pub struct Departures {
    /// The containers that leave, in groups that leave together.
    pub leaving: Vec<Vec<Departure>>,
    /// Groups that leave with volumes.
    pub with_volumes: Vec<VolumeDeparture>,
    /// The others, with the reasons.
    pub held: Vec<Stranded>,
    /// Some containers are held temporarily, waiting for capacity, an image or another container.
    pub waits_for_capacity: bool,
}

/// The outcome for a group: its new node, or why it is held.
struct GroupOutcome {
    group: Group,
    outcome: Result<(NodeId, String), Held>,
}

/// Why containers are held.
struct Held {
    stranded: Vec<Stranded>,
    /// The hold is temporary, for example until capacity is available.
    is_temporary: bool,
}

impl GroupOutcome {
    fn is_held_temporarily(&self) -> bool {
        self.outcome.as_ref().is_err_and(|why| why.is_temporary)
    }
}

impl NodeLossPlan {
    /// Creates the plan for a node without its containers. `bodies` are their stored create bodies.
    pub fn new(
        node: NodeId,
        because: MoveReason,
        bodies: impl Iterator<Item = (RequestId, Bytes)>,
    ) -> Self {
        let specs = bodies.filter_map(|(request, body)| Some((request, CreateSpec::read(&body)?)));
        Self {
            node,
            because,
            specs: specs.collect(),
            images: BTreeMap::new(),
            volumes: WithVolumes::Stay,
            is_manual: false,
        }
    }

    /// Adds the stored IDs of the containers' images. They count for containers that the manager has not observed.
    #[must_use]
    pub fn with_images(self, images: BTreeMap<RequestId, String>) -> Self {
        Self { images, ..self }
    }

    /// Marks a promotion that an operator has asked for.
    #[must_use]
    pub fn manual(self, is_manual: bool) -> Self {
        Self { is_manual, ..self }
    }

    /// Returns the node, unless the plan is for a drain.
    pub fn lost_node(&self) -> Option<NodeId> {
        (self.because == MoveReason::Lost).then_some(self.node)
    }

    /// Returns the host-specific path that a container mounts.
    pub(super) fn path_of(&self, request: RequestId) -> Option<&str> {
        self.specs.get(&request)?.path.as_deref()
    }

    /// Returns why an exclusive container is held: only an operator can confirm that its machine is off.
    fn wait_reason(&self, view: &View<'_>, placement: &Placement) -> Option<String> {
        let node = view.cluster.node(self.node)?;
        let can_be_stopped = self.because == MoveReason::Planned && view.is_up(self.node);
        let is_known = can_be_stopped || node.confirmed_lost;
        // The lease covers a container that is exclusive only because of its volume.
        let is_labelled = |it: &CreateSpec| it.is_exclusive;
        let is_covered = self.is_for_standbys()
            && (view.is_up(self.node)
                || !self.specs.get(&placement.request).is_some_and(is_labelled));
        // Services replace their tasks themselves, so for a task this is only a forecast.
        let task_waits = || {
            let id = placement.container.filter(|_| placement.holds_resources);
            let task = id.and_then(|id| connections::task_in(view.cluster, id));
            self.because == MoveReason::Lost
                && !self.is_for_standbys()
                && task.is_some_and(|task| services::is_exclusive_task(view, task))
        };
        let may_run = !is_known
            && !is_covered
            && (only_writers::must_run_once(view, placement) || task_waits());
        may_run.then(|| exclusive_conflict_message("it", node.name.as_str()))
    }

    /// Returns the default policy for containers with a restart policy.
    fn setting(&self, view: &View<'_>) -> OnNodeLoss {
        match self.because {
            MoveReason::Lost => view.policy().on_node_loss,
            MoveReason::Planned => OnNodeLoss::Move,
        }
    }
}

impl Scheduler {
    /// Decides which containers leave a lost node, and where they go.
    pub fn departures(
        &mut self,
        view: &View<'_>,
        plan: &NodeLossPlan,
    ) -> Result<Departures, Unplaceable> {
        let outcomes = self.outcomes(view, plan, Vec::new(), AddedByNode::new())?;
        let mut departures = Departures::default();
        for GroupOutcome { group, outcome } in outcomes {
            // Services replace their tasks themselves, unless volumes have to move first.
            if group.members.iter().any(|it| it.is_task) && group.volumes().is_empty() {
                continue;
            }
            let members = group.members.iter();
            match outcome {
                Ok((to, _)) if !group.volumes().is_empty() => {
                    departures.with_volumes.push(group.with_its_volumes(to));
                }
                Ok((to, _)) => {
                    let needed = group.needed();
                    let leaving = members.filter_map(|member| {
                        let is_needed = needed.contains(&*member.name);
                        let is_gone =
                            member.is_removed_at_exit && member.follows.is_some() && !is_needed;
                        Some(Departure {
                            request: member.placement?,
                            to: (!is_gone).then_some(to),
                            is_needed,
                        })
                    });
                    departures.leaving.push(leaving.collect());
                }
                Err(why) => {
                    departures.waits_for_capacity |= why.is_temporary;
                    departures.held.extend(why.stranded);
                }
            }
        }
        Ok(departures)
    }

    /// Finds a new node for each container of the lost node, and for `planned`, which do not exist yet.
    pub(super) fn plan_loss(
        &mut self,
        view: &View<'_>,
        plan: &NodeLossPlan,
        planned: Vec<Workload>,
        added: AddedByNode,
    ) -> Result<Loss, Unplaceable> {
        let mut loss = Loss {
            node: view.node_name(plan.node),
            stranded: unmanaged_on(view, plan.node),
            ..Loss::default()
        };
        for GroupOutcome { group, outcome } in self.outcomes(view, plan, planned, added)? {
            match outcome {
                Ok((_, node)) => {
                    let (restarted, end): (Vec<_>, Vec<_>) = group
                        .running()
                        .partition(|member| group.runs_elsewhere(member));
                    loss.movable
                        .extend(restarted.into_iter().map(|member| Moved {
                            container: member.name.clone(),
                            node: node.clone(),
                            volumes: member.volumes.iter().cloned().collect(),
                            without: member.abandoned_volume(view),
                        }));
                    loss.stranded
                        .extend(end.into_iter().map(Workload::left_behind));
                }
                Err(why) => loss.stranded.extend(why.stranded),
            }
        }
        if plan.because == MoveReason::Lost {
            self.add_failovers(view, plan, &mut loss);
        } else {
            loss.movable.extend(leaving(view, plan.node));
            loss.stranded.extend(awaiting_fencing(view, plan.node));
        }
        loss.movable.sort_by(|a, b| a.container.cmp(&b.container));
        loss.stranded.sort_by(|a, b| a.container.cmp(&b.container));
        Ok(loss)
    }

    /// Returns the outcome for each group on the lost node.
    fn outcomes(
        &mut self,
        view: &View<'_>,
        plan: &NodeLossPlan,
        planned: Vec<Workload>,
        added: AddedByNode,
    ) -> Result<Vec<GroupOutcome>, Unplaceable> {
        let node = plan.node;
        if view.cluster.node(node).is_none() {
            return Err(Unplaceable::Conflict(
                "the node has just left the cluster".to_owned(),
            ));
        }
        let groups = self.groups(view, plan, planned);
        let by_strategy = self.assign_nodes(
            view,
            plan,
            groups.clone(),
            added.clone(),
            Packing::ByStrategy,
        );
        let held = |outcomes: &[GroupOutcome]| {
            outcomes
                .iter()
                .filter(|result| result.is_held_temporarily())
                .count()
        };
        if held(&by_strategy) == 0 {
            return Ok(by_strategy);
        }
        let tight = self.assign_nodes(view, plan, groups, added, Packing::BestFit);
        Ok(match held(&tight) < held(&by_strategy) {
            true => tight,
            false => by_strategy,
        })
    }

    /// Returns the containers of the lost node in groups that stay together, the largest first.
    pub(super) fn groups(
        &self,
        view: &View<'_>,
        plan: &NodeLossPlan,
        planned: Vec<Workload>,
    ) -> Vec<Group> {
        let node = plan.node;
        let there = view.cluster.placements_on(node);
        let mut workloads: Vec<_> = there
            .filter(|placement| !placement.is_of_global_service())
            // The tasks of a removed service are still stopping, and need no other node.
            .filter(|placement| match &placement.owner {
                Owner::Task { service, .. } => view.cluster.service(*service).is_some(),
                Owner::Plain => true,
            })
            .map(|placement| {
                let mut workload = self.workload(view, placement, plan);
                if workload.is_task && plan.moves_volumes() {
                    workload.prepare_task_for_move(view, placement);
                }
                workload
            })
            .chain(planned)
            .collect();
        for workload in &mut workloads {
            for near in &mut workload.request.affinities {
                near.nodes.remove(&node);
            }
            if plan.is_for_standbys() {
                workload.prepare_for_standby(view);
            } else {
                workload.pin_volumes(view);
            }
        }
        let groups = together(workloads).into_iter().map(Group::of);
        let mut groups: Vec<_> = groups.collect();
        groups.sort_by_key(|group| Reverse(group.load().rank()));
        groups
    }

    /// Finds a node for one group after the other.
    fn assign_nodes(
        &mut self,
        view: &View<'_>,
        plan: &NodeLossPlan,
        groups: Vec<Group>,
        mut added: AddedByNode,
        packing: Packing,
    ) -> Vec<GroupOutcome> {
        let mut outcomes = Vec::new();
        let mut destinations = Destinations::new(view, plan.node, &mut added, packing);
        let mut rest = VecDeque::from(groups);
        while let Some(group) = rest.pop_front() {
            let stays = group.stays().map(|stranded| Held {
                stranded,
                is_temporary: false,
            });
            let held = stays
                .or_else(|| group.held_by_failed_move(view))
                .or_else(|| group.waits(plan.because));
            let outcome = match held {
                Some(held) => Err(held),
                None => destinations.assign(&mut self.nodes, &group),
            };
            if let Ok((to, _)) = &outcome {
                for other in &mut rest {
                    other.record_arrival(&group.members, *to);
                }
            }
            outcomes.push(GroupOutcome { group, outcome });
        }
        outcomes
    }
}

/// Returns the containers that have to leave a node and have not stopped there yet. A node that is down cannot stop
/// them, so there they have left once they run elsewhere.
pub(super) fn leaving(view: &View<'_>, node: NodeId) -> impl Iterator<Item = Moved> {
    let removed = deferred::deferred_removals_on(view.cluster, node);
    removed.filter_map(move |tombstone| {
        let new = view.cluster.replacement_of(tombstone.container?)?;
        let has_left = moves::has_begun(view, new) || moves::predecessor_node(view, new).is_some();
        let has_left = has_left && !view.is_up(node);
        (!has_left).then(|| Moved {
            container: new.name.clone(),
            node: view.node_name(new.node),
            volumes: Vec::new(),
            without: None,
        })
    })
}

/// Returns the exclusive replacements that are waiting because this unreachable node may still run their originals.
fn awaiting_fencing(view: &View<'_>, node: NodeId) -> Vec<Stranded> {
    let waiting = moves::waiting_for_former_on(view, node);
    let waiting = waiting.filter(|_| !view.is_up(node));
    let waiting = waiting.map(|new| Stranded {
        container: new.name.clone(),
        why: exclusive_conflict_message("it", &view.node_name(node)),
        is_job: false,
    });
    waiting.collect()
}

/// Returns the unmanaged containers that run on a node. The cluster cannot create them elsewhere.
fn unmanaged_on(view: &View<'_>, node: NodeId) -> Vec<Stranded> {
    let there = view.inventory.on_node(&node);
    there
        .filter(|container| container.request.is_none() && container.state.is_up())
        .map(|container| Stranded {
            container: container.name(),
            why: "it was created directly on that node".to_owned(),
            is_job: false,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::testing::{World, node, reservation};
    use flotilla_state::{Command, Move};

    #[test]
    fn move_off_an_unreachable_node_ends_when_the_replacement_runs() {
        check(false, false, "web");
        check(false, true, "web");
        check(true, false, "web");
        check(true, true, "");
    }

    /// Moves a container off node 1 and checks whether it still counts as leaving. The node may be unreachable, and the
    /// replacement may be running.
    #[track_caller]
    fn check(is_silent: bool, runs_elsewhere: bool, expected: &str) {
        let mut world = World::new(2);
        world.starts(reservation(1, 1, "web", &[], &[]), json!({}));
        let new = reservation(2, 2, "web", &[], &[]);
        let replaced = RequestId::from_bytes([1; 16]);
        world.apply(Command::Move {
            because: MoveReason::Planned,
            moves: vec![Move {
                group: None,
                replaced,
                reservation: Some(new.clone()),
            }],
            volumes: None,
        });
        if runs_elsewhere {
            world.starts_reserved(&new, json!({}));
        }
        if is_silent {
            world.loses(1);
        }
        let left: Vec<_> =
            world.view(|view| leaving(view, node(1)).map(|one| one.container).collect());
        assert_eq!(left.join(" "), expected);
    }
}
