//! The store's pure state machine, which decides when to append, persist, commit and reply.
//!
//! **Invariant**: nothing here awaits, reads a clock or performs I/O. The driver feeds in [`Input`]s and executes
//! [`Output`]s in order, so a simulator can run the same code.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::conf_change::{ChangeRequest, PendingChange};
use crate::consensus::{Consensus, Ready, StepOutcome, Unpersisted};
use crate::log::{
    ClusterId, Entry, HardState, MemberId, Payload, Piece, Received, Snapshot, Stored, Write,
};
use crate::machine::Blob;
use crate::membership::{Member, Members, Refusal, Role};
use crate::memory_log::Position;
use crate::message::{Body, Content, Message, Place};
use crate::read_index::Reads;
use crate::status::{Peer, Status};
use crate::transfer::{Incoming, Next, Offer, Outgoing};

#[cfg(test)]
mod tests;

/// Monotonic time since an epoch chosen by the driver.
pub type Now = Duration;

/// The driver's ID for a pending request. Never reused.
pub type Ticket = u64;

/// The size of one snapshot chunk on disk. A command waits for at most one chunk.
const WRITE_CHUNK_BYTES: usize = 1 << 20;

/// Delay before a write is retried on a full disk.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A member counts as inactive after this time without a message from it.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(1);

/// The factor by which the compaction thresholds rise during a snapshot transfer. A newer snapshot would force the
/// receiver to start over.
const TRANSFER_COMPACTION_FACTOR: u64 = 4;

/// The part of a snapshot for which [`Compaction::entries`] applies once. Writing a larger one as often would make every
/// command cost more as the state grows.
const SNAPSHOT_UNIT_BYTES: u64 = 16 << 20;

/// A command with a waiting caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The waiting caller.
    pub ticket: Ticket,
    /// The ID of the client's request.
    pub request_id: [u8; 16],
    /// The command.
    pub command: Bytes,
    /// Blobs to store once the command is applied.
    pub blobs: Vec<Blob>,
    /// The caller's deadline.
    pub deadline: Now,
}

/// An event for a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// A tick of the logical clock.
    Tick,
    /// A message from another member.
    Message(Message),
    /// A message to the given member was dropped.
    Unreachable(MemberId),
    /// A batch of commands, in order. They are persisted in one write.
    Propose(Vec<Proposal>),
    /// All writes up to this sequence number are durable.
    Persisted(u64),
    /// The write with this sequence number failed because the disk is full. The core retries it, so it may be written
    /// twice.
    NoRoom(u64),
    /// A ReadIndex request, for a linearizable read.
    Read {
        /// The waiting caller.
        ticket: Ticket,
        /// The caller's deadline.
        deadline: Now,
    },
    /// A membership change.
    Change(ChangeRequest),
    /// A request to transfer leadership. Ignored unless this member is the leader.
    HandOver,
    /// The result of [`Output::Snapshot`].
    Snapshot {
        /// The last index that the snapshot includes.
        index: u64,
        /// The machine's encoded state.
        data: Bytes,
    },
    /// The result of [`Output::Load`].
    Loaded(Load, Content),
}

/// An action for the driver. Actions must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write this to disk, then pass [`Input::Persisted`]. Only one write is in flight at a time.
    Persist(Box<Write>),
    /// Send this message. The network may lose it.
    Send(Message),
    /// Apply these entries to the state machine and send the outcomes to the waiting callers.
    Apply(Vec<Committed>),
    /// Restore the state machine from this snapshot, which is already durable.
    Restore(Snapshot),
    /// Complete the request with this ticket.
    Reply(Ticket, Reply),
    /// Snapshot the state machine at this index, then pass [`Input::Snapshot`]. Only one is in progress at a time.
    Snapshot(u64),
    /// Read a chunk of the stored snapshot, then pass [`Input::Loaded`].
    Load(Load),
    /// Stop the store. This is the final action.
    End(End),
}

/// A request to read a snapshot chunk for another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// The requesting member.
    pub to: MemberId,
    /// The snapshot's index.
    pub index: u64,
    /// The position of the chunk.
    pub place: Place,
}

