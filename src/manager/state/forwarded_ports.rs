//! The owner of each port that the managers forward to containers without ingress labels. Unrelated containers may publish
//! one number on different nodes, but only one of them, or one group of replicas, gets it on the managers.
//!
//! **Invariant**: a port changes hands only when its owner's last container is removed, or if its owner has never run.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::{Placement, PortClaim, PortOrigin, Protocol, RequestId};
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use crate::envelope::FORWARDED_PORTS;
use crate::{Change, Cluster, Refusal, placements};

/// A protocol and a number.
pub type Port = (Protocol, u16);

/// The containers that share a port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Group {
    /// The replicas of a Compose service, or the containers with one `com.flotilla.entry` label.
    Shared(String),
    /// One container, by name, which it keeps when it moves.
    Single(String),
}

/// The owner of a port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// Its containers.
    pub group: Group,
    /// The placement through which it got the port. That may have ended since.
    pub first: RequestId,
}

/// The placements that publish each port, whether they run or not.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Publishers(OrdSet<(Port, RequestId)>);

/// Returns the port that the managers would forward to a container with this claim.
pub fn port_of(claim: &PortClaim) -> Option<Port> {
    let is_published = match claim.origin {
        PortOrigin::Requested | PortOrigin::Waiting | PortOrigin::Chosen => true,
        PortOrigin::Task | PortOrigin::Backend | PortOrigin::Exposed => false,
    };
    let port = claim.port;
    (is_published && port.address.is_none() && port.protocol != Protocol::Sctp)
        .then_some((port.protocol, claim.substitutes.unwrap_or(port.number)))
}

/// Returns the ports that the managers would forward to a placement.
pub fn ports_of(placement: &Placement) -> impl Iterator<Item = Port> {
    claims(placement).filter_map(port_of)
}

/// Returns the group with which a placement shares a port, if it publishes that.
pub fn group_of(placement: &Placement, port: Port) -> Option<Group> {
    let claim = claims(placement).find(|claim| port_of(claim) == Some(port))?;
    Some(match &claim.group {
        Some(group) => Group::Shared(group.clone()),
        None => Group::Single(placement.name.clone()),
    })
}

/// Returns true if the cluster records owners. It does not while a manager of the previous release remains.
pub fn are_recorded(cluster: &Cluster) -> bool {
    cluster.feature_level() >= FORWARDED_PORTS
}

/// Returns the owner of a port.
pub fn owner(cluster: &Cluster, port: Port) -> Option<&Owner> {
    cluster.forwarded_ports.get(&port)
}

/// Returns the placements that publish a port.
pub fn publishers(cluster: &Cluster, port: Port) -> impl Iterator<Item = &Arc<Placement>> {
    let first = (port, RequestId::from_bytes([0; 16]));
    let from = cluster.index.forwarded.0.range(first..);
    from.take_while(move |(other, _)| *other == port)
        .filter_map(|(_, request)| cluster.placement(*request))
}

/// Returns the placements of a port's owner.
pub fn members(cluster: &Cluster, port: Port) -> impl Iterator<Item = &Arc<Placement>> {
    publishers(cluster, port).filter(move |placement| owns(cluster, placement, port))
}

/// Returns true if a placement belongs to a port's owner.
pub fn owns(cluster: &Cluster, placement: &Placement, port: Port) -> bool {
    owner(cluster, port).is_some_and(|it| group_of(placement, port).as_ref() == Some(&it.group))
}

/// Returns true if a port is kept from services and from containers with ingress labels, also while its owner is stopped.
/// It is not if the owner itself is being replaced by containers with such labels.
pub fn is_kept(cluster: &Cluster, port: Port) -> bool {
    match owner(cluster, port).map(|owner| &owner.group) {
        None => false,
        Some(Group::Single(_)) => true,
        // Only the name of the owner's group may begin with its team.
        Some(Group::Shared(own)) => !cluster.routed_at(port.0, port.1).any(|(_, placement)| {
            let ingress = placement.ingress.as_ref();
            ingress.is_some_and(|it| own.ends_with(&it.group))
        }),
    }
}

