//! Decides where the data of a [held](Hold) volume is.
//!
//! A keeper remembers the pairing of the last copy that it has installed, and pairings grow with time. So the node with
//! the highest one has the newest data.
//!
//! **Invariant**: nothing is decided while a node that may have newer data is silent, unless it is confirmed to be off.

use flotilla_model::{Hold, NodeId, Protection, Volume};
use flotilla_protocol::keeper::CopyStatus;
use flotilla_state::Refusal;
use flotilla_state::superseded::is_superseded_volume;
use flotilla_state::volume_holds::{self, Whereabouts};

use super::{Statuses, copies, has_keeper};
use crate::requests::volumes::lookup::Found;
use crate::view::{View, volumes};

/// The condition for a promotion while a node has a volume with the name of the lost one.
const WITHOUT_ORIGINAL: &str = "Once no node has a volume of this name";

/// Why it is not known where a volume's current data is.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Uncertainty {
    /// The volume is lost, and no node has one of its name.
    #[error(transparent)]
    Held(Refusal),
    /// A node has a volume of that name, which is not known to be the original.
    #[error(
        "node {node} has a volume {name}, which may be incomplete or another one. Check its data, and then continue with it \
         (`docker volume create {node}/{name}`) or delete it with its data (`docker volume rm {node}/{name}`)"
    )]
    Unrecognised {
        /// The volume.
        name: String,
        /// The node.
        node: String,
    },
    /// The volume's former node has it again, and its keeper has not inspected it.
    #[error(
        "node {node} has it again, but its keeper has not checked the directory yet. `docker volume create {node}/{name}` \
         continues without that check, even if the directory is empty"
    )]
    Unchecked {
        /// The volume.
        name: String,
        /// The node.
        node: String,
    },
    /// The original is in doubt, and a node still has a standby copy.
    #[error(
        "node {node} has a standby copy, which is usually newer than any backup. {condition}, `flotilla volume promote \
         {name}` continues on it. Other remedies delete that copy, so they need `flotilla volume protect {name} --replica \
         off` first. About the original: {cause}"
    )]
    CopyRemains {
        /// What is known about the original.
        #[source]
        cause: Box<Self>,
        /// When the copy can be promoted, as the beginning of a sentence.
        condition: &'static str,
        /// The volume.
        name: String,
        /// The node with the copy.
        node: String,
    },
    /// A request would lead to the deletion of a lost volume's standby copy.
    #[error(
        "node {node} has a standby copy of volume {name}, which may have the newest data and would be deleted: continue on \
         it with `flotilla volume promote {name}`, or give it up with `flotilla volume protect {name} --replica off`"
    )]
    CopyAtRisk {
        /// The volume.
        name: String,
        /// The node with the copy.
        node: String,
    },
    /// The same while a node that may have the copy is silent.
    #[error(
        "node {node} has not reported, and may have a standby copy of volume {name}, which would be deleted: wait for the \
         node, or give any copy up with `flotilla volume protect {name} --replica off`"
    )]
    UnreportedCopyAtRisk {
        /// The volume.
        name: String,
        /// The node.
        node: String,
    },
    /// A node that may have a newer standby copy is silent.
    #[error(
        "node {node} has not reported its copies, and may have a newer one of volume {name}: wait for it, or use --force, which gives that copy up"
    )]
    CopiesUnreported {
        /// The volume.
        name: String,
        /// The node.
        node: String,
    },
    /// The managers were restored, and the nodes have not confirmed its location.
    #[error("the managers were restored, and it may have moved since their backup: {0}")]
    ManagersRestored(#[source] Box<Self>),
    /// This node has not listed its volumes.
    #[error("node {0} has not reported yet. If it is off, run `flotilla node confirm-lost {0}`")]
    NodeSilent(String),
    /// The keeper on this node has not reported on the volume.
    #[error("the keeper on node {0} has not reported yet")]
    KeeperSilent(String),
    /// A standby has newer data than any node of the cluster.
    #[error(
        "node {standby} has a newer copy from a node that is not in the cluster. Add that node, or continue with \
         the older data, which deletes that copy: `docker volume create {node}/{name}`"
    )]
    ForeignCopy {
        /// The volume.
        name: String,
        /// The node with the older data.
        node: String,
        /// The node with its copy.
        standby: String,
    },
    /// No node has it, and none is recorded.
    #[error("it is on no node")]
    Nowhere,
    /// Several nodes may have the newest data.
    #[error(
        "it exists on {}. Compare the data, and choose the current one with `docker volume create NODE/{name}`",
        .nodes.join(" and ")
    )]
    SeveralNodes {
        /// The volume.
        name: String,
        /// The nodes.
        nodes: Vec<String>,
    },
}