/// The reason why a member must stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum End {
    /// It was removed from the cluster.
    #[error(
        "this member was removed from the cluster: to rejoin, it needs an empty disk and a new ID"
    )]
    Removed,
    /// It has lost entries that it acknowledged, so its votes are unsafe.
    #[error(
        "the disk of this member has lost data: its log ends at entry {last}, but it acknowledged entry {had}. Remove the member, and let it \
         join with an empty disk and a new ID"
    )]
    Amnesia {
        /// An index that it had acknowledged.
        had: u64,
        /// The last index in its log.
        last: u64,
    },
}

/// A committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// The entry.
    pub entry: Entry,
    /// The caller that waits for its outcome, if any.
    pub ticket: Option<Ticket>,
}

/// A response to a request, other than a command's outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// This member is not the leader. The command has no effect.
    NotLeader {
        /// The leader, if known.
        hint: Option<MemberId>,
    },
    /// The deadline passed before the command was appended. It has no effect.
    Expired,
    /// The deadline passed after the command was appended. It may still commit.
    Unknown,
    /// The disk is full.
    NoRoom {
        /// Whether the command was appended, in which case it may still commit.
        logged: bool,
    },
    /// The read index. A view at this index includes everything committed before the request.
    ReadAt(u64),
    /// The membership change is complete.
    Changed,
    /// Another membership change is in progress.
    Busy,
    /// The membership change is invalid.
    Refused(Refusal),
}

/// The thresholds that trigger a snapshot and log compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compaction {
    /// Number of entries after the last snapshot, for each full 16 MiB of it if it is larger.
    pub entries: u64,
    /// Their size in bytes. The last snapshot's size applies instead if it is larger.
    pub bytes: u64,
}

impl Default for Compaction {
    fn default() -> Self {
        Self {
            entries: 20_000,
            bytes: 16 << 20,
        }
    }
}

#[derive(Debug)]
struct PendingProposal {
    ticket: Ticket,
    /// The entry at this index is the caller's command only if it has this term.
    term: u64,
    deadline: Now,
}

/// The write in flight. Everything that arrives meanwhile is batched into the next one.
#[derive(Debug)]
struct PendingWrite {
    write: Write,
    /// Raft's `Ready` number.
    number: u64,
    /// Messages to send once the write is durable.
    messages: Vec<(MemberId, Bytes)>,
    /// When to retry, if the disk was full.
    retry: Option<Now>,
}

/// A snapshot in progress.
#[derive(Debug)]
struct PendingSnapshot {
    position: Position,
    members: Members,
    /// The encoded state, once available.
    data: Option<Bytes>,
    /// The number of bytes passed to the disk so far.
    offset: usize,
}

/// One member's replica of the log.
#[derive(Debug)]
pub struct Core {
    cluster: ClusterId,
    member: MemberId,
    consensus: Consensus,
    now: Now,
    /// The hard state that is on disk or in the current write.
    hard: HardState,
    next_sequence: u64,
    writing: Option<PendingWrite>,
    /// The batch for the next write.
    next: Unpersisted,
    /// The index of the last entry passed to the driver for applying.
    applied: u64,
    /// The waiting callers, by index.
    waiting: BTreeMap<u64, PendingProposal>,
    reads: Reads,
    pending_change: Option<PendingChange>,
    compaction: Compaction,
    snapshotting: Option<PendingSnapshot>,
    /// The size of the last snapshot in bytes.
    snapshot_bytes: u64,
    /// The snapshot being downloaded, and its blobs that still have to be written.
    incoming: Option<Incoming>,
    received: Option<Received>,
    /// The sequence number of the write that stores those blobs.
    received_sequence: u64,
    /// The complete snapshot that the next write installs.
    install: Option<Snapshot>,
    /// The snapshot transfers to other members.
    outgoing: Outgoing,
    /// When each member's last message arrived.
    last_contact: BTreeMap<MemberId, Now>,
    /// When this member last checked whether it has been removed.
    last_removal_check: Now,
}

