//! Cluster membership and membership changes.
//!
//! A member joins as a learner, which replicates the log but does not vote, and can be promoted once it has caught up.
//! A removed member's ID is never reused, because the others may rely on votes and entries that it has since lost.
//!
//! **Invariant**: there is at least one voter.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::log::{MemberId, put_sized, take, take_sized};
use crate::status::Status;

/// Size limit of a member's context in bytes.
pub const CONTEXT_BYTES: usize = 4096;
/// The number of removed member IDs to retain.
const MAX_TOMBSTONES: usize = 100;
/// More voters would slow down commits and add little safety.
const MAX_VOTERS: usize = 5;
/// The maximum lag, in entries, at which a learner counts as caught up. It receives the rest during its promotion.
const MAX_PROMOTION_LAG: u64 = 1000;

/// A member's role in consensus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Replicates the log without voting.
    Learner,
    /// Counts towards the quorum for commits and elections.
    Voter,
}

/// A member as recorded in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's role.
    pub role: Role,
    /// Opaque application data, such as the member's address.
    pub context: Bytes,
}

/// A membership change. Changes proposed together are applied atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a learner, or updates the context of an existing member.
    Add {
        /// A random ID that has never been used.
        member: MemberId,
        /// Its context, of at most [`CONTEXT_BYTES`].
        context: Bytes,
    },
    /// Promotes a learner to voter.
    Promote(MemberId),
    /// Removes a member permanently. Its store stops when it is notified.
    Remove(MemberId),
}

/// The reason why a membership change is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The member was removed, and IDs are never reused.
    #[error("member {0} was removed: it must rejoin with a new ID")]
    WasRemoved(MemberId),
    /// The Raft node ID is zero or collides with another member's.
    #[error("invalid member ID {0}: generate another one")]
    UnusableId(MemberId),
    /// There is no such member.
    #[error("there is no member {0}")]
    Unknown(MemberId),
    /// The learner has not caught up.
    #[error("member {0} has not caught up yet")]
    Behind(MemberId),
    /// No voter would remain.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// The context is too large.
    #[error("the context of member {0} is larger than {CONTEXT_BYTES} bytes")]
    ContextTooLarge(MemberId),
}

/// The net effect of a change: each affected member's new value, or `None` to remove it.
pub(crate) type NetChange = BTreeMap<MemberId, Option<Member>>;

/// The membership at one log index.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    list: BTreeMap<MemberId, Member>,
    /// Removed members, oldest first.
    removed: Vec<MemberId>,
    /// Whether the cluster is in joint consensus.
    joint: bool,
    /// Members to remove on leaving joint consensus.
    leaving: BTreeSet<MemberId>,
}

impl Members {
    /// Creates a single-member configuration.
    pub(crate) fn single(member: MemberId) -> Self {
        let context = Bytes::new();
        let role = Role::Voter;
        Self {
            list: BTreeMap::from([(member, Member { role, context })]),
            ..Self::default()
        }
    }

