//! A volume move: the promise to bring volumes of one node to another, with the containers that mount them.
//!
//! **Invariant**: a move that is open has containers that wait for it. Its end lets them run again.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{NodeId, Realm, RequestId};

/// Volumes that go to another node together, because their containers cannot be without each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    /// The id of the move.
    pub id: RequestId,
    /// The realm of the volumes' names.
    pub realm: Realm,
    /// The volumes' names.
    pub volumes: BTreeSet<String>,
    /// The node that has them.
    pub from: NodeId,
    /// The node that gets them.
    pub to: NodeId,
    /// The containers that ran, with their names. They stop for the move, and run again at its end.
    pub running: BTreeMap<RequestId, String>,
    /// The caller who asked for it, in words.
    pub by: String,
    /// It began because the node is drained.
    #[serde(default)]
    pub is_drain: bool,
    /// The time of the last change of its phase.
    pub since: Timestamp,
    /// How far it is.
    pub phase: VolumeMovePhase,
}

/// How far a volume move is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeMovePhase {
    /// The containers stop, and the data is copied.
    Copying,
    /// It was given up. The containers are to run again where they were.
    GivenUp {
        /// The reason, in words.
        why: String,
    },
    /// It was given up, and the containers wait for it no more.
    Failed {
        /// The reason, in words.
        why: String,
    },
    /// The volumes are on the new node.
    Moved,
}

impl VolumeMove {
    /// Returns true while containers wait for it.
    pub fn is_open(&self) -> bool {
        match self.phase {
            VolumeMovePhase::Copying | VolumeMovePhase::GivenUp { .. } => true,
            VolumeMovePhase::Failed { .. } | VolumeMovePhase::Moved => false,
        }
    }

    /// Returns true while data is copied.
    pub fn is_copying(&self) -> bool {
        self.phase == VolumeMovePhase::Copying
    }

    /// The reason why it was given up.
    pub fn failure(&self) -> Option<&str> {
        match &self.phase {
            VolumeMovePhase::GivenUp { why } | VolumeMovePhase::Failed { why } => Some(why),
            VolumeMovePhase::Copying | VolumeMovePhase::Moved => None,
        }
    }

    /// Returns true if it has one of these volumes.
    pub fn has_any(&self, volumes: &BTreeSet<String>) -> bool {
        !self.volumes.is_disjoint(volumes)
    }
}