impl Core {
    /// Restores a member from its stored state. The caller must already have restored the state machine from the
    /// snapshot. The member cannot become leader before its first [`Input::Tick`]. `incarnation` is a random number
    /// that differs on each start.
    ///
    /// # Panics
    ///
    /// If the stored state belongs to another member or is inconsistent.
    pub fn new(
        member: MemberId,
        stored: &Stored,
        compaction: Compaction,
        incarnation: u64,
    ) -> Self {
        let cluster = stored.identity.map_or(ClusterId([0; 16]), |identity| {
            assert_eq!(identity.member, member, "the disk of another member");
            identity.cluster
        });
        let snapshot = stored.snapshot.as_ref();
        Self {
            cluster,
            member,
            consensus: Consensus::new(member, stored),
            now: Now::ZERO,
            hard: stored.hard,
            next_sequence: 1,
            writing: None,
            next: Unpersisted::default(),
            applied: snapshot.map_or(0, |snapshot| snapshot.index),
            waiting: BTreeMap::new(),
            reads: Reads::new(incarnation),
            pending_change: None,
            compaction,
            snapshotting: None,
            snapshot_bytes: snapshot.map_or(0, |snapshot| snapshot.data.len() as u64),
            incoming: None,
            received: None,
            received_sequence: 0,
            install: None,
            outgoing: Outgoing::default(),
            last_contact: BTreeMap::new(),
            last_removal_check: Now::ZERO,
        }
    }

    /// Handles one input. The driver must execute the outputs in order.
    pub fn step(&mut self, now: Now, input: Input) -> Vec<Output> {
        self.now = now;
        let mut outputs = Vec::new();
        // Snapshot chunks piggyback on other writes. They get their own write only on a tick, so that commands usually
        // find the disk idle.
        let is_tick = input == Input::Tick;
        match input {
            Input::Tick => self.tick(&mut outputs),
            Input::Message(message) => self.handle_message(message, &mut outputs),
            Input::Unreachable(member) => self.unreachable(member),
            Input::Propose(proposals) => self.propose(proposals, &mut outputs),
            Input::Persisted(sequence) => self.persisted(sequence, &mut outputs),
            Input::NoRoom(sequence) => self.disk_full(sequence, &mut outputs),
            Input::Read { ticket, deadline } => self.reads.add(ticket, deadline),
            Input::Change(request) => self.change(request, &mut outputs),
            Input::HandOver => drop(self.consensus.transfer_leadership()),
            Input::Snapshot { index, data } => self.snapshot(index, data),
            Input::Loaded(load, content) => {
                if content == Content::Gone {
                    // Raft will offer the newer snapshot.
                    self.abort_transfer(load.to);
                }
                let body = Body::Chunk(load.index, load.place, content);
                self.send_body(load.to, &body, &mut outputs);
            }
        }
        self.advance(is_tick, &mut outputs);
        outputs
    }

    /// Returns this member's view of the cluster.
    pub fn status(&self) -> Status {
        let members = self.consensus.members();
        let convert = |(id, member): (&MemberId, &Member)| {
            let last_contact = self.last_contact.get(id);
            let peer = Peer {
                role: member.role,
                context: member.context.clone(),
                heard: *id == self.member
                    || last_contact.is_some_and(|at| self.now < *at + LIVENESS_TIMEOUT),
                replicated: self.consensus.match_index(*id),
            };
            (*id, peer)
        };
        Status {
            member: self.member,
            leader: self.consensus.leader(),
            term: self.consensus.term(),
            last: self.consensus.last(),
            changing: members.is_changing(),
            members: members.list().iter().map(convert).collect(),
        }
    }

    /// Returns the leader, if known, and the current term.
    pub fn leadership(&self) -> (Option<MemberId>, u64) {
        (self.consensus.leader(), self.consensus.term())
    }

    /// Returns true if this member is the only voter and there are no learners.
    pub fn is_alone(&self) -> bool {
        let members = self.consensus.members();
        members.is_only_voter(self.member) && members.list().len() == 1
    }

    /// Returns true while this member leads, and a caller waits for an entry that is not committed yet.
    pub(crate) fn is_replicating(&self) -> bool {
        self.consensus.is_leader() && !self.waiting.is_empty()
    }