    /// Creates a configuration with these members.
    #[cfg(test)]
    pub(crate) fn of(list: impl IntoIterator<Item = (MemberId, Member)>) -> Self {
        Self {
            list: list.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Returns a configuration with `member` as the only voter and `others` marked as removed.
    pub(crate) fn only(
        &self,
        member: MemberId,
        others: impl IntoIterator<Item = MemberId>,
    ) -> Self {
        let mut remaining = Self::single(member);
        if let (Some(new), Some(old)) = (remaining.list.get_mut(&member), self.list.get(&member)) {
            new.context = old.context.clone();
        }
        others
            .into_iter()
            .for_each(|other| remaining.mark_removed(other));
        remaining
    }

    /// Returns the IDs of current members and of retained removed ones.
    pub(crate) fn known_ids(&self) -> impl Iterator<Item = MemberId> {
        self.list.keys().chain(&self.removed).copied()
    }

    /// Returns the members by ID.
    pub fn list(&self) -> &BTreeMap<MemberId, Member> {
        &self.list
    }

    /// Returns true if the member was removed.
    pub fn was_removed(&self, member: MemberId) -> bool {
        self.removed.contains(&member)
    }

    /// Returns true during joint consensus.
    pub fn is_changing(&self) -> bool {
        self.joint
    }

    pub(crate) fn with_role(&self, role: Role) -> impl Iterator<Item = MemberId> {
        let list = self.list.iter();
        list.filter(move |(_, member)| member.role == role)
            .map(|(id, _)| *id)
    }

    /// Returns true if `member` forms a quorum by itself.
    pub(crate) fn is_only_voter(&self, member: MemberId) -> bool {
        !self.joint && self.with_role(Role::Voter).eq([member])
    }

    /// Validates the changes and returns their net effect, which may be empty.
    pub(crate) fn plan(&self, changes: &[Change]) -> Result<NetChange, Refusal> {
        let mut next = self.list.clone();
        for change in changes {
            match change {
                Change::Add { member, context } => {
                    if self.was_removed(*member) {
                        return Err(Refusal::WasRemoved(*member));
                    }
                    if context.len() > CONTEXT_BYTES {
                        return Err(Refusal::ContextTooLarge(*member));
                    }
                    let mut others = next.keys().filter(|other| *other != member);
                    if member.raft_id() == 0
                        || others.any(|other| other.raft_id() == member.raft_id())
                    {
                        return Err(Refusal::UnusableId(*member));
                    }
                    let context = context.clone();
                    let role = next
                        .get(member)
                        .map_or(Role::Learner, |existing| existing.role);
                    next.insert(*member, Member { role, context });
                }
                Change::Promote(member) => {
                    let found = next.get_mut(member).ok_or(Refusal::Unknown(*member))?;
                    found.role = Role::Voter;
                }
                Change::Remove(member) => drop(next.remove(member)),
            }
        }
        if next.values().all(|member| member.role == Role::Learner) {
            return Err(Refusal::LastVoter);
        }
        let ids: BTreeSet<_> = self.list.keys().chain(next.keys()).copied().collect();
        let changed = ids
            .into_iter()
            .filter(|id| self.list.get(id) != next.get(id));
        Ok(changed.map(|id| (id, next.get(&id).cloned())).collect())
    }

    /// Applies a committed change. If `joint`, outgoing members keep voting until [`Self::leave_joint`].
    pub(crate) fn apply(&mut self, plan: NetChange, joint: bool) {
        self.joint = joint;
        for (id, member) in plan {
            match member {
                Some(member) => drop(self.list.insert(id, member)),
                None if joint => drop(self.leaving.insert(id)),
                None => self.mark_removed(id),
            }
        }
    }

    pub(crate) fn leave_joint(&mut self) {
        self.joint = false;
        for member in std::mem::take(&mut self.leaving) {
            self.mark_removed(member);
        }
    }

    fn mark_removed(&mut self, member: MemberId) {
        self.list.remove(&member);
        self.removed.push(member);
        let excess = self.removed.len().saturating_sub(MAX_TOMBSTONES);
        self.removed.drain(..excess);
    }

    /// Encodes the membership.
    ///
    /// # Panics
    ///
    /// During joint consensus.
    pub(crate) fn encode(&self) -> Bytes {
        assert!(!self.joint, "a joint configuration is never stored");
        let list = self.list.iter();
        let list = list.map(|(id, member)| (*id, Some(member.clone())));
        let mut bytes = encode_plan(&list.collect());
        for member in &self.removed {
            bytes.extend_from_slice(&member.0);
        }
        bytes.into()
    }

    /// Decodes the output of [`Self::encode`]; `None` for anything else.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let mut members = Self::default();
        for (id, member) in take_plan(&mut bytes)? {
            members.list.insert(id, member?);
        }
        while !bytes.is_empty() {
            members.removed.push(MemberId(take(&mut bytes)?));
        }
        Some(members)
    }
}

const REMOVED: u8 = 0;
const LEARNER: u8 = 1;
const VOTER: u8 = 2;

pub(crate) fn encode_plan(plan: &NetChange) -> Vec<u8> {
    let count = u32::try_from(plan.len()).expect("a cluster has few members");
    let mut bytes = count.to_le_bytes().to_vec();
    for (id, member) in plan {
        bytes.extend_from_slice(&id.0);
        bytes.push(match member.as_ref().map(|member| member.role) {
            None => REMOVED,
            Some(Role::Learner) => LEARNER,
            Some(Role::Voter) => VOTER,
        });
        put_sized(
            &mut bytes,
            member.as_ref().map_or(&[], |member| &member.context),
        );
    }
    bytes
}

/// Consumes the output of [`encode_plan`] from the front of `bytes`.
pub(crate) fn take_plan(bytes: &mut Bytes) -> Option<NetChange> {
    let count = u32::from_le_bytes(take(bytes)?);
    let convert = |_| {
        let id = MemberId(take(bytes)?);
        let role = match take::<1>(bytes)?[0] {
            REMOVED => None,
            LEARNER => Some(Role::Learner),
            VOTER => Some(Role::Voter),
            _ => return None,
        };
        let context = take_sized(bytes)?;
        Some((id, role.map(|role| Member { role, context })))
    };
    (0..count).map(convert).collect()
}

/// Returns the learners to promote now, in one [`Store::change`](crate::Store::change).
///
/// An even number of voters tolerates no more failures than one voter fewer. So the second member is promoted only
/// together with the third, and the fourth with the fifth. Further members remain learners: they would slow down
/// commits and add little safety.
pub fn to_promote(status: &Status) -> Vec<MemberId> {
    if status.leader != Some(status.member) || status.changing {
        return Vec::new();
    }
    let voters = status.members.values();
    let voters = voters.filter(|peer| peer.role == Role::Voter).count();
    let mut ready = status.members.iter().filter_map(|(id, peer)| {
        let caught_up = peer
            .replicated
            .is_some_and(|index| index > 0 && index + MAX_PROMOTION_LAG >= status.last);
        (peer.role == Role::Learner && peer.heard && caught_up).then_some(*id)
    });
    let mut chosen: Vec<_> = ready
        .by_ref()
        .take(MAX_VOTERS.saturating_sub(voters))
        .collect();
    if (voters + chosen.len()).is_multiple_of(2) {
        chosen.pop();
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Peer;

    fn id(byte: u8) -> MemberId {
        MemberId([byte; 16])
    }

    /// Parses `v1 v2 l3 r4`: two voters, a learner and a removed member.
    fn members(text: &str) -> Members {
        let mut members = Members::default();
        for word in text.split_whitespace() {
            let (kind, number) = word.split_at(1);
            let id = id(number.parse().expect("a number"));
            let role = match kind {
                "v" => Role::Voter,
                "l" => Role::Learner,
                _ => {
                    members.removed.push(id);
                    continue;
                }
            };
            let context = Bytes::new();
            members.list.insert(id, Member { role, context });
        }
        members
    }

    fn render(members: &Members) -> String {
        let convert = |(id, member): (&MemberId, &Member)| {
            let role = if member.role == Role::Voter { "v" } else { "l" };
            format!("{role}{}", id.0[0])
        };
        let mut words: Vec<_> = members.list.iter().map(convert).collect();
        words.extend(members.removed.iter().map(|id| format!("r{}", id.0[0])));
        words.join(" ")
    }

    /// Applies changes like `+2 ^3 -4`: add, promote, remove.
    fn check(before: &str, changes: &str, after: &str) {
        let members = members(before);
        let convert = |word: &str| {
            let (kind, number) = word.split_at(1);
            let member = id(number.parse().expect("a number"));
            match kind {
                "+" => Change::Add {
                    member,
                    context: Bytes::new(),
                },
                "^" => Change::Promote(member),
                _ => Change::Remove(member),
            }
        };
        let changes: Vec<_> = changes.split_whitespace().map(convert).collect();
        let error = match members.plan(&changes) {
            Ok(plan) => {
                for joint in [false, true] {
                    let mut members = members.clone();
                    members.apply(plan.clone(), joint);
                    if joint {
                        assert!(members.is_changing());
                        members.leave_joint();
                    }
                    let bytes = members.encode();
                    assert_eq!(Members::decode(bytes), Some(members.clone()));
                    if joint == (plan.len() > 1) {
                        assert_eq!(render(&members), after);
                    }
                }
                return;
            }
            Err(refusal) => format!("{refusal:?}"),
        };
        assert_eq!(error, after.replace('#', &format!("{:?}", id(9))));
    }

    #[test]
    fn members_are_added_promoted_and_removed() {
        check("v1", "+2", "v1 l2");
        check("v1 l2 l3", "^2 ^3", "v1 v2 v3");
        check("v1 v2 v3", "-3", "v1 v2 r3");
        check("v1 v2 v3 l4", "-3 ^4", "v1 v2 v4 r3");
        check("v1 v2", "+2 -7", "v1 v2");
        check("v1 r9", "+9", "WasRemoved(#)");
        check("v1", "^9", "Unknown(#)");
        check("v9 l2", "-9", "LastVoter");
        check("v1", "+0", &format!("UnusableId({:?})", id(0)));
    }

    #[test]
    fn adding_an_existing_member_updates_its_context() {
        let members = members("v1");
        let context = Bytes::from_static(b"10.0.0.1:2377");
        let add = Change::Add {
            member: id(1),
            context: context.clone(),
        };
        let plan = members.plan(&[add]).expect("possible");
        let role = Role::Voter;
        assert_eq!(
            plan,
            NetChange::from([(id(1), Some(Member { role, context }))])
        );
        let context = Bytes::from(vec![0; CONTEXT_BYTES + 1]);
        let add = Change::Add {
            member: id(1),
            context,
        };
        assert_eq!(members.plan(&[add]), Err(Refusal::ContextTooLarge(id(1))));
    }

    /// Checks [`to_promote`] at last index 5000, with the learner `behind` lagging and `silent` inactive.
    fn check_promotion(text: &str, behind: u8, silent: u8, expected: &[u8]) {
        let convert = |(id, member): (&MemberId, &Member)| {
            let replicated = if id.0[0] == behind { 3000 } else { 4500 };
            let peer = Peer {
                role: member.role,
                context: Bytes::new(),
                heard: id.0[0] != silent,
                replicated: Some(replicated),
            };
            (*id, peer)
        };
        let mut status = Status {
            member: id(1),
            leader: Some(id(1)),
            term: 1,
            last: 5000,
            changing: false,
            members: members(text).list.iter().map(convert).collect(),
        };
        let expected: Vec<_> = expected.iter().copied().map(id).collect();
        assert_eq!(to_promote(&status), expected, "{text}");
        status.leader = Some(id(2));
        assert!(to_promote(&status).is_empty(), "only the leader knows");
    }

    #[test]
    fn the_number_of_voters_stays_odd() {
        check_promotion("v1", 0, 0, &[]);
        check_promotion("v1 l2", 0, 0, &[]);
        check_promotion("v1 l2 l3", 0, 0, &[2, 3]);
        check_promotion("v1 l2 l3", 2, 0, &[]);
        check_promotion("v1 l2 l3 l4", 2, 0, &[3, 4]);
        check_promotion("v1 l2 l3 l4", 2, 3, &[]);
        check_promotion("v1 v2 l3", 0, 0, &[3]);
        check_promotion("v1 v2 v3 l4", 0, 0, &[]);
        check_promotion("v1 v2 v3 l4 l5 l6", 0, 0, &[4, 5]);
        check_promotion("v1 v2 v3 v4 v5 l6 l7", 0, 0, &[]);
    }
}
