//! The wrapper around the `raft` crate, and the only module that handles its messages and its logger.
//!
//! Everything that Raft stores or sends is converted to this crate's types. Raft panics on messages that no correct
//! member would send, so those are filtered out. The driver also catches panics and stops the store.
//!
//! **Invariant**: Raft treats an entry as durable only after [`Consensus::persisted`].

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write as _};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{self, ConfChangeType, EntryType, MessageType};
use raft::{Config, ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole};

use crate::log::{Entry, HardState, MemberId, Payload, Stored};
use crate::membership::{
    Change, Member, Members, NetChange, Refusal, Role, encode_plan, take_plan,
};
use crate::memory_log::{MemoryLog, Position};
use crate::message::Body;
use crate::transfer::Offer;

/// The election timeout in ticks. Each member adds a jitter of up to the same length.
const ELECTION_TICKS: usize = 10;
const HEARTBEAT_TICKS: usize = 2;
/// The size limit of an append message. A larger entry is sent on its own.
const MESSAGE_BYTES: u64 = 1 << 20;
/// The maximum number of in-flight append messages per follower.
const MAX_INFLIGHT_MESSAGES: usize = 32;
/// Size limit of one batch of entries to apply.
const APPLY_BYTES: u64 = 8 << 20;
/// The total size of uncommitted entries at which the leader rejects proposals.
const UNCOMMITTED_BYTES: u64 = 64 << 20;
/// The number of cached member IDs above which the cache is reset.
const MAX_CACHED_IDS: usize = 100;

/// A batch of work from Raft, to be handled in field order.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    /// Messages that need not wait for a write.
    pub(crate) messages: Vec<(MemberId, Bytes)>,
    /// Newly committed entries.
    pub(crate) committed: Vec<Entry>,
    /// The members that these entries remove.
    pub(crate) removed: Vec<MemberId>,
    /// Confirmed ReadIndex requests, as context and index.
    pub(crate) reads: Vec<(Vec<u8>, u64)>,
    /// The work that depends on a disk write.
    pub(crate) unpersisted: Unpersisted,
}

/// State to persist, and the messages that depend on it. Consecutive batches can be merged.
#[derive(Debug, Default)]
pub(crate) struct Unpersisted {
    /// Whether a write is needed. If not, the batch is complete once all earlier writes are.
    pub(crate) sync: bool,
    /// True if a snapshot from another member replaces the log. The entries follow it.
    pub(crate) install: bool,
    pub(crate) entries: Vec<Entry>,
    /// The `Ready` number to pass to [`Consensus::persisted`].
    pub(crate) number: u64,
    /// Messages to send once the batch is durable.
    pub(crate) messages: Vec<(MemberId, Bytes)>,
}

impl Unpersisted {
    /// Merges a later batch into this one.
    pub(crate) fn append(&mut self, mut later: Self) {
        if later.install {
            self.install = true;
            self.entries.clear();
        }
        if let Some(first) = later.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
        }
        self.entries.append(&mut later.entries);
        self.messages.append(&mut later.messages);
        self.sync |= later.sync;
        self.number = later.number;
    }
}

/// The outcome of handling a message.
#[derive(Debug)]
pub(crate) enum StepOutcome {
    /// Raft processed the message.
    Handled,
    /// The message is malformed or stale.
    Dropped,
    /// The leader offers a snapshot that this member needs.
    Offered(Offer),
    /// This member has lost entries that it acknowledged to the leader.
    LogLost {
        /// An index that it had acknowledged.
        had: u64,
        /// The last index in its log.
        last: u64,
    },
}

/// The Raft state of one member.
#[derive(derive_more::Debug)]
#[debug("Consensus {{ members: {members:?}, term: {:?}, .. }}", self.term())]
pub(crate) struct Consensus {
    me: MemberId,
    node: RawNode<MemoryLog>,
    /// The membership as of the last entry returned for applying.
    members: Members,
    /// Member IDs by Raft node ID, including senders that are not known as members yet.
    member_ids: BTreeMap<u64, MemberId>,
    /// The `Ready` number and index of the snapshot being installed.
    installing: Option<(u64, u64)>,
}