    fn tick(&mut self, outputs: &mut Vec<Output>) {
        let now = self.now;
        self.consensus.tick();
        self.waiting.retain(|_, waiting| {
            let is_expired = waiting.deadline <= now;
            if is_expired {
                outputs.push(Output::Reply(waiting.ticket, Reply::Unknown));
            }
            !is_expired
        });
        let expired = self.reads.expire(now).into_iter();
        outputs.extend(expired.map(|ticket| Output::Reply(ticket, Reply::Expired)));
        if let Some(writing) = &mut self.writing
            && writing.retry.is_some_and(|at| at <= now)
        {
            writing.retry = Some(now + DISK_FULL_RETRY_DELAY);
            outputs.push(Output::Persist(Box::new(writing.write.clone())));
        }
        if let Some(incoming) = &mut self.incoming {
            let next = incoming.tick(now);
            self.advance_download(next, outputs);
        }
        for member in self.outgoing.tick(now, &self.consensus.offered()) {
            self.consensus.snapshot_failed(member);
        }
        self.check_removal(outputs);
    }

    /// Checks with the other members whether this one was removed, if the leader is silent. Learners do not campaign,
    /// so they would not find out otherwise.
    fn check_removal(&mut self, outputs: &mut Vec<Output>) {
        let leader = self.consensus.leader();
        let last_contact = leader.and_then(|leader| self.last_contact.get(&leader));
        let silent = last_contact.is_none_or(|at| self.now >= *at + LIVENESS_TIMEOUT);
        if leader == Some(self.member)
            || !silent
            || self.now < self.last_removal_check + LIVENESS_TIMEOUT
        {
            return;
        }
        self.last_removal_check = self.now;
        let members = self.consensus.members().list().keys();
        let others = members.filter(|member| **member != self.member);
        for other in others.copied().collect::<Vec<_>>() {
            self.send_body(other, &Body::RemovalCheck, outputs);
        }
    }

    fn handle_message(&mut self, message: Message, outputs: &mut Vec<Output>) {
        let Message {
            cluster,
            from,
            to,
            body,
        } = message;
        let is_addressed = cluster == self.cluster && to == self.member && from != self.member;
        let body = if is_addressed {
            Body::decode(body)
        } else {
            None
        };
        let Some(body) = body else {
            tracing::debug!(%from, %cluster, "dropped an invalid or stale message");
            return;
        };
        if self.consensus.members().was_removed(from) {
            self.send_body(from, &Body::Removed, outputs);
            return;
        }
        if self.consensus.members().list().contains_key(&from) {
            self.last_contact.insert(from, self.now);
        }
        match body {
            Body::Raft(body) => match self.consensus.handle_message(from, &body) {
                StepOutcome::Handled => {}
                StepOutcome::Dropped => {
                    tracing::debug!(%from, "dropped an invalid or stale message")
                }
                StepOutcome::Offered(offer) => self.handle_offer(offer, outputs),
                StepOutcome::LogLost { had, last } => {
                    outputs.push(Output::End(End::Amnesia { had, last }));
                }
            },
            Body::ChunkRequest(index, place) => {
                self.outgoing.record_request(self.now, from);
                outputs.push(Output::Load(Load {
                    to: from,
                    index,
                    place,
                }));
            }
            Body::Chunk(index, place, content) => {
                if let Some(incoming) = &mut self.incoming {
                    let next = incoming.handle_chunk(self.now, from, index, place, content);
                    self.advance_download(next, outputs);
                }
            }
            Body::Removed => outputs.push(Output::End(End::Removed)),
            Body::RemovalCheck => {}
        }
    }

    fn unreachable(&mut self, member: MemberId) {
        self.consensus.unreachable(member);
        self.abort_transfer(member);
    }

    fn abort_transfer(&mut self, member: MemberId) {
        if self.outgoing.stop(member) {
            self.consensus.snapshot_failed(member);
        }
    }

    fn handle_offer(&mut self, offer: Offer, outputs: &mut Vec<Output>) {
        let me = offer.members.list().get(&self.member);
        if self.consensus.members().list().is_empty()
            && me.is_some_and(|member| member.role == Role::Voter)
        {
            // Only members with data are promoted, so a voter with an empty disk has lost its data.
            let had = offer.position.index;
            outputs.push(Output::End(End::Amnesia { had, last: 0 }));
            return;
        }
        if let Some(incoming) = &mut self.incoming
            && incoming.refresh_offer(&offer)
        {
            return;
        }
        self.received = None;
        self.received_sequence = 0;
        let incoming = self.incoming.insert(Incoming::new(self.now, offer));
        let next = incoming.next_request(self.now);
        self.advance_download(next, outputs);
    }

