//! Decides when a standby copy may be promoted.
//!
//! **Invariant**: a copy is promoted only once the volume's node has stopped its writers, is confirmed to be off, or is
//! reachable and can be told to remove them.

use std::time::Duration;

use flotilla_model::Volume;
use flotilla_protocol::keeper::CopyStatus;
use flotilla_protocol::lease::SILENCE;

use super::{Statuses, copy_of, primary_status};
use crate::view::View;

/// Why a volume's standby copy is not promoted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PromotionObstacle {
    /// The volume has no standby.
    #[error("volume {0} has no standby copy")]
    NoStandby(String),
    /// The standby has not reported the copy.
    #[error("node {standby}, the standby of volume {name}, does not respond")]
    StandbySilent {
        /// The volume.
        name: String,
        /// The node with its copy.
        standby: String,
    },
    /// The copy has never been complete.
    #[error("the first copy of volume {name} on node {standby} is not complete")]
    Incomplete {
        /// The volume.
        name: String,
        /// The node with its copy.
        standby: String,
    },
    /// Nothing stops the writers on the volume's node.
    #[error(
        "node {primary} may still write to volume {name}: to continue on the copy without the latest writes, make sure that \
         {primary} is off, run `flotilla node confirm-lost {primary}`, and then `flotilla volume promote {name}`"
    )]
    NotFenced {
        /// The volume.
        name: String,
        /// Its node.
        primary: String,
    },
    /// The standby has found damage in the copy.
    #[error(
        "the standby copy of volume {name} is damaged ({damage}): restore a backup, or accept that with `flotilla volume \
         promote {name} --force`"
    )]
    Damaged {
        /// The volume.
        name: String,
        /// The keeper's report.
        damage: String,
    },
    /// The volume can be moved instead.
    #[error(
        "volume {name} is available on node {primary}: `flotilla volume move {name} {standby}` loses no data"
    )]
    PrimaryAvailable {
        /// The volume.
        name: String,
        /// Its node.
        primary: String,
        /// The node with its copy.
        standby: String,
    },
    /// The copy of this volume lacks more writes than its options allow.
    #[error("the copy of volume {0} is older than max-loss")]
    TooOld(String),
    /// The options of this volume leave the decision to an operator.
    #[error("volume {0} no longer fails over automatically")]
    NotAutomatic(String),
    /// This volume of the same group is not due.
    #[error("it fails over with volume {0}, which waits")]
    GroupWaits(String),
    /// This lost node has returned.
    #[error("node {0} is back")]
    PrimaryReturned(String),
    /// The standby has not reported in time that this node's lease has expired.
    #[error("the standby has not confirmed that node {0} is fenced")]
    FenceUnconfirmed(String),
}

/// Returns true if a volume should continue on its copy without an operator.
pub fn is_due(view: &View<'_>, statuses: &Statuses, volume: &Volume) -> bool {
    let is_lost = volume.primary().and_then(|node| view.lost_in(node)) == Some(Duration::ZERO);
    is_lost && why_not_automatic(view, statuses, volume).is_none()
}

/// Returns why the volume of a lost node waits for an operator.
pub(super) fn why_not_automatic(
    view: &View<'_>,
    statuses: &Statuses,
    volume: &Volume,
) -> Option<String> {
    let name = &volume.spec.name;
    let command = format!("`flotilla volume promote {name}` continues on its copy");
    let copy = match usable_copy(view, statuses, volume) {
        Ok(copy) => copy,
        Err(why) => return Some(why.to_string()),
    };
    if let Err(why) = check_intact(statuses, volume) {
        return Some(why.to_string());
    }
    match volume.options().max_loss {
        None => Some(format!(
            "it waits for its node; if that is off, run `flotilla node confirm-lost`, and then {command}"
        )),
        // Only the path to the leader is broken.
        Some(_) if copy.silence < SILENCE => Some("its node still reaches the standby".to_owned()),
        Some(limit) if loss(view, volume, &copy) > limit => {
            Some(format!("its copy is older than max-loss; {command} anyway"))
        }
        Some(_) => None,
    }
}

/// Returns why the copy of a volume would not be promoted automatically if its node were lost now.
pub fn why_not_if_lost(
    view: &View<'_>,
    statuses: &Statuses,
    volume: &Volume,
) -> Option<PromotionObstacle> {
    let limit = volume.options().max_loss?;
    let copy = check_intact(statuses, volume).and_then(|()| usable_copy(view, statuses, volume));
    match copy {
        Ok(copy) => (loss(view, volume, &copy) > limit)
            .then(|| PromotionObstacle::TooOld(volume.spec.name.clone())),
        Err(why) => Some(why),
    }
}