impl Consensus {
    /// Restores the member `me` from its stored state.
    ///
    /// # Panics
    ///
    /// If the stored state is inconsistent.
    pub(crate) fn new(me: MemberId, stored: &Stored) -> Self {
        assert_ne!(
            me.raft_id(),
            0,
            "the first eight bytes of a member ID must not all be zero"
        );
        let snapshot = stored.snapshot.as_ref();
        let start = snapshot.map_or(Position::default(), |snapshot| Position {
            index: snapshot.index,
            term: snapshot.term,
        });
        let members = match snapshot {
            Some(snapshot) => snapshot.members.clone(),
            None if stored.joining => Members::default(),
            None => Members::single(me),
        };
        for (entry, index) in stored.entries.iter().zip(start.index + 1..) {
            assert_eq!(entry.index, index, "a gap in the log");
        }
        let last = stored
            .entries
            .last()
            .map_or(start.index, |entry| entry.index);
        let hard = eraftpb::HardState {
            term: stored.hard.term,
            vote: stored.hard.vote,
            commit: stored.hard.commit.clamp(start.index, last),
            ..Default::default()
        };
        let entries: VecDeque<_> = stored.entries.iter().map(raft_entry).collect();
        let config = Config {
            id: me.raft_id(),
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: start.index,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES,
            max_uncommitted_size: UNCOMMITTED_BYTES,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            max_committed_size_per_ready: APPLY_BYTES,
            ..Default::default()
        };
        let logger = slog::Logger::root(TracingDrain, slog::o!());
        let log = MemoryLog::new(hard, start, members.clone(), entries);
        let node = RawNode::new(&config, log, &logger).expect("inconsistent log");
        let mut consensus = Self {
            me,
            node,
            members,
            member_ids: BTreeMap::new(),
            installing: None,
        };
        consensus.cache_member_ids();
        consensus
    }

    pub(crate) fn tick(&mut self) {
        if self.is_leader() {
            self.node.tick();
            return;
        }
        if !self.may_campaign() {
            return;
        }
        // A single voter need not wait for the election timeout.
        if self.members.is_only_voter(self.me) {
            self.node.campaign().expect("the only voter can be elected");
        }
        // Replace Raft's random jitter with a deterministic one that still varies by member and term.
        let jitter = hash(self.me.raft_id() ^ self.term()) % ELECTION_TICKS as u64;
        let jitter = usize::try_from(jitter).unwrap_or_default();
        let raft = &mut self.node.raft;
        raft.set_randomized_election_timeout(ELECTION_TICKS + jitter);
        self.node.tick();
    }