    /// Performs the next step of the snapshot download.
    fn advance_download(&mut self, next: Next, outputs: &mut Vec<Output>) {
        match next {
            Next::Wait => {}
            Next::Request(from, place) => {
                if let Some(incoming) = &self.incoming {
                    let body = Body::ChunkRequest(incoming.offer().position.index, place);
                    self.send_body(from, &body, outputs);
                }
            }
            Next::Write(received) => {
                self.received = Some(received);
                self.received_sequence = self.next_sequence;
            }
            Next::Complete => {
                // Further requests for a snapshot that Raft ignores would keep the leader from repeating its offer.
                self.incoming
                    .take_if(|incoming| !self.consensus.install(incoming.offer()));
            }
            Next::Abort => self.incoming = None,
        }
    }

    fn propose(&mut self, proposals: Vec<Proposal>, outputs: &mut Vec<Output>) {
        let stalled = self
            .writing
            .as_ref()
            .is_some_and(|writing| writing.retry.is_some());
        let mut callers = Vec::with_capacity(proposals.len());
        let mut payloads = Vec::with_capacity(proposals.len());
        for Proposal {
            ticket,
            request_id,
            command,
            blobs,
            deadline,
        } in proposals
        {
            let refusal = if !self.consensus.is_leader() {
                self.not_leader()
            } else if stalled {
                Reply::NoRoom { logged: false }
            } else if deadline <= self.now {
                Reply::Expired
            } else {
                callers.push((ticket, deadline));
                payloads.push(Payload::Command {
                    request_id,
                    command,
                    blobs,
                });
                continue;
            };
            outputs.push(Output::Reply(ticket, refusal));
        }
        if payloads.is_empty() {
            return;
        }
        let term = self.consensus.term();
        if let Some(first) = self.consensus.propose(&payloads) {
            let waiting = callers
                .into_iter()
                .map(|(ticket, deadline)| PendingProposal {
                    ticket,
                    term,
                    deadline,
                });
            self.waiting.extend((first..).zip(waiting));
            return;
        }
        // Raft drops proposals during a leadership transfer, or if too many entries are uncommitted.
        let refusal = match self.consensus.transferee() {
            hint @ Some(_) => Reply::NotLeader { hint },
            None => Reply::Expired,
        };
        let refused = callers.into_iter();
        outputs.extend(refused.map(|(ticket, _)| Output::Reply(ticket, refusal)));
    }

    fn not_leader(&self) -> Reply {
        let leader = self.consensus.leader();
        Reply::NotLeader {
            hint: leader.filter(|leader| *leader != self.member),
        }
    }

    fn change(&mut self, request: ChangeRequest, outputs: &mut Vec<Output>) {
        let refusal = if !self.consensus.is_leader() {
            self.not_leader()
        } else if self.pending_change.is_some() {
            Reply::Busy
        } else {
            self.pending_change = Some(PendingChange::new(request));
            return;
        };
        outputs.push(Output::Reply(request.ticket, refusal));
    }

    /// Completes the pending membership change, or proposes it once Raft allows. Returns true if it was proposed.
    fn advance_change(&mut self, outputs: &mut Vec<Output>) -> bool {
        let not_leader = self.not_leader();
        let Some(change) = &mut self.pending_change else {
            return false;
        };
        let reply = if let Some(reply) = change.reply(self.now, self.consensus.members()) {
            reply
        } else if let Some(changes) = change.to_propose() {
            if !self.consensus.is_leader() {
                not_leader
            } else if !self.consensus.can_change() {
                return false;
            } else {
                match self.consensus.plan(changes) {
                    Err(refusal) => Reply::Refused(refusal),
                    Ok(plan) if plan.is_empty() => Reply::Changed,
                    // Transfer leadership first, or the others would be leaderless until the election timeout.
                    Ok(plan) if plan.get(&self.member) == Some(&None) => Reply::NotLeader {
                        hint: self.consensus.transfer_leadership(),
                    },
                    Ok(plan) => {
                        let term = self.consensus.term();
                        let index = self.consensus.propose_change(&plan);
                        if let Some(index) = index {
                            change.proposed(index, term);
                        }
                        return index.is_some();
                    }
                }
            }
        } else {
            return false;
        };
        outputs.push(Output::Reply(change.ticket(), reply));
        self.pending_change = None;
        false
    }

