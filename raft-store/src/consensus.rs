//! Raft: the only module that handles the `raft` crate's messages and its logger.
//!
//! Whatever raft wants to store or send leaves this module as our own types. Raft panics on messages that no member
//! would send, so they are dropped before they reach it. The driver also catches panics and ends the store.
//!
//! **Invariant**: raft hears of an entry as stored only after [`Consensus::persisted`].

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write as _};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{self, ConfChangeType, EntryType, MessageType};
use raft::{Config, ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole};

use crate::log::{Entry, HardState, MemberId, Payload, Stored};
use crate::membership::{Change, Member, Members, Plan, Refusal, Role, encode_plan, take_plan};
use crate::message::Body;
use crate::recent::{Position, Recent};
use crate::transfer::Offer;

/// Ticks without a message from the leader before an election starts. Each member adds a delay of up to the same
/// length.
const ELECTION_TICKS: usize = 10;
const HEARTBEAT_TICKS: usize = 2;
/// Size limit of one message between members. A larger entry travels alone.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Messages with entries that may be on their way to one member.
const MESSAGES: usize = 32;
/// Size limit of one batch of entries to apply.
const APPLY_BYTES: u64 = 8 << 20;
/// Size limit of the entries that are not committed yet. A leader takes no more.
const UNCOMMITTED_BYTES: u64 = 64 << 20;
/// The number of members whose names are remembered.
const NAMES: usize = 100;

/// The work that raft asks for, in the order of the fields.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    /// Messages that need not wait for a write.
    pub(crate) messages: Vec<(MemberId, Bytes)>,
    /// Entries that will never be undone.
    pub(crate) committed: Vec<Entry>,
    /// The members that these entries remove.
    pub(crate) removed: Vec<MemberId>,
    /// Confirmed reads: the context of the request, and the index.
    pub(crate) reads: Vec<(Vec<u8>, u64)>,
    /// The rest waits for the disk.
    pub(crate) rest: Unwritten,
}

/// Data that raft wants on disk, and what waits for that. It may be merged with later data.
#[derive(Debug, Default)]
pub(crate) struct Unwritten {
    /// True if something must be written. Otherwise it is done once all earlier writes are.
    pub(crate) sync: bool,
    /// True if a snapshot from another member replaces the log. The entries follow it.
    pub(crate) install: bool,
    pub(crate) entries: Vec<Entry>,
    /// For [`Consensus::persisted`].
    pub(crate) number: u64,
    /// Messages that may be sent once it is on disk.
    pub(crate) messages: Vec<(MemberId, Bytes)>,
}

impl Unwritten {
    /// Adds what raft wants on disk after this.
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

/// The result of a message.
#[derive(Debug)]
pub(crate) enum Heard {
    /// Raft has handled it.
    Handled,
    /// It is malformed, or of no use now.
    Dropped,
    /// A snapshot that this member needs.
    Offered(Offer),
    /// The leader knows that this member had entries on disk that are not there.
    Amnesia {
        /// The index up to which it had them.
        had: u64,
        /// The last index that it has.
        last: u64,
    },
}

/// The raft state of one member.
pub(crate) struct Consensus {
    me: MemberId,
    node: RawNode<Recent>,
    /// The members as of the last entry that was given out.
    members: Members,
    /// The members by raft's numbers, with senders that this member does not know as members yet.
    names: BTreeMap<u64, MemberId>,
    /// The number of the write that installs a snapshot, and the snapshot's index.
    installing: Option<(u64, u64)>,
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus")
            .field("members", &self.members)
            .field("term", &self.term())
            .finish_non_exhaustive()
    }
}