/// Fails if an automatic promotion that has waited for its fence must not be completed. The operator may have changed the
/// options since, and the node may have renewed its lease and written on before the seal arrived.
pub fn check_still_automatic(
    view: &View<'_>,
    statuses: &Statuses,
    volume: &Volume,
) -> Result<(), PromotionObstacle> {
    if volume.options().max_loss.is_none() {
        return Err(PromotionObstacle::NotAutomatic(volume.spec.name.clone()));
    }
    why_not_if_lost(view, statuses, volume).map_or(Ok(()), Err)
}

/// Returns the period whose writes the copy lacks. Only a node that obeys the lease stops writing when it falls silent.
pub fn loss(view: &View<'_>, volume: &Volume, copy: &CopyStatus) -> Duration {
    let age = copy.age.unwrap_or_default();
    if !can_be_fenced(volume, copy) {
        return age;
    }
    let silence = copy.silence.saturating_add(copy.earlier_silence);
    // If the node outlived its keeper, nothing has stopped its writers.
    let node = volume.primary().and_then(|it| view.inventory.node(it));
    let absence = node
        .filter(|it| !it.health.may_still_run)
        .map(|it| match it.is_up() {
            true => Duration::ZERO,
            false => view
                .now
                .duration_since(it.health.last_seen)
                .try_into()
                .unwrap_or_default(),
        });
    age.saturating_sub(absence.map_or(silence, |it| it.min(silence)))
}

fn can_be_fenced(volume: &Volume, copy: &CopyStatus) -> bool {
    let epoch = volume.protection.standby.map(|it| it.epoch);
    volume.options().has_fencing && copy.epoch == epoch
}

/// Returns the status of a volume's copy, or why it cannot be promoted.
pub fn usable_copy(
    view: &View<'_>,
    statuses: &Statuses,
    volume: &Volume,
) -> Result<CopyStatus, PromotionObstacle> {
    let name = &volume.spec.name;
    let copy = complete_copy(view, statuses, volume)?;
    let Some(node) = volume.primary() else {
        return Err(PromotionObstacle::NoStandby(name.clone()));
    };
    if can_be_fenced(volume, &copy) || is_off(view, volume) || view.is_up(node) {
        return Ok(copy);
    }
    Err(PromotionObstacle::NotFenced {
        name: name.clone(),
        primary: view.node_name(node),
    })
}

/// Like [`usable_copy`], whether or not the volume's node may still write.
pub fn complete_copy(
    view: &View<'_>,
    statuses: &Statuses,
    volume: &Volume,
) -> Result<CopyStatus, PromotionObstacle> {
    let name = &volume.spec.name;
    let Some(standby) = volume.primary().and(volume.protection.standby) else {
        return Err(PromotionObstacle::NoStandby(name.clone()));
    };
    let to = view.node_name(standby.node);
    let Some(copy) = copy_of(statuses, volume) else {
        return Err(PromotionObstacle::StandbySilent {
            name: name.clone(),
            standby: to,
        });
    };
    if copy.age.is_none() {
        return Err(PromotionObstacle::Incomplete {
            name: name.clone(),
            standby: to,
        });
    }
    Ok(copy)
}

/// Fails if the standby has found damage in a volume's copy.
pub fn check_intact(statuses: &Statuses, volume: &Volume) -> Result<(), PromotionObstacle> {
    copy_of(statuses, volume).map_or(Ok(()), |it| check_copy_intact(&volume.spec.name, &it))
}

/// The same for any copy of the volume with this name.
pub fn check_copy_intact(name: &str, copy: &CopyStatus) -> Result<(), PromotionObstacle> {
    match &copy.damage {
        None => Ok(()),
        Some(damage) => Err(PromotionObstacle::Damaged {
            name: name.to_owned(),
            damage: damage.clone(),
        }),
    }
}

/// Fails if an operator should move the volume instead, which loses nothing.
pub fn check_needed(
    view: &View<'_>,
    statuses: &Statuses,
    volume: &Volume,
) -> Result<(), PromotionObstacle> {
    let name = &volume.spec.name;
    let Some((node, standby)) = volume.primary().zip(volume.protection.standby) else {
        return Ok(());
    };
    let primary = primary_status(statuses, volume);
    if !view.is_up(node) || primary.is_some_and(|it| it.error.is_some()) {
        return Ok(());
    }
    Err(PromotionObstacle::PrimaryAvailable {
        name: name.clone(),
        primary: view.node_name(node),
        standby: view.node_name(standby.node),
    })
}

/// Returns true once a copy with this seal may be promoted.
pub fn is_ready(view: &View<'_>, statuses: &Statuses, volume: &Volume, seal: u64) -> bool {
    let Ok(copy) = usable_copy(view, statuses, volume) else {
        return false;
    };
    let is_unfenced = !can_be_fenced(volume, &copy);
    copy.seal == Some(seal) && (copy.is_fenced || is_unfenced || is_off(view, volume))
}

fn is_off(view: &View<'_>, volume: &Volume) -> bool {
    let node = volume.primary().and_then(|node| view.cluster.node(node));
    node.is_some_and(|it| it.confirmed_lost)
}
