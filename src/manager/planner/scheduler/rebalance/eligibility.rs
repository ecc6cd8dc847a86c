//! Decides which containers may be rebalanced. These moves are optional, so they must not lose data, cause downtime or
//! break an affinity.
//!
//! **Invariant**: a container that would not be rescheduled after a node loss is not rebalanced either.

use flotilla_model::admin_api::Stranded;

use crate::scheduler::Scheduler;
use crate::scheduler::nodes::usage::{self, Gauge, Usage, must_stop_first};
use crate::scheduler::rescheduling::{Group, NodeLossPlan, Workload};
use crate::view::View;

/// A group of containers that may move together.
#[derive(Clone)]
pub(crate) struct Movable {
    pub(crate) group: Group,
    /// The group's share of its node's usage.
    pub(crate) usage: Usage,
}

impl Movable {
    fn of(view: &View<'_>, group: Group) -> Self {
        let members = group.members.iter();
        let placements = members.filter_map(|one| view.cluster.placement(one.placement?));
        let usage = placements.fold(Usage::default(), |sum, one| sum.with(&Usage::by(view, one)));
        Self { group, usage }
    }

    /// Returns the gauge that drops when this group leaves.
    pub(crate) fn gauge(&self) -> Gauge {
        match self.usage.unstated == self.usage.running {
            true => Gauge::WithoutRequests,
            false => Gauge::Reserved,
        }
    }

    /// Returns the name used to break ties between groups.
    pub(crate) fn name(&self) -> &str {
        &self.group.members[0].name
    }
}

impl Scheduler {
    /// Returns the containers of a node that may move, and the others that run there, with the reasons.
    pub(crate) fn movable(
        &self,
        view: &View<'_>,
        plan: &NodeLossPlan,
    ) -> (Vec<Movable>, Vec<Stranded>) {
        let groups = self.groups(view, plan, Vec::new());
        let mut movable = Vec::new();
        let mut stay = Vec::new();
        for (at, group) in groups.iter().enumerate() {
            let mut others = groups.iter().enumerate().filter(|(other, _)| *other != at);
            let reasons = group_stay_reason(view, plan, group).or_else(|| {
                let (_, other) = others.find(|(_, other)| has_affinity_to(other, group))?;
                let why = format!("{} has an affinity to it", other.members[0].name);
                Some(group.running().map(|one| stays(one, &why)).collect())
            });
            match reasons {
                Some(reasons) => stay.extend(reasons),
                None => movable.push(Movable::of(view, group.clone())),
            }
        }
        (movable, stay)
    }
}

/// Returns the reasons why the members of a group stay, or `None` if they may move.
fn group_stay_reason(view: &View<'_>, plan: &NodeLossPlan, group: &Group) -> Option<Vec<Stranded>> {
    if let Some(stranded) = group.stays() {
        return Some(stranded);
    }
    let mut members = group.members.iter();
    let (tied, why) = members.find_map(|one| Some((one, stay_reason(view, plan, one)?)))?;
    let describe = |member: &Workload| match member.name == tied.name {
        true => stays(member, &why),
        false => stays(member, &format!("it stays with {}: {why}", tied.name)),
    };
    Some(group.running().map(describe).collect())
}

fn stays(member: &Workload, why: &str) -> Stranded {
    Stranded {
        container: member.name.clone(),
        why: why.to_owned(),
        is_job: member.is_job,
    }
}

fn stay_reason(view: &View<'_>, plan: &NodeLossPlan, member: &Workload) -> Option<String> {
    let placement = view.cluster.placement(member.placement?)?;
    if let Some(why) = &member.follows {
        return Some(why.clone());
    }
    if let Some(path) = plan.path_of(placement.request) {
        return Some(format!("the path {path} is on that node only"));
    }
    let why = match placement {
        _ if placement.belongs_to_task() => "it belongs to a service, which has its own rules",
        _ if placement.if_lost.exclusive.is_some() => {
            "it must not run twice, so it would be interrupted"
        }
        _ if must_stop_first(placement) => "it has volumes, so it would be interrupted",
        _ if view.moved_recently(placement) => "it was started or moved less than 10 minutes ago",
        _ if !usage::may_move(view, placement) => "the setting on-node-loss is hold",
        _ => return None,
    };
    Some(why.to_owned())
}

/// Returns true if `other` has a hard affinity to a member of `group`.
fn has_affinity_to(other: &Group, group: &Group) -> bool {
    let affinities = other.affinities.iter();
    let mut affinities =
        affinities.filter(|(_, affinity)| !affinity.is_negated() && !affinity.is_soft());
    affinities.any(|(team, affinity)| {
        group
            .members
            .iter()
            .any(|one| one.matches_affinity(team.as_ref(), affinity))
    })
}