impl Consensus {
    /// Creates the member `me` from the data on its disk.
    ///
    /// # Panics
    ///
    /// If the stored data is inconsistent.
    pub(crate) fn new(me: MemberId, stored: &Stored) -> Self {
        assert_ne!(me.number(), 0, "a member id that begins with eight zeros");
        let snapshot = stored.snapshot.as_ref();
        let start = snapshot.map_or(Position::default(), |snapshot| Position {
            index: snapshot.index,
            term: snapshot.term,
        });
        let members = match snapshot {
            Some(snapshot) => snapshot.members.clone(),
            None if stored.joining => Members::default(),
            None => Members::alone(me),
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
            id: me.number(),
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: start.index,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MESSAGES,
            max_uncommitted_size: UNCOMMITTED_BYTES,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            max_committed_size_per_ready: APPLY_BYTES,
            ..Default::default()
        };
        let logger = slog::Logger::root(ToTracing, slog::o!());
        let log = Recent::new(hard, start, members.clone(), entries);
        let node = RawNode::new(&config, log, &logger).expect("a log that contradicts itself");
        let mut consensus = Self {
            me,
            node,
            members,
            names: BTreeMap::new(),
            installing: None,
        };
        consensus.name_members();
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
        // A single voter need not wait for others before it starts an election.
        if self.members.is_only_voter(self.me) {
            self.node.campaign().expect("the only voter can be elected");
        }
        // Raft would draw a random delay. This one differs between members and terms too, and can be repeated.
        let delay = scramble(self.me.number() ^ self.term()) % ELECTION_TICKS as u64;
        let delay = usize::try_from(delay).unwrap_or_default();
        let raft = &mut self.node.raft;
        raft.set_randomized_election_timeout(ELECTION_TICKS + delay);
        self.node.tick();
    }

    /// Raft panics if an election starts while a snapshot is being installed, or if it is won at once with entries
    /// that are not on disk yet. It refuses one before all changes of the members are applied.
    fn may_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;
        let settled = log.persisted == log.last_index() && log.applied == log.committed;
        self.installing.is_none() && (settled || !self.members.is_only_voter(self.me))
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// The leader, if it is known.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        self.names.get(&self.node.raft.leader_id).copied()
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// The last index that `member` has on disk, as far as this leader knows.
    pub(crate) fn replicated(&self, member: MemberId) -> Option<u64> {
        let progress = self.node.raft.prs().get(member.number())?;
        self.is_leader().then_some(progress.matched)
    }

    /// The newest part of the log.
    pub(crate) fn log(&self) -> &Recent {
        self.node.store()
    }

    /// Appends to the leader's log and returns the index of the first entry; `None` if raft takes none of them. They
    /// are not yet committed.
    pub(crate) fn propose(&mut self, payloads: &[Payload]) -> Option<u64> {
        let one = |payload: &Payload| eraftpb::Entry {
            data: payload.encode().into(),
            ..Default::default()
        };
        let mut message = eraftpb::Message::new();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.me.number();
        message.set_entries(payloads.iter().map(one).collect());
        let first = self.last() + 1;
        self.node.raft.step(message).ok()?;
        Some(first)
    }

    /// Returns true if a change of the members can be proposed. Raft makes it an empty entry otherwise.
    pub(crate) fn can_change(&self) -> bool {
        let raft = &self.node.raft;
        self.is_leader()
            && raft.commit_to_current_term()
            && !raft.has_pending_conf()
            && !self.members.is_changing()
    }

    /// The difference that these changes make.
    pub(crate) fn plan(&self, changes: &[Change]) -> Result<Plan, Refusal> {
        let plan = self.members.plan(changes)?;
        let votes = |member: &Member| member.role == Role::Voter;
        for (id, member) in &plan {
            let before = self.members.list().get(id).is_some_and(votes);
            let after = member.as_ref().is_some_and(votes);
            // A voter without data could make the cluster wait, and could not be told from one that has lost its disk.
            if after && !before && self.replicated(*id).unwrap_or_default() == 0 {
                return Err(Refusal::Behind(*id));
            }
        }
        Ok(plan)
    }

    /// Proposes a change of the members and returns its index.
    pub(crate) fn propose_change(&mut self, plan: &Plan) -> Option<u64> {
        let one = |(id, member): (&MemberId, &Option<_>)| {
            let role = member.as_ref().map(|member: &Member| member.role);
            let mut change = eraftpb::ConfChangeSingle::new();
            change.node_id = id.number();
            change.set_change_type(match role {
                Some(Role::Voter) => ConfChangeType::AddNode,
                Some(Role::Learner) => ConfChangeType::AddLearnerNode,
                None => ConfChangeType::RemoveNode,
            });
            change
        };
        let mut change = eraftpb::ConfChangeV2::new();
        change.set_changes(plan.iter().map(one).collect());
        change.set_context(encode_plan(plan).into());
        self.node.propose_conf_change(Vec::new(), change).ok()?;
        Some(self.last())
    }