/// Returns where a volume's data is, or why that is not known. `None` if the volume is not held.
pub fn find(
    view: &View<'_>,
    statuses: &Statuses,
    volume: &Volume,
) -> Option<Result<Whereabouts, Uncertainty>> {
    let name = &volume.spec.name;
    Some(match volume.protection.hold.as_ref()? {
        Hold::Lost { .. } => {
            let holders = volumes::volume_holders(view, name);
            let (why, condition) = match (returned_to(view, volume), holders.first()) {
                (Some(node), _) => match recognise(view, statuses, volume, node) {
                    Err(why) => (why, WITHOUT_ORIGINAL),
                    found => return Some(found),
                },
                (_, Some(other)) => (doubt(name, other.info.name.as_str()), WITHOUT_ORIGINAL),
                (_, None) => {
                    let why = volume_holds::check(view.cluster, name).err()?;
                    (
                        Uncertainty::Held(why),
                        "Once nothing writes to the original",
                    )
                }
            };
            Err(match last_copy(view, statuses, name) {
                Some((node, _)) => Uncertainty::CopyRemains {
                    cause: Box::new(why),
                    condition,
                    name: name.clone(),
                    node: view.node_name(node),
                },
                None => why,
            })
        }
        Hold::Unconfirmed { since } => {
            let survey = Survey {
                view,
                statuses,
                volume,
                since: *since,
            };
            survey
                .whereabouts()
                .map_err(|why| Uncertainty::ManagersRestored(Box::new(why)))
        }
    })
}

/// Returns false for a lost volume that has had no copy or backup. No keeper knows its directory, and its node may have none.
pub fn needs_inspection(volume: &Volume) -> bool {
    let unheld = Protection {
        hold: None,
        ..volume.protection.clone()
    };
    !unheld.is_empty() || volume.spec.has_protection_labels()
}

/// Returns the former node of a lost volume, if it has a volume of that name again.
pub fn returned_to(view: &View<'_>, volume: &Volume) -> Option<NodeId> {
    let Some(Hold::Lost {
        node,
        is_restoring: false,
    }) = &volume.protection.hold
    else {
        return None;
    };
    let holders = volumes::volume_holders(view, &volume.spec.name);
    let former = holders.iter().find(|it| it.info.name.as_str() == node)?;
    Some(former.info.id).filter(|it| view.is_observable(*it))
}

/// Returns the newest complete standby copy of a lost volume, and its node. Copies that restored managers did not know come
/// first, because a later one may be that of an empty replacement.
pub fn last_copy<'a>(
    view: &View<'_>,
    statuses: &'a Statuses,
    name: &str,
) -> Option<(NodeId, &'a CopyStatus)> {
    let copies = statuses
        .iter()
        .filter_map(|(node, it)| Some((*node, it.copies.get(name)?)));
    let usable = copies.filter(|(node, it)| it.age.is_some() && view.is_observable(*node));
    let is_forgotten =
        |it: &CopyStatus| volume_holds::is_of_forgotten_original(view.cluster, name, it.pairing);
    usable.max_by_key(|(_, it)| (is_forgotten(it), it.pairing))
}

/// Fails while a node that may have a newer copy of a lost volume is silent.
pub fn check_all_copies_known(
    view: &View<'_>,
    statuses: &Statuses,
    name: &str,
) -> Result<(), Uncertainty> {
    let is_unreported = |id| match statuses.get(&id) {
        // It may have failed to open its copies.
        Some(status) => status.problem.is_some() && !status.copies.contains_key(name),
        None => view
            .inventory
            .node(id)
            .is_some_and(|it| it.volumes.has_keepers),
    };
    let is_silent =
        |id| !view.is_observable(id) || copies::is_silent(view, statuses, id) || is_unreported(id);
    match view
        .cluster
        .nodes()
        .find(|it| !it.confirmed_lost && is_silent(it.id))
    {
        None => Ok(()),
        Some(silent) => Err(Uncertainty::CopiesUnreported {
            name: name.to_owned(),
            node: silent.name.to_string(),
        }),
    }
}

