//! The committed record of moving volumes, and the containers that mount them, to another node.
//!
//! **Invariant**: containers stay stopped while their move is open, and may run again when it ends.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{NodeId, Realm, RequestId, Standby};

/// Volumes that move together because their containers must share a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    /// The ID of the move.
    pub id: RequestId,
    /// Unused.
    #[serde(skip_deserializing)]
    pub realm: Realm,
    /// The volumes' names.
    pub volumes: BTreeSet<String>,
    /// The source node.
    pub from: NodeId,
    /// The destination node.
    pub to: NodeId,
    /// The containers that were running, with their names. They are stopped for the move and restarted afterwards.
    pub running: BTreeMap<RequestId, String>,
    /// The requesting caller.
    pub by: String,
    /// True if a node drain started the move.
    #[serde(default)]
    pub is_drain: bool,
    /// The time of the last change of its phase.
    pub since: Timestamp,
    /// The current phase.
    pub phase: VolumeMovePhase,
    /// The volumes whose standby the destination has become for this move, each with the standby that it had before.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_standbys: BTreeMap<String, Option<Standby>>,
    /// The volumes that were moved as archives, which lack some attributes, until their source copies are dealt with.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub archived: BTreeSet<String>,
}

/// The phase of a volume move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeMovePhase {
    /// The containers stop, and the data is copied.
    Copying,
    /// Aborted; the containers have yet to restart on the source node.
    #[serde(rename = "given_up")]
    Aborted {
        /// The human-readable reason.
        why: String,
    },
    /// Aborted; no container is waiting any longer.
    Failed {
        /// The human-readable reason.
        why: String,
    },
    /// The volumes are on the new node.
    Moved,
}

impl VolumeMove {
    /// Returns true while containers wait for it.
    pub fn is_open(&self) -> bool {
        match self.phase {
            VolumeMovePhase::Copying | VolumeMovePhase::Aborted { .. } => true,
            VolumeMovePhase::Failed { .. } | VolumeMovePhase::Moved => false,
        }
    }

    /// Returns true while data is copied.
    pub fn is_copying(&self) -> bool {
        self.phase == VolumeMovePhase::Copying
    }

    /// Returns the reason why the move was aborted.
    pub fn failure(&self) -> Option<&str> {
        match &self.phase {
            VolumeMovePhase::Aborted { why } | VolumeMovePhase::Failed { why } => Some(why),
            VolumeMovePhase::Copying | VolumeMovePhase::Moved => None,
        }
    }

    /// Returns true if it has one of these volumes.
    pub fn has_any(&self, volumes: &BTreeSet<String>) -> bool {
        !self.volumes.is_disjoint(volumes)
    }
}
