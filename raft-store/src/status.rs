//! The cluster as one member sees it.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::log::MemberId;
use crate::membership::Role;

/// One member's view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// This member.
    pub member: MemberId,
    /// The leader, if known.
    pub leader: Option<MemberId>,
    /// The current term.
    pub term: u64,
    /// The index of the last entry in this member's log.
    pub last: u64,
    /// Whether the cluster is in joint consensus.
    pub changing: bool,
    /// All members. Empty until this member has joined.
    pub members: BTreeMap<MemberId, Peer>,
}

impl Status {
    /// Returns true if this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.member)
    }
}

/// The status of a member, as observed by this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The member's role.
    pub role: Role,
    /// The context that it was added with.
    pub context: Bytes,
    /// Whether it sent a message within the last second. Followers normally receive messages only from the leader.
    pub heard: bool,
    /// Its match index: the last entry that it has persisted. Known only on the leader.
    pub replicated: Option<u64>,
}