/// Returns the ports whose owners differ from `before`. Linear in the number of changes.
pub fn changed(cluster: &Cluster, before: &Cluster) -> Vec<Port> {
    let items = before.forwarded_ports.diff(&cluster.forwarded_ports);
    items.map(|item| crate::key(&item)).collect()
}

/// Gives a port to a placement, if its owner still is the one that got it through `from`.
pub(super) fn take_over(
    cluster: &mut Cluster,
    request: RequestId,
    port: Port,
    from: RequestId,
) -> Result<Change, Refusal> {
    let group = group_of(placements::expect_placement(cluster, request)?, port);
    if let Some(group) = group
        && owner(cluster, port).is_some_and(|owner| owner.first == from)
    {
        let first = request;
        cluster.forwarded_ports.insert(port, Owner { group, first });
    }
    Ok(Change::Placement(request))
}

/// Notes that a placement is added, changed or removed. Its ports are [settled](settle) when the command ends, because a
/// move removes one placement before it adds the next.
pub(super) fn note(cluster: &mut Cluster, placement: &Placement) {
    if are_recorded(cluster) {
        cluster.unsettled_ports.extend(ports_of(placement));
    }
}

/// Lets a renamed container keep its ports.
pub(super) fn rename(cluster: &mut Cluster, old: &Placement, name: &str) {
    for port in ports_of(old) {
        if owns(cluster, old, port)
            && let Some(owner) = cluster.forwarded_ports.get_mut(&port)
            && let Group::Single(own) = &mut owner.group
        {
            name.clone_into(own);
        }
    }
}

/// Finds owners for the noted ports that have none, or whose owner is gone.
pub(super) fn settle(cluster: &mut Cluster) {
    for port in std::mem::take(&mut cluster.unsettled_ports) {
        if members(cluster, port).next().is_none() {
            let is_free = !cluster.is_ingress_port(port.0, port.1);
            assign(cluster, port, |_| is_free);
        }
    }
}

/// Finds owners for the ports of a cluster that has not recorded any. A container keeps a port that it had before a service.
pub(super) fn assign_all(cluster: &mut Cluster) {
    let all = cluster.index.forwarded.0.iter().map(|(port, _)| *port);
    for port in BTreeSet::from_iter(all) {
        let services = cluster.services_at(port.0, port.1).map(|it| it.created_at);
        let routed = cluster.routed_at(port.0, port.1).map(|(_, it)| it.at);
        let since = services.chain(routed).min();
        assign(cluster, port, |it| since.is_none_or(|since| it.at < since));
    }
}

/// Gives a port to the oldest eligible container that is not stopped.
fn assign(cluster: &mut Cluster, port: Port, is_eligible: impl Fn(&Placement) -> bool) {
    let active = publishers(cluster, port).filter(|it| it.holds_resources && is_eligible(it));
    let owner = active.min_by_key(|it| it.at).and_then(|placement| {
        Some(Owner {
            group: group_of(placement, port)?,
            first: placement.request,
        })
    });
    match owner {
        Some(owner) => cluster.forwarded_ports.insert(port, owner),
        None => cluster.forwarded_ports.remove(&port),
    };
}

fn claims(placement: &Placement) -> impl Iterator<Item = &PortClaim> {
    let is_plain = !placement.belongs_to_task() && placement.ingress.is_none();
    placement.ports.iter().filter(move |_| is_plain)
}

impl Publishers {
    pub(super) fn add(&mut self, placement: &Placement) {
        let entries = ports_of(placement).map(|port| (port, placement.request));
        self.0.extend(entries);
    }

    pub(super) fn remove(&mut self, placement: &Placement) {
        for port in ports_of(placement) {
            self.0.remove(&(port, placement.request));
        }
    }
}