    /// Returns true if it is safe to start an election. Raft panics if one starts during a snapshot installation, or is
    /// won immediately with unpersisted entries. It refuses to campaign until all membership changes are applied.
    fn may_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;
        let settled = log.persisted == log.last_index() && log.applied == log.committed;
        self.installing.is_none() && (settled || !self.members.is_only_voter(self.me))
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Returns the leader, if known.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        self.member_ids.get(&self.node.raft.leader_id).copied()
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// Returns the last log index.
    pub(crate) fn last(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the match index of `member`, or `None` if this member is not the leader.
    pub(crate) fn match_index(&self, member: MemberId) -> Option<u64> {
        let progress = self.node.raft.prs().get(member.raft_id())?;
        self.is_leader().then_some(progress.matched)
    }

    /// Returns the in-memory log.
    pub(crate) fn log(&self) -> &MemoryLog {
        self.node.store()
    }

    /// Appends uncommitted entries to the leader's log. Returns the first index, or `None` if Raft drops the proposal.
    pub(crate) fn propose(&mut self, payloads: &[Payload]) -> Option<u64> {
        let convert = |payload: &Payload| eraftpb::Entry {
            data: payload.encode().into(),
            ..Default::default()
        };
        let mut message = eraftpb::Message::new();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.me.raft_id();
        message.set_entries(payloads.iter().map(convert).collect());
        let first = self.last() + 1;
        self.node.raft.step(message).ok()?;
        Some(first)
    }

    /// Returns true if a membership change can be proposed. Otherwise Raft would replace it with an empty entry.
    pub(crate) fn can_change(&self) -> bool {
        let raft = &self.node.raft;
        self.is_leader()
            && raft.commit_to_current_term()
            && !raft.has_pending_conf()
            && !self.members.is_changing()
    }

    /// Validates the changes and returns their net effect.
    pub(crate) fn plan(&self, changes: &[Change]) -> Result<NetChange, Refusal> {
        let plan = self.members.plan(changes)?;
        let votes = |member: &Member| member.role == Role::Voter;
        for (id, member) in &plan {
            let before = self.members.list().get(id).is_some_and(votes);
            let after = member.as_ref().is_some_and(votes);
            // A voter with an empty log could stall the quorum, and would look like one that has lost its disk.
            if after && !before && self.match_index(*id).unwrap_or_default() == 0 {
                return Err(Refusal::Behind(*id));
            }
        }
        Ok(plan)
    }

    /// Proposes a membership change and returns its index.
    pub(crate) fn propose_change(&mut self, plan: &NetChange) -> Option<u64> {
        let convert = |(id, member): (&MemberId, &Option<_>)| {
            let role = member.as_ref().map(|member: &Member| member.role);
            let mut change = eraftpb::ConfChangeSingle::new();
            change.node_id = id.raft_id();
            change.set_change_type(match role {
                Some(Role::Voter) => ConfChangeType::AddNode,
                Some(Role::Learner) => ConfChangeType::AddLearnerNode,
                None => ConfChangeType::RemoveNode,
            });
            change
        };
        let mut change = eraftpb::ConfChangeV2::new();
        change.set_changes(plan.iter().map(convert).collect());
        change.set_context(encode_plan(plan).into());
        self.node.propose_conf_change(Vec::new(), change).ok()?;
        Some(self.last())
    }

    /// Starts a leadership transfer to the most up-to-date voter and returns that voter. The transfer may fail.
    pub(crate) fn transfer_leadership(&mut self) -> Option<MemberId> {
        if !self.is_leader() {
            return None;
        }
        let others = self.members.with_role(Role::Voter);
        let others = others.filter(|member| *member != self.me);
        let progress = self.node.raft.prs();
        let ready = others.filter_map(|member| {
            let progress = progress.get(member.raft_id())?;
            Some((progress.recent_active, progress.matched, member))
        });
        let (_, _, transferee) = ready.max()?;
        self.node.transfer_leader(transferee.raft_id());
        Some(transferee)
    }

    /// Returns the target of the leadership transfer in progress.
    pub(crate) fn transferee(&self) -> Option<MemberId> {
        let transferee = self.node.raft.lead_transferee?;
        self.member_ids.get(&transferee).copied()
    }

    /// Returns true if there is a leader that can confirm reads. A new leader knows the commit index only after its
    /// first entry is committed.
    pub(crate) fn can_read(&self) -> bool {
        let raft = &self.node.raft;
        match raft.state {
            StateRole::Leader => raft.commit_to_current_term(),
            StateRole::Follower => raft.leader_id != 0,
            StateRole::Candidate | StateRole::PreCandidate => false,
        }
    }

    /// Starts a ReadIndex request, which the leader confirms with a quorum. [`Self::ready`] returns the result.
    pub(crate) fn read(&mut self, context: &[u8]) {
        self.node.read_index(context.to_vec());
    }

    /// Handles a message.
    pub(crate) fn handle_message(&mut self, from: MemberId, body: &Bytes) -> StepOutcome {
        let Some(message) = self.parse(from, body) else {
            return StepOutcome::Dropped;
        };
        let log = &self.node.raft.raft_log;
        let current = message.term >= self.term();
        match message.get_msg_type() {
            // Raft would panic.
            MessageType::MsgHeartbeat if current && message.commit > log.last_index() => {
                return StepOutcome::LogLost {
                    had: message.commit,
                    last: log.last_index(),
                };
            }
            MessageType::MsgTimeoutNow if !self.may_campaign() => return StepOutcome::Dropped,
            MessageType::MsgSnapshot if current => {
                let metadata = message.get_snapshot().get_metadata();
                let position = Position {
                    index: metadata.index,
                    term: metadata.term,
                };
                let known = position.index <= log.committed
                    || log.match_term(position.index, position.term);
                if !known {
                    let members = Members::decode(message.get_snapshot().data.clone());
                    return members.map_or(StepOutcome::Dropped, |members| {
                        StepOutcome::Offered(Offer {
                            from,
                            position,
                            members,
                            message: body.clone(),
                        })
                    });
                }
            }
            _ => {}
        }
        self.step(message)
    }

    /// Passes a fully downloaded snapshot to Raft. Returns false if Raft ignores it, because the offer is from an
    /// earlier term or the log has caught up.
    pub(crate) fn install(&mut self, offer: &Offer) -> bool {
        if let Some(message) = self.parse(offer.from, &offer.message) {
            self.step(message);
        }
        self.node.snap().is_some()
    }

    fn step(&mut self, message: eraftpb::Message) -> StepOutcome {
        match self.node.step(message) {
            Ok(()) => StepOutcome::Handled,
            Err(_) => StepOutcome::Dropped,
        }
    }

    /// Parses a message. Returns `None` if no correct member would send it.
    fn parse(&mut self, from: MemberId, body: &Bytes) -> Option<eraftpb::Message> {
        let message = eraftpb::Message::parse_from_bytes(body).ok()?;
        let addressed = message.from == from.raft_id()
            && message.to == self.me.raft_id()
            && message.from != message.to;
        let is_valid = match message.get_msg_type() {
            // Proposals and transfer requests are never forwarded.
            MessageType::MsgPropose | MessageType::MsgTransferLeader => false,
            MessageType::MsgReadIndex => message.term == 0 && message.entries.len() == 1,
            _ => message.term != 0,
        };
        if !addressed || !is_valid {
            return None;
        }
        if self.member_ids.len() > MAX_CACHED_IDS {
            self.member_ids.clear();
            self.cache_member_ids();
        }
        self.member_ids.insert(from.raft_id(), from);
        Some(message)
    }

    fn cache_member_ids(&mut self) {
        let members = self.members.list().keys();
        self.member_ids.insert(self.me.raft_id(), self.me);
        self.member_ids
            .extend(members.map(|member| (member.raft_id(), *member)));
    }

    /// Reports that a message to `member` was dropped.
    pub(crate) fn unreachable(&mut self, member: MemberId) {
        self.node.report_unreachable(member.raft_id());
    }

    /// Returns the members that were offered a snapshot and have not installed it.
    pub(crate) fn offered(&self) -> Vec<MemberId> {
        if !self.is_leader() {
            return Vec::new();
        }
        let members = self.members.list().keys().copied();
        let progress = self.node.raft.prs();
        let offered = members.filter(|member| {
            let progress = progress.get(member.raft_id());
            progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
        });
        offered.collect()
    }

    /// Reports a failed snapshot transfer, so that Raft retries it.
    pub(crate) fn snapshot_failed(&mut self, member: MemberId) {
        let number = member.raft_id();
        self.node.report_snapshot(number, SnapshotStatus::Failure);
    }

    /// Returns the next batch of work, if any.
    pub(crate) fn ready(&mut self) -> Option<Ready> {
        if !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        let number = ready.number();
        let mut messages = ready.take_messages();
        // Append and vote responses must wait for the write. Heartbeat responses and read requests need not, and
        // delaying them would let a slow disk cost the leader its quorum.
        let (immediate, after_write) = ready
            .take_persisted_messages()
            .into_iter()
            .partition::<Vec<_>, _>(|message| {
                matches!(
                    message.get_msg_type(),
                    MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex
                )
            });
        messages.extend(immediate);
        let committed = ready.take_committed_entries();
        let entries = ready.take_entries();
        let reads = ready.take_read_states().into_iter();
        let reads = reads.map(|read| (read.request_ctx, read.index)).collect();
        let sync = ready.must_sync();
        let snapshot = ready.snapshot();
        let install = (!snapshot.is_empty()).then(|| {
            let metadata = snapshot.get_metadata();
            let position = Position {
                index: metadata.index,
                term: metadata.term,
            };
            let members = Members::decode(snapshot.data.clone());
            (
                position,
                members.expect("it was decoded when it was offered"),
            )
        });
        if let Some((position, members)) = &install {
            self.installing = Some((number, position.index));
            self.members = members.clone();
            self.cache_member_ids();
            let log = self.node.mut_store();
            log.restore(*position, members.clone());
        }
        self.node.mut_store().append(&entries);
        self.node.advance_append_async(ready);
        let changes = committed
            .iter()
            .filter(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        let mut removed = Vec::new();
        for change in changes {
            removed.append(&mut self.apply_change(&change.data));
        }
        if let Some(last) = committed.last() {
            self.node.advance_apply_to(last.index);
        }
        Some(Ready {
            messages: self.outgoing(messages),
            committed: decode_entries(committed),
            removed,
            reads,
            unpersisted: Unpersisted {
                sync,
                install: install.is_some(),
                entries: decode_entries(entries),
                number,
                messages: self.outgoing(after_write),
            },
        })
    }

    /// Applies a committed membership change and returns the removed members.
    fn apply_change(&mut self, bytes: &Bytes) -> Vec<MemberId> {
        let change = eraftpb::ConfChangeV2::parse_from_bytes(bytes);
        let change = change.expect("malformed membership change");
        // Whether Raft rejects a change depends only on the log, so all members agree.
        if let Err(error) = self.node.apply_conf_change(&change) {
            tracing::warn!(%error, "membership change rejected by Raft");
            return Vec::new();
        }
        let before: Vec<_> = self.members.list().keys().copied().collect();
        apply_members(&mut self.members, &change).expect("malformed membership change");
        self.cache_member_ids();
        let removed = before.into_iter();
        removed
            .filter(|member| self.members.was_removed(*member))
            .collect()
    }

    /// Reports that all batches up to `number` are durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        self.node.on_persist_ready(number);
        if let Some((_, index)) = self.installing.take_if(|(install, _)| *install <= number) {
            self.node.advance_apply_to(index);
        }
    }

    pub(crate) fn hard_state(&self) -> HardState {
        let hard = self.node.raft.hard_state();
        HardState {
            term: hard.term,
            vote: hard.vote,
            commit: hard.commit,
        }
    }

    /// Returns the term of an entry that has not been compacted.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft.raft_log.term(index).ok()
    }