    fn persisted(&mut self, sequence: u64, outputs: &mut Vec<Output>) {
        let written = |writing: &mut PendingWrite| sequence >= writing.write.sequence;
        let Some(writing) = self.writing.take_if(written) else {
            return;
        };
        self.consensus.persisted(writing.number);
        self.send(writing.messages, outputs);
        let write = writing.write;
        if let Some(snapshot) = write.install {
            self.applied = snapshot.index;
            self.snapshot_bytes = snapshot.data.len() as u64;
            // The snapshot has the effects of commands, but not their outcomes.
            let later = self.waiting.split_off(&(snapshot.index + 1));
            let lost = std::mem::replace(&mut self.waiting, later).into_values();
            outputs.extend(lost.map(|lost| Output::Reply(lost.ticket, Reply::Unknown)));
            outputs.push(Output::Restore(snapshot));
        }
        if write.received.is_some()
            && write.sequence == self.received_sequence
            && let Some(incoming) = &mut self.incoming
        {
            let next = incoming.written(self.now);
            self.advance_download(next, outputs);
        }
        if let Some(piece) = write.piece
            && piece.last
        {
            let position = Position {
                index: piece.index,
                term: piece.term,
            };
            self.consensus.compact(position, piece.members);
            self.snapshot_bytes = piece.offset + piece.data.len() as u64;
            self.snapshotting = None;
        }
    }

    /// Fails all pending proposals at once. Their entries stay in the log, and the write is retried until it succeeds.
    fn disk_full(&mut self, sequence: u64, outputs: &mut Vec<Output>) {
        let Some(writing) = &mut self.writing else {
            return;
        };
        if writing.write.sequence != sequence {
            return;
        }
        writing.retry = Some(self.now + DISK_FULL_RETRY_DELAY);
        for waiting in std::mem::take(&mut self.waiting).into_values() {
            let reply = Reply::NoRoom { logged: true };
            outputs.push(Output::Reply(waiting.ticket, reply));
        }
        // Another member may have disk space.
        self.consensus.transfer_leadership();
    }

    fn snapshot(&mut self, at: u64, data: Bytes) {
        if let Some(snapshotting) = &mut self.snapshotting
            && snapshotting.position.index == at
        {
            snapshotting.data = Some(data);
        }
    }

    /// Makes all progress that does not have to wait for the disk.
    fn advance(&mut self, is_tick: bool, outputs: &mut Vec<Output>) {
        loop {
            let mut progressed = self.advance_change(outputs);
            if self.consensus.can_read()
                && let Some(context) = self.reads.next_request(self.now)
            {
                self.consensus.read(&context);
            }
            while let Some(ready) = self.consensus.ready() {
                self.handle_ready(ready, outputs);
                progressed = true;
            }
            if !self.write(is_tick, outputs) && !progressed {
                break;
            }
        }
        if self.snapshotting.is_none() && self.needs_snapshot() {
            let index = self.applied;
            let term = self.consensus.term_at(index);
            self.snapshotting = Some(PendingSnapshot {
                position: Position {
                    index,
                    term: term.expect("entries are retained until their snapshot is durable"),
                },
                members: self.consensus.members().clone(),
                data: None,
                offset: 0,
            });
            outputs.push(Output::Snapshot(index));
        }
        if self.consensus.members().was_removed(self.member) {
            outputs.push(Output::End(End::Removed));
        }
    }

    /// Handles one batch of work from Raft.
    fn handle_ready(&mut self, ready: Ready, outputs: &mut Vec<Output>) {
        self.send(ready.messages, outputs);
        self.apply(ready.committed, outputs);
        for member in ready.removed {
            self.send_body(member, &Body::Removed, outputs);
        }
        for (context, index) in ready.reads {
            let confirmed = self.reads.confirmed(&context).into_iter();
            outputs.extend(confirmed.map(|ticket| Output::Reply(ticket, Reply::ReadAt(index))));
        }
        if ready.unpersisted.install {
            let incoming = self.incoming.take();
            let incoming = incoming.expect("raft installs what was received");
            self.install = Some(incoming.into_snapshot());
            self.snapshotting = None;
        }
        self.next.append(ready.unpersisted);
    }