    /// Passes leadership on to the voter that has most of the log, and returns it. It may fail.
    pub(crate) fn hand_over(&mut self) -> Option<MemberId> {
        if !self.is_leader() {
            return None;
        }
        let others = self.members.with_role(Role::Voter);
        let others = others.filter(|member| *member != self.me);
        let progress = self.node.raft.prs();
        let ready = others.filter_map(|member| {
            let progress = progress.get(member.number())?;
            Some((progress.recent_active, progress.matched, member))
        });
        let (_, _, successor) = ready.max()?;
        self.node.transfer_leader(successor.number());
        Some(successor)
    }

    /// The member that leadership is being passed on to.
    pub(crate) fn successor(&self) -> Option<MemberId> {
        let successor = self.node.raft.lead_transferee?;
        self.names.get(&successor).copied()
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

    /// Asks the leader, and the leader a majority, what is committed. [`Self::ready`] returns the answer.
    pub(crate) fn read(&mut self, context: &[u8]) {
        self.node.read_index(context.to_vec());
    }

    /// Handles a message.
    pub(crate) fn hear(&mut self, from: MemberId, body: &Bytes) -> Heard {
        let Some(message) = self.parse(from, body) else {
            return Heard::Dropped;
        };
        let log = &self.node.raft.raft_log;
        let current = message.term >= self.term();
        match message.get_msg_type() {
            // Raft would panic.
            MessageType::MsgHeartbeat if current && message.commit > log.last_index() => {
                return Heard::Amnesia {
                    had: message.commit,
                    last: log.last_index(),
                };
            }
            MessageType::MsgTimeoutNow if !self.may_campaign() => return Heard::Dropped,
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
                    return members.map_or(Heard::Dropped, |members| {
                        Heard::Offered(Offer {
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

    /// Handles the offer of a snapshot whose data is here. Returns false if raft does not install it: the offer is from
    /// an earlier term, or the log has caught up meanwhile.
    pub(crate) fn install(&mut self, offer: &Offer) -> bool {
        if let Some(message) = self.parse(offer.from, &offer.message) {
            self.step(message);
        }
        self.node.snap().is_some()
    }

    fn step(&mut self, message: eraftpb::Message) -> Heard {
        match self.node.step(message) {
            Ok(()) => Heard::Handled,
            Err(_) => Heard::Dropped,
        }
    }

    /// Parses a message; `None` if no member would send it.
    fn parse(&mut self, from: MemberId, body: &Bytes) -> Option<eraftpb::Message> {
        let message = eraftpb::Message::parse_from_bytes(body).ok()?;
        let addressed = message.from == from.number()
            && message.to == self.me.number()
            && message.from != message.to;
        let sensible = match message.get_msg_type() {
            // Only the leader proposes and hands over, and it does so itself.
            MessageType::MsgPropose | MessageType::MsgTransferLeader => false,
            MessageType::MsgReadIndex => message.term == 0 && message.entries.len() == 1,
            _ => message.term != 0,
        };
        if !addressed || !sensible {
            return None;
        }
        if self.names.len() > NAMES {
            self.names.clear();
            self.name_members();
        }
        self.names.insert(from.number(), from);
        Some(message)
    }

    fn name_members(&mut self) {
        let members = self.members.list().keys();
        self.names.insert(self.me.number(), self.me);
        self.names
            .extend(members.map(|member| (member.number(), *member)));
    }

    /// A message to `member` was lost.
    pub(crate) fn unreachable(&mut self, member: MemberId) {
        self.node.report_unreachable(member.number());
    }

    /// The members that were offered a snapshot and have not installed it.
    pub(crate) fn offered(&self) -> Vec<MemberId> {
        if !self.is_leader() {
            return Vec::new();
        }
        let members = self.members.list().keys().copied();
        let progress = self.node.raft.prs();
        let offered = members.filter(|member| {
            let progress = progress.get(member.number());
            progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
        });
        offered.collect()
    }

    /// A snapshot did not reach `member`. It will be offered again.
    pub(crate) fn snapshot_failed(&mut self, member: MemberId) {
        let number = member.number();
        self.node.report_snapshot(number, SnapshotStatus::Failure);
    }

    /// The next work to do; `None` if there is none.
    pub(crate) fn ready(&mut self) -> Option<Ready> {
        if !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        let number = ready.number();
        let mut messages = ready.take_messages();
        // What a follower says of its log or vote must be on disk first. That it is alive is true anyway: otherwise a
        // slow disk would cost the leader its majority.
        let (free, bound) = ready
            .take_persisted_messages()
            .into_iter()
            .partition::<Vec<_>, _>(|message| {
                matches!(
                    message.get_msg_type(),
                    MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex
                )
            });
        messages.extend(free);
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
            self.name_members();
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
            committed: our_entries(committed),
            removed,
            reads,
            rest: Unwritten {
                sync,
                install: install.is_some(),
                entries: our_entries(entries),
                number,
                messages: self.outgoing(bound),
            },
        })
    }

    /// Applies a committed change of the members, and returns those that it removes.
    fn apply_change(&mut self, bytes: &Bytes) -> Vec<MemberId> {
        let change = eraftpb::ConfChangeV2::parse_from_bytes(bytes);
        let change = change.expect("a change of the members that cannot be understood");
        // Whether raft refuses a change depends on the log alone, so all members do the same.
        if let Err(error) = self.node.apply_conf_change(&change) {
            tracing::warn!(%error, "a change of the members had no effect");
            return Vec::new();
        }
        let before: Vec<_> = self.members.list().keys().copied().collect();
        apply_members(&mut self.members, &change)
            .expect("a change of the members that cannot be understood");
        self.name_members();
        let removed = before.into_iter();
        removed
            .filter(|member| self.members.was_removed(*member))
            .collect()
    }

    /// Reports that everything up to this number is on disk.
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

    /// The term of an entry that is still in the log.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft.raft_log.term(index).ok()
    }

    /// Drops entries that a snapshot on disk replaces.
    pub(crate) fn compact(&mut self, snapshot: Position, members: Members) {
        let others = self.members.list().len() > 1;
        let log = self.node.mut_store();
        log.compact(snapshot, members, others);
    }

    fn outgoing(&self, messages: Vec<eraftpb::Message>) -> Vec<(MemberId, Bytes)> {
        let addressed = messages.into_iter().filter_map(|message| {
            let to = self.names.get(&message.to)?;
            let body = Body::raft(|bytes| {
                let written = message.write_to_vec(bytes);
                written.expect("writing to memory cannot fail");
            });
            Some((*to, body))
        });
        addressed.collect()
    }
}

/// Returns true if a message of raft can be decoded with its entries and the members of its snapshot.
pub(crate) fn is_well_formed(message: &Bytes) -> bool {
    let is_entry = |entry: &eraftpb::Entry| match entry.get_entry_type() {
        EntryType::EntryNormal => Payload::decode(entry.data.clone()).is_some(),
        _ => follow_members(&mut Members::default(), &entry.data).is_some(),
    };
    eraftpb::Message::parse_from_bytes(message).is_ok_and(|message| {
        let members = &message.get_snapshot().data;
        message.entries.iter().all(is_entry)
            && (members.is_empty() || Members::decode(members.clone()).is_some())
    })
}

/// Applies a change of the members, as the log has it. `None` if it cannot be understood.
pub(crate) fn follow_members(members: &mut Members, change: &Bytes) -> Option<()> {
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

/// Spreads the bits of a number.
fn scramble(number: u64) -> u64 {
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
/// If an entry cannot be decoded. Skipping it would make this member differ from the others.
fn our_entries(entries: Vec<eraftpb::Entry>) -> Vec<Entry> {
    let one = |entry: eraftpb::Entry| {
        let index = entry.index;
        let payload = match entry.get_entry_type() {
            EntryType::EntryNormal => Payload::decode(entry.data),
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                Some(Payload::Members(entry.data))
            }
        };
        let payload = payload.unwrap_or_else(|| panic!("entry {index} cannot be understood"));
        Entry {
            index,
            term: entry.term,
            payload,
        }
    };
    entries.into_iter().map(one).collect()
}

/// Forwards raft's log records to `tracing`, with the target `raft`.
struct ToTracing;

impl slog::Drain for ToTracing {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let text = || {
            let mut text = Text(record.msg().to_string());
            // Writing into a text cannot fail.
            let _ = slog::KV::serialize(&record.kv(), record, &mut text);
            text.0
        };
        match record.level() {
            slog::Level::Critical | slog::Level::Error => {
                tracing::error!(target: "raft", detail = text(), "raft")
            }
            slog::Level::Warning => tracing::warn!(target: "raft", detail = text(), "raft"),
            // The store itself logs elections. Raft's own messages help only when searching for a fault.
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