/// Fails if a lost volume has a standby copy, or may have one, that its user has not given up. Any way to end the hold
/// other than a promotion deletes that copy.
pub fn check_copy_given_up(
    view: &View<'_>,
    statuses: &Statuses,
    name: &str,
) -> Result<(), Uncertainty> {
    let is_at_risk = |it: &Volume| {
        matches!(it.protection.hold, Some(Hold::Lost { .. })) && !copies::is_given_up(it)
    };
    let Some(volume) = view.cluster.volume(name).filter(|it| is_at_risk(it)) else {
        return Ok(());
    };
    if let Some((node, _)) = last_copy(view, statuses, name) {
        return Err(Uncertainty::CopyAtRisk {
            name: name.to_owned(),
            node: view.node_name(node),
        });
    }
    match check_all_copies_known(view, statuses, name) {
        Err(Uncertainty::CopiesUnreported { name, node }) if volume.is_replicated() => {
            Err(Uncertainty::UnreportedCopyAtRisk { name, node })
        }
        _ => Ok(()),
    }
}

/// Fails if a node has a volume with the name of a lost one. It may be the original, and still be written to.
pub fn check_no_original(view: &View<'_>, name: &str) -> Result<(), Uncertainty> {
    let holders = volumes::volume_holders(view, name);
    (holders.first()).map_or(Ok(()), |it| Err(doubt(name, it.info.name.as_str())))
}

/// Fails if a request to remove a lost volume would also delete data that its user may not know about.
pub fn check_removal(found: &Found) -> Result<(), Uncertainty> {
    let hold = found
        .record
        .as_ref()
        .and_then(|it| it.protection.hold.as_ref());
    match (hold, found.nodes.first()) {
        (Some(Hold::Lost { .. }), Some(holder)) if !found.is_partial => {
            Err(doubt(&found.name, holder.info.name.as_str()))
        }
        _ => Ok(()),
    }
}

/// Accepts what a lost volume's former node has, once its keeper has found the same directory as before.
fn recognise(
    view: &View<'_>,
    statuses: &Statuses,
    volume: &Volume,
    id: NodeId,
) -> Result<Whereabouts, Uncertainty> {
    let name = &volume.spec.name;
    let node = view.node_name(id);
    if !needs_inspection(volume) && last_copy(view, statuses, name).is_none() {
        return Ok(Whereabouts::on(id));
    }
    // Another directory would replace the copy.
    let copied = || last_copy(view, statuses, name)?.1.identity.as_ref();
    let recorded = volume.protection.identity.as_ref().or_else(copied);
    match statuses.get(&id).and_then(|it| it.inspected.get(name)) {
        Some(Some(found)) if recorded.is_none_or(|it| it == found) => Ok(Whereabouts::on(id)),
        Some(_) => Err(doubt(name, &node)),
        None => Err(Uncertainty::Unchecked {
            name: name.clone(),
            node,
        }),
    }
}

fn doubt(name: &str, node: &str) -> Uncertainty {
    Uncertainty::Unrecognised {
        name: name.to_owned(),
        node: node.to_owned(),
    }
}

/// What the nodes report about an unconfirmed volume.
struct Survey<'a> {
    view: &'a View<'a>,
    statuses: &'a Statuses,
    volume: &'a Volume,
    /// See [`Hold::Unconfirmed`].
    since: u64,
}