    /// Starts the next write if the disk is idle. Returns true if a batch completed without a write, so that Raft may
    /// have more work.
    fn write(&mut self, is_tick: bool, outputs: &mut Vec<Output>) -> bool {
        if self.writing.is_some() {
            return false;
        }
        let needed = self.next.sync || self.received.is_some();
        let piece = (needed || is_tick).then(|| self.next_piece()).flatten();
        let next = std::mem::take(&mut self.next);
        if !needed && piece.is_none() {
            self.consensus.persisted(next.number);
            self.send(next.messages, outputs);
            return next.number != 0;
        }
        // The commit index is persisted too, so that a restart recovers the membership in effect for the last entry.
        let hard = self.consensus.hard_state();
        let changed = hard != std::mem::replace(&mut self.hard, hard);
        let write = Write {
            sequence: self.next_sequence,
            hard: changed.then_some(hard),
            install: self.install.take(),
            entries: next.entries,
            piece,
            received: self.received.take(),
            blobs: Vec::new(),
        };
        self.next_sequence += 1;
        outputs.push(Output::Persist(Box::new(write.clone())));
        self.writing = Some(PendingWrite {
            write,
            number: next.number,
            messages: next.messages,
            retry: None,
        });
        false
    }

    fn apply(&mut self, entries: Vec<Entry>, outputs: &mut Vec<Output>) {
        let Some(last) = entries.last() else { return };
        self.applied = last.index;
        let not_leader = self.not_leader();
        let mut lost = Vec::new();
        let convert = |entry: Entry| {
            if let Some(change) = &mut self.pending_change
                && !change.applied(&entry)
            {
                lost.push(change.ticket());
                self.pending_change = None;
            }
            let waiting = self.waiting.remove(&entry.index);
            let (ticket, overwritten) = match waiting {
                Some(waiting) if waiting.term == entry.term => (Some(waiting.ticket), None),
                // Another leader put a different entry at this index.
                Some(waiting) => (None, Some(waiting.ticket)),
                None => (None, None),
            };
            lost.extend(overwritten);
            Committed { entry, ticket }
        };
        let committed = entries.into_iter().map(convert).collect();
        outputs.push(Output::Apply(committed));
        let lost = lost.into_iter();
        outputs.extend(lost.map(|ticket| Output::Reply(ticket, not_leader)));
    }

    /// Returns true if the log has reached a compaction threshold, or if a member needs a newer snapshot.
    fn needs_snapshot(&self) -> bool {
        let log = self.consensus.log();
        if self.applied <= log.snapshot().index || self.consensus.members().is_changing() {
            return false;
        }
        let factor = if self.outgoing.is_empty() {
            1
        } else {
            TRANSFER_COMPACTION_FACTOR
        };
        let (entries, bytes) = log.size();
        let units = (self.snapshot_bytes / SNAPSHOT_UNIT_BYTES).max(1);
        log.wants_snapshot()
            || entries / units >= self.compaction.entries * factor
            || bytes >= self.compaction.bytes.max(self.snapshot_bytes) * factor
    }

    fn next_piece(&mut self) -> Option<Piece> {
        let snapshotting = self.snapshotting.as_mut()?;
        let data = snapshotting.data.as_ref()?;
        let offset = snapshotting.offset;
        let end = data.len().min(offset + WRITE_CHUNK_BYTES);
        snapshotting.offset = end;
        Some(Piece {
            index: snapshotting.position.index,
            term: snapshotting.position.term,
            members: snapshotting.members.clone(),
            offset: offset as u64,
            data: data.slice(offset..end),
            last: end == data.len(),
        })
    }

    fn send(&self, messages: Vec<(MemberId, Bytes)>, outputs: &mut Vec<Output>) {
        outputs.extend(messages.into_iter().map(|(to, body)| {
            Output::Send(Message {
                cluster: self.cluster,
                from: self.member,
                to,
                body,
            })
        }));
    }

    fn send_body(&self, to: MemberId, body: &Body, outputs: &mut Vec<Output>) {
        self.send(vec![(to, body.encode())], outputs);
    }
}