    /// Discards entries covered by a durable snapshot.
    pub(crate) fn compact(&mut self, snapshot: Position, members: Members) {
        let others = self.members.list().len() > 1;
        let log = self.node.mut_store();
        log.compact(snapshot, members, others);
    }

    fn outgoing(&self, messages: Vec<eraftpb::Message>) -> Vec<(MemberId, Bytes)> {
        let addressed = messages.into_iter().filter_map(|message| {
            let to = self.member_ids.get(&message.to)?;
            let body = Body::raft(|bytes| {
                let written = message.write_to_vec(bytes);
                written.expect("writing to memory cannot fail");
            });
            Some((*to, body))
        });
        addressed.collect()
    }
}

/// Returns true if a Raft message can be decoded, including its entries and its snapshot's membership.
pub(crate) fn is_well_formed(message: &Bytes) -> bool {
    let is_entry = |entry: &eraftpb::Entry| match entry.get_entry_type() {
        EntryType::EntryNormal => Payload::decode(entry.data.clone()).is_some(),
        _ => replay_conf_change(&mut Members::default(), &entry.data).is_some(),
    };
    eraftpb::Message::parse_from_bytes(message).is_ok_and(|message| {
        let members = &message.get_snapshot().data;
        message.entries.iter().all(is_entry)
            && (members.is_empty() || Members::decode(members.clone()).is_some())
    })
}