impl Survey<'_> {
    fn whereabouts(&self) -> Result<Whereabouts, Uncertainty> {
        let view = self.view;
        let name = &self.volume.spec.name;
        let listing = self.listing()?;
        let mut node = self.newest(&listing)?;
        let installed = self.installed(node);
        let copies = self
            .statuses
            .iter()
            .filter_map(|(node, it)| Some((*node, it.copies.get(name)?)));
        let copy = copies
            .filter(|(_, it)| {
                it.age.is_some() && it.pairing >= self.since && Some(it.pairing) > installed
            })
            .max_by_key(|(_, it)| it.pairing);
        if let Some((standby, _)) =
            copy.filter(|(standby, copy)| !self.is_copy_of(node, *standby, copy))
        {
            node = self.absent_primary().ok_or_else(|| {
                let [standby, node] = [standby, node].map(|it| view.node_name(it));
                Uncertainty::ForeignCopy {
                    name: name.clone(),
                    node,
                    standby,
                }
            })?;
        }
        let is_outdated = |it: &NodeId| *it != node && !volumes::is_volume_due(view, *it, name);
        Ok(Whereabouts {
            node,
            installed: self.installed(node),
            promoted: None,
            copy: copy
                .map(|(standby, it)| (standby, it.pairing))
                .filter(|it| it.0 != node),
            outdated: listing.into_iter().filter(is_outdated).collect(),
        })
    }

    /// Returns the nodes that list a volume of this name. Fails unless all have reported.
    fn listing(&self) -> Result<Vec<NodeId>, Uncertainty> {
        let view = self.view;
        let name = &self.volume.spec.name;
        let mut listing = Vec::new();
        for node in view.cluster.nodes().filter(|it| !it.confirmed_lost) {
            let id = node.id;
            let node = &node.name;
            let seen = view.inventory.node(id);
            let Some(seen) = seen.filter(|it| view.is_observable(id) && it.volumes.is_known) else {
                return Err(Uncertainty::NodeSilent(node.to_string()));
            };
            let has_reported = self
                .statuses
                .get(&id)
                .is_some_and(|it| it.installed.contains_key(name));
            if !has_reported && has_keeper(view, id) {
                return Err(Uncertainty::KeeperSilent(node.to_string()));
            }
            listing.extend(seen.volumes.has(name).then_some(id));
        }
        Ok(listing)
    }

    /// Returns the node whose volume has the newest data.
    fn newest(&self, listing: &[NodeId]) -> Result<NodeId, Uncertainty> {
        let view = self.view;
        let name = &self.volume.spec.name;
        let recorded = self.volume.location.bound();
        let promoted = listing
            .iter()
            .copied()
            .filter(|it| self.installed(*it).is_some());
        let promoted = promoted.max_by_key(|it| self.installed(*it));
        let is_observable = recorded.is_some_and(|it| view.is_observable(it));
        let is_gone = is_observable
            && self
                .volume
                .primary()
                .is_some_and(|it| !listing.contains(&it));
        // A move to a node other than the standby leaves no trace in a keeper.
        let may_be_newer = |node: &NodeId| {
            Some(*node) != recorded
                && self.installed(*node).is_none()
                && !is_superseded_volume(view.cluster, *node, name)
                && (is_gone || !volumes::is_volume_due(view, *node, name))
        };
        let known = promoted.or(recorded.filter(|it| listing.contains(it)));
        let others = listing.iter().copied().filter(may_be_newer);
        match &*Vec::from_iter(known.into_iter().chain(others)) {
            [] => recorded.ok_or(Uncertainty::Nowhere),
            // A move may have been copying to it when the recorded node fell silent.
            [node] if known.is_none() && !is_gone => Err(doubt(name, &view.node_name(*node))),
            [node] => Ok(*node),
            several => {
                let nodes = Vec::from_iter(several.iter().map(|it| view.node_name(*it)));
                Err(Uncertainty::SeveralNodes {
                    name: name.clone(),
                    nodes,
                })
            }
        }
    }

    /// Returns the pairing of a copy that a node has installed, if the record does not show that.
    fn installed(&self, node: NodeId) -> Option<u64> {
        let pairing = *self
            .statuses
            .get(&node)?
            .installed
            .get(&self.volume.spec.name)?;
        pairing.filter(|it| *it >= self.since)
    }

    /// Returns false if a standby's copy cannot have come from this node.
    fn is_copy_of(&self, node: NodeId, standby: NodeId, copy: &CopyStatus) -> bool {
        let own = &self.volume.protection;
        let is_recorded = self.volume.primary() == Some(node);
        let is_promoted = self.installed(node).is_some();
        let reported =
            (self.statuses.get(&node)).and_then(|it| it.identities.get(&self.volume.spec.name));
        let identity = reported
            .filter(|_| copy.pairing > self.since && (is_recorded || is_promoted))
            .or(own
                .identity
                .as_ref()
                .filter(|_| is_recorded && !is_promoted));
        let is_foreign = identity
            .zip(copy.identity.as_ref())
            .is_some_and(|(own, other)| own != other);
        own.installing == Some(copy.pairing)
            || !self.view.is_observable(node)
            || (standby != node && !is_foreign)
    }

    /// Returns a node that is off, and on which the volume may have continued. Its copy can then be promoted.
    fn absent_primary(&self) -> Option<NodeId> {
        let standby = self.volume.protection.standby.map(|it| it.node);
        let off = self.view.cluster.nodes().filter(|it| it.confirmed_lost);
        off.map(|it| it.id).max_by_key(|it| Some(*it) == standby)
    }
}
