//! Brings the members of a Compose project to the node of an [anchor](crate::scheduler::project_members) that was
//! created after them. Compose sends one container at a time, so a project may be spread before its anchor is known.
//!
//! **Invariant**: only containers that have never run and have no data on their node move.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::containers::create::Create;
use api_compat::extensions::labels::COMPOSE_PROJECT;
use flotilla_model::generic::GenericRequests;
use flotilla_model::{NodeId, RequestId};

use super::{AddedByNode, Departure, Departures, Destinations, NodeLossPlan, Packing, Workload};
use crate::scheduler::project_members::{Role, anchor_nodes};
use crate::scheduler::{Pin, Scheduler};
use crate::view::{View, project_of};

/// A container that is not on the node of an anchor that needs it.
#[derive(Debug)]
pub struct Separated {
    /// It has never run and has no volumes.
    pub is_fresh: bool,
    anchors: BTreeSet<NodeId>,
}

impl Scheduler {
    /// Returns the separated members of a new container's project.
    pub fn separated(
        &self,
        view: &View<'_>,
        wanted: &Create<'_>,
    ) -> BTreeMap<RequestId, Separated> {
        let is_spread = |project: &&str| {
            let listed = view.inventory.labelled(COMPOSE_PROJECT, Some(project));
            let mut nodes = listed.into_iter().map(|it| it.host.id);
            nodes
                .next()
                .is_some_and(|first| nodes.any(|node| node != first))
        };
        let Some(project) = Role::of(wanted).and(project_of(wanted)).filter(is_spread) else {
            return BTreeMap::new();
        };
        let members = self.members(view, project);
        let anchors: Vec<_> = members.iter().filter(|it| it.role.is_anchor()).collect();
        let separated = members.iter().filter_map(|member| {
            let anchors = anchor_nodes(anchors.iter().copied(), member.role);
            let is_apart = !anchors.is_empty() && !anchors.contains(&member.node);
            is_apart.then_some((
                member.request,
                Separated {
                    is_fresh: member.is_fresh,
                    anchors,
                },
            ))
        });
        separated.collect()
    }

    /// Decides which separated containers of these nodes move to their anchors. Their own requirements still apply.
    pub fn gather(
        &mut self,
        view: &View<'_>,
        plans: &[NodeLossPlan],
        separated: &BTreeMap<RequestId, Separated>,
    ) -> Departures {
        let mut departures = Departures::default();
        let mut added = AddedByNode::new();
        let mut arrivals: Vec<(Vec<Workload>, NodeId)> = Vec::new();
        for plan in plans {
            let mut destinations =
                Destinations::new(view, plan.node, &mut added, Packing::ByStrategy);
            for mut group in self.groups(view, plan, Vec::new()) {
                let movable = group.members.iter().map(|member| {
                    let placement = view.cluster.placement(member.placement?)?;
                    let one = separated.get(&placement.request)?;
                    let is_held = member.stays.is_some()
                        || member.lacks.is_some()
                        || placement.lacks_create_spec()
                        || plan.path_of(placement.request).is_some();
                    (one.is_fresh && !is_held).then_some((placement, one))
                });
                let Some(movable) = movable.collect::<Option<Vec<_>>>() else {
                    continue;
                };
                // Unlike other stopped containers, these are about to start.
                let request = &mut group.request;
                for (placement, one) in &movable {
                    request.claim = request.claim.saturating_add(placement.claim);
                    for (name, amount) in GenericRequests::from(&placement.generic).iter() {
                        request.generic.add(name, amount);
                    }
                    request
                        .ports
                        .extend(placement.ports.iter().map(|claim| claim.port));
                    request.pins.push(Pin {
                        nodes: one.anchors.clone(),
                        why: "the location of its project".to_owned(),
                    });
                }
                for (members, node) in &arrivals {
                    group.record_arrival(members, *node);
                }
                if let Ok((to, _)) = destinations.assign(&mut self.nodes, &group) {
                    let leaving = movable.iter().map(|(placement, _)| Departure {
                        request: placement.request,
                        to: Some(to),
                        is_needed: false,
                    });
                    departures.leaving.push(leaving.collect());
                    arrivals.push((group.members, to));
                }
            }
        }
        departures
    }
}

/// Returns the warning about containers that remain separated.
pub fn separation_warning(
    view: &View<'_>,
    separated: &BTreeMap<RequestId, Separated>,
) -> Option<String> {
    let anchor = view.node_name(*separated.values().next()?.anchors.first()?);
    let placements = separated
        .keys()
        .filter_map(|it| view.cluster.placement(*it));
    let mut names: Vec<_> = placements
        .map(|it| format!("{} on {}", it.name, view.node_name(it.node)))
        .collect();
    names.sort();
    Some(format!(
        "a service of this project uses the Docker socket or host network of {anchor}, where it will not find {}: if it \
         needs to, move any volumes there with `flotilla volume move`, and run `docker compose up -d --force-recreate`",
        names.join(", ")
    ))
}