/// Applies an encoded membership change. Returns `None` if it is malformed.
pub(crate) fn replay_conf_change(members: &mut Members, change: &Bytes) -> Option<()> {
    let change = eraftpb::ConfChangeV2::parse_from_bytes(change).ok()?;
    apply_members(members, &change)
}

fn apply_members(members: &mut Members, change: &eraftpb::ConfChangeV2) -> Option<()> {
    if change.leave_joint() {
        members.leave_joint();
    } else {
        let joint = change.enter_joint().is_some();
        members.apply(take_plan(&mut change.context.clone())?, joint);
    }
    Some(())
}

/// Hashes a number.
fn hash(number: u64) -> u64 {
    let mixed = (number ^ (number >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed ^ (mixed >> 32)
}

fn raft_entry(entry: &Entry) -> eraftpb::Entry {
    let (kind, data) = match &entry.payload {
        Payload::Empty => (EntryType::EntryNormal, Bytes::new()),
        Payload::Members(change) => (EntryType::EntryConfChangeV2, change.clone()),
        payload @ Payload::Command { .. } => (EntryType::EntryNormal, payload.encode().into()),
    };
    eraftpb::Entry {
        entry_type: kind,
        index: entry.index,
        term: entry.term,
        data,
        ..Default::default()
    }
}

/// # Panics
///
/// If an entry cannot be decoded. Skipping it would make this replica diverge.
fn decode_entries(entries: Vec<eraftpb::Entry>) -> Vec<Entry> {
    let convert = |entry: eraftpb::Entry| {
        let index = entry.index;
        let payload = match entry.get_entry_type() {
            EntryType::EntryNormal => Payload::decode(entry.data),
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                Some(Payload::Members(entry.data))
            }
        };
        let payload = payload.unwrap_or_else(|| panic!("entry {index} cannot be decoded"));
        Entry {
            index,
            term: entry.term,
            payload,
        }
    };
    entries.into_iter().map(convert).collect()
}

/// Forwards Raft's log records to `tracing`, with the target `raft`.
struct TracingDrain;

impl slog::Drain for TracingDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let text = || {
            let mut text = Text(record.msg().to_string());
            // Writing to a `String` cannot fail.
            let _ = slog::KV::serialize(&record.kv(), record, &mut text);
            text.0
        };
        match record.level() {
            slog::Level::Critical | slog::Level::Error => {
                tracing::error!(target: "raft", detail = text(), "raft")
            }
            slog::Level::Warning => tracing::warn!(target: "raft", detail = text(), "raft"),
            // The store logs elections itself. Raft's messages are only useful for debugging.
            slog::Level::Info | slog::Level::Debug => {
                tracing::debug!(target: "raft", detail = text(), "raft")
            }
            slog::Level::Trace => tracing::trace!(target: "raft", detail = text(), "raft"),
        }
        Ok(())
    }
}

struct Text(String);

impl slog::Serializer for Text {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        write!(self.0, " {key}={value}").map_err(slog::Error::from)
    }
}
