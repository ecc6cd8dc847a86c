//! The decisions of the store: when to append, persist, commit and answer.
//!
//! **Invariant**: nothing here awaits, reads a clock, or touches a disk. The driver passes in [`Input`]s and carries
//! out [`Output`]s in their order, so a simulator runs the same code.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::changing::{ChangeRequest, Changing};
use crate::consensus::{Consensus, Heard, Ready, Unwritten};
use crate::log::{
    ClusterId, Entry, HardState, MemberId, Payload, Piece, Received, Snapshot, Stored, Write,
};
use crate::machine::Blob;
use crate::membership::{Member, Members, Refusal, Role};
use crate::message::{Body, Content, Message, Place};
use crate::reads::Reads;
use crate::recent::Position;
use crate::status::{Peer, Status};
use crate::transfer::{Incoming, Next, Offer, Outgoing};

#[cfg(test)]
mod tests;

/// Time since a moment that the driver chose; it never runs backwards.
pub type Now = Duration;

/// The driver's id for a waiting request; never reused.
pub type Ticket = u64;

/// Size of one piece of a snapshot. A command waits for at most one piece.
const PIECE_BYTES: usize = 1 << 20;

/// Delay before a write is retried on a full disk.
const RETRY: Duration = Duration::from_secs(1);

/// A member that was silent for longer is not heard.
const SILENCE: Duration = Duration::from_secs(1);

/// While another member gets a snapshot, the log may grow to this many times its usual size. A newer snapshot would
/// make that member begin again.
const PATIENCE: u64 = 4;

/// A command with a waiting caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The waiting caller.
    pub ticket: Ticket,
    /// The id of the client's request.
    pub request_id: [u8; 16],
    /// The command.
    pub command: Bytes,
    /// Data to keep beside the log once the command is applied.
    pub blobs: Vec<Blob>,
    /// The time at which the caller stops waiting.
    pub deadline: Now,
}

/// An event for a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// A message from another member.
    Message(Message),
    /// A message to this member was lost.
    Unreachable(MemberId),
    /// Commands, in their order. Commands that are proposed together are persisted together.
    Propose(Vec<Proposal>),
    /// The write with this sequence number is on disk, and so are all earlier ones.
    Persisted(u64),
    /// The disk had no room for the write with this sequence number. The core will ask for it again, so it may be
    /// written twice.
    NoRoom(u64),
    /// A request for the index from which a view shows everything that is committed by now.
    Read {
        /// The waiting caller.
        ticket: Ticket,
        /// The time at which it stops waiting.
        deadline: Now,
    },
    /// A change of the members.
    Change(ChangeRequest),
    /// A request to pass leadership on, if this member leads.
    HandOver,
    /// The state of the machine at this index, as asked for by [`Output::Snapshot`].
    Snapshot {
        /// The index.
        index: u64,
        /// The machine's encoded state.
        data: Bytes,
    },
    /// A part of a stored snapshot, as asked for by [`Output::Load`].
    Loaded(Load, Content),
}

/// A task for the driver. Tasks must be carried out in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write this to disk, then pass [`Input::Persisted`]. There is one write at a time.
    Persist(Box<Write>),
    /// Send this message. The network may lose it.
    Send(Message),
    /// Apply these entries to the machine and give the outcomes to the waiting callers.
    Apply(Vec<Committed>),
    /// Replace the machine's state by that of this snapshot, which is on disk.
    Restore(Snapshot),
    /// Answer this ticket, which has nothing more to wait for.
    Reply(Ticket, Reply),
    /// Take a snapshot of the machine at this index, and pass [`Input::Snapshot`] when it is ready. There is one at a
    /// time.
    Snapshot(u64),
    /// Read a part of the stored snapshot, then pass [`Input::Loaded`].
    Load(Load),
    /// End the store for this reason. Nothing follows.
    End(End),
}

/// A part of a stored snapshot that another member needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// The member.
    pub to: MemberId,
    /// The snapshot's index.
    pub index: u64,
    /// The place of the part.
    pub place: Place,
}

/// The reason why a member cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum End {
    /// It was removed from the cluster.
    #[error(
        "this member was removed from the cluster: to join again, it needs an empty disk and a new id"
    )]
    Removed,
    /// Its disk has lost what it had confirmed to others, so its votes cannot be trusted.
    #[error(
        "the disk of this member has lost data: it ends at entry {last}, and entry {had} was on it. Remove the member, and let it \
         join with an empty disk and a new id"
    )]
    Amnesia {
        /// The last index that it had confirmed.
        had: u64,
        /// The last index that it has.
        last: u64,
    },
}

/// An entry that will never be undone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// The entry.
    pub entry: Entry,
    /// The caller that waits for its outcome, if any.
    pub ticket: Option<Ticket>,
}

/// An answer to a ticket other than an outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// Another member leads. The command takes no effect.
    NotLeader {
        /// The leader.
        hint: Option<MemberId>,
    },
    /// The deadline passed before the command was logged. It takes no effect.
    Expired,
    /// The deadline passed with the command in the log. It may yet take effect.
    Unknown,
    /// The disk is full.
    NoRoom {
        /// True if the command is in the log. Then it may yet take effect.
        logged: bool,
    },
    /// A view at this index shows everything that was committed before the request.
    ReadAt(u64),
    /// The members are as requested.
    Changed,
    /// Another change of the members is under way.
    Busy,
    /// The change of the members is impossible.
    Refused(Refusal),
}

/// The limits at which a snapshot replaces the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compaction {
    /// Number of entries after the last snapshot.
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
struct Waiting {
    ticket: Ticket,
    /// The entry at this index is the caller's command only if it has this term.
    term: u64,
    deadline: Now,
}

/// The write in progress. There is one at a time, so that whatever arrives meanwhile shares the next one.
#[derive(Debug)]
struct Writing {
    write: Write,
    /// Raft's number for it.
    number: u64,
    /// Messages that may be sent once it is on disk.
    messages: Vec<(MemberId, Bytes)>,
    /// The time of the next attempt, if there was no room.
    retry: Option<Now>,
}

/// A snapshot in progress.
#[derive(Debug)]
struct Snapshotting {
    position: Position,
    members: Members,
    /// The machine's data, once it is there.
    data: Option<Bytes>,
    /// The offset up to which it is written.
    offset: usize,
}

/// A member's log.
#[derive(Debug)]
pub struct Core {
    cluster: ClusterId,
    member: MemberId,
    consensus: Consensus,
    now: Now,
    /// The hard state that is on disk or in the current write.
    hard: HardState,
    next_sequence: u64,
    writing: Option<Writing>,
    /// What raft wants on disk next.
    next: Unwritten,
    /// Index of the last entry that was given out to be applied.
    applied: u64,
    /// The waiting callers, by index.
    waiting: BTreeMap<u64, Waiting>,
    reads: Reads,
    changing: Option<Changing>,
    compaction: Compaction,
    snapshotting: Option<Snapshotting>,
    /// The size of the last snapshot in bytes.
    snapshot_bytes: u64,
    /// A snapshot on its way from another member, and blobs of it that are to be written.
    incoming: Option<Incoming>,
    received: Option<Received>,
    /// The write that they belong to.
    received_by: u64,
    /// The complete snapshot that the next write installs.
    install: Option<Snapshot>,
    /// Snapshots on their way to other members.
    outgoing: Outgoing,
    /// When other members were last heard.
    heard: BTreeMap<MemberId, Now>,
    /// When this member last asked the others whether it still belongs to them.
    greeted: Now,
}

impl Core {
    /// Creates a member from the data on its disk. The caller has already restored the machine from the snapshot. The
    /// member cannot lead before its first [`Input::Tick`]. `life` is a random number that tells this life of the
    /// member from others.
    ///
    /// # Panics
    ///
    /// If the disk belongs to another member, or its data is inconsistent.
    pub fn new(member: MemberId, stored: &Stored, compaction: Compaction, life: u64) -> Self {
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
            next: Unwritten::default(),
            applied: snapshot.map_or(0, |snapshot| snapshot.index),
            waiting: BTreeMap::new(),
            reads: Reads::new(life),
            changing: None,
            compaction,
            snapshotting: None,
            snapshot_bytes: snapshot.map_or(0, |snapshot| snapshot.data.len() as u64),
            incoming: None,
            received: None,
            received_by: 0,
            install: None,
            outgoing: Outgoing::default(),
            heard: BTreeMap::new(),
            greeted: Now::ZERO,
        }
    }

    /// Handles one input. The driver must carry out the outputs in order.
    pub fn step(&mut self, now: Now, input: Input) -> Vec<Output> {
        self.now = now;
        let mut outputs = Vec::new();
        // A piece of a snapshot joins a write that is needed anyway. Without one, it is written at a tick, so that
        // commands usually find the disk free.
        let piece_alone = input == Input::Tick;
        match input {
            Input::Tick => self.tick(&mut outputs),
            Input::Message(message) => self.hear(message, &mut outputs),
            Input::Unreachable(member) => self.unreachable(member),
            Input::Propose(proposals) => self.propose(proposals, &mut outputs),
            Input::Persisted(sequence) => self.persisted(sequence, &mut outputs),
            Input::NoRoom(sequence) => self.no_room(sequence, &mut outputs),
            Input::Read { ticket, deadline } => self.reads.add(ticket, deadline),
            Input::Change(request) => self.change(request, &mut outputs),
            Input::HandOver => drop(self.consensus.hand_over()),
            Input::Snapshot { index, data } => self.snapshot(index, data),
            Input::Loaded(load, content) => {
                if content == Content::Gone {
                    // The member is offered the newer one.
                    self.give_up_snapshot(load.to);
                }
                let body = Body::Part(load.index, load.place, content);
                self.send_own(load.to, &body, &mut outputs);
            }
        }
        self.advance(piece_alone, &mut outputs);
        outputs
    }

    /// The cluster as this member sees it.
    pub fn status(&self) -> Status {
        let members = self.consensus.members();
        let one = |(id, member): (&MemberId, &Member)| {
            let heard = self.heard.get(id);
            let peer = Peer {
                role: member.role,
                context: member.context.clone(),
                heard: *id == self.member || heard.is_some_and(|at| self.now < *at + SILENCE),
                replicated: self.consensus.replicated(*id),
            };
            (*id, peer)
        };
        Status {
            member: self.member,
            leader: self.consensus.leader(),
            term: self.consensus.term(),
            last: self.consensus.last(),
            changing: members.is_changing(),
            members: members.list().iter().map(one).collect(),
        }
    }

    /// The leader, if it is known, and the term.
    pub fn leadership(&self) -> (Option<MemberId>, u64) {
        (self.consensus.leader(), self.consensus.term())
    }

    /// Returns true if this member decides alone and nobody replicates its log.
    pub fn is_alone(&self) -> bool {
        let members = self.consensus.members();
        members.is_only_voter(self.member) && members.list().len() == 1
    }

    fn tick(&mut self, outputs: &mut Vec<Output>) {
        let now = self.now;
        self.consensus.tick();
        self.waiting.retain(|_, waiting| {
            let late = waiting.deadline <= now;
            if late {
                outputs.push(Output::Reply(waiting.ticket, Reply::Unknown));
            }
            !late
        });
        let expired = self.reads.expire(now).into_iter();
        outputs.extend(expired.map(|ticket| Output::Reply(ticket, Reply::Expired)));
        if let Some(writing) = &mut self.writing
            && writing.retry.is_some_and(|at| at <= now)
        {
            writing.retry = Some(now + RETRY);
            outputs.push(Output::Persist(Box::new(writing.write.clone())));
        }
        if let Some(incoming) = &mut self.incoming {
            let next = incoming.tick(now);
            self.receive(next, outputs);
        }
        for member in self.outgoing.tick(now, &self.consensus.offered()) {
            self.consensus.snapshot_failed(member);
        }
        self.greet(outputs);
    }

    /// Asks the others whether this is still a member, if the leader is silent. A learner would not notice otherwise.
    fn greet(&mut self, outputs: &mut Vec<Output>) {
        let leader = self.consensus.leader();
        let heard = leader.and_then(|leader| self.heard.get(&leader));
        let silent = heard.is_none_or(|at| self.now >= *at + SILENCE);
        if leader == Some(self.member) || !silent || self.now < self.greeted + SILENCE {
            return;
        }
        self.greeted = self.now;
        let members = self.consensus.members().list().keys();
        let others = members.filter(|member| **member != self.member);
        for other in others.copied().collect::<Vec<_>>() {
            self.send_own(other, &Body::Hello, outputs);
        }
    }

    fn hear(&mut self, message: Message, outputs: &mut Vec<Output>) {
        let Message {
            cluster,
            from,
            to,
            body,
        } = message;
        let ours = cluster == self.cluster && to == self.member && from != self.member;
        let body = if ours { Body::decode(body) } else { None };
        let Some(body) = body else {
            tracing::debug!(%from, %cluster, "a message of no use: dropped");
            return;
        };
        if self.consensus.members().was_removed(from) {
            self.send_own(from, &Body::Removed, outputs);
            return;
        }
        if self.consensus.members().list().contains_key(&from) {
            self.heard.insert(from, self.now);
        }
        match body {
            Body::Raft(body) => match self.consensus.hear(from, &body) {
                Heard::Handled => {}
                Heard::Dropped => tracing::debug!(%from, "a message of no use: dropped"),
                Heard::Offered(offer) => self.offered(offer, outputs),
                Heard::Amnesia { had, last } => {
                    outputs.push(Output::End(End::Amnesia { had, last }));
                }
            },
            Body::Ask(index, place) => {
                self.outgoing.asked(self.now, from);
                outputs.push(Output::Load(Load {
                    to: from,
                    index,
                    place,
                }));
            }
            Body::Part(index, place, content) => {
                if let Some(incoming) = &mut self.incoming {
                    let next = incoming.part(self.now, from, index, place, content);
                    self.receive(next, outputs);
                }
            }
            Body::Removed => outputs.push(Output::End(End::Removed)),
            Body::Hello => {}
        }
    }

    fn unreachable(&mut self, member: MemberId) {
        self.consensus.unreachable(member);
        self.give_up_snapshot(member);
    }

    fn give_up_snapshot(&mut self, member: MemberId) {
        if self.outgoing.stop(member) {
            self.consensus.snapshot_failed(member);
        }
    }

    fn offered(&mut self, offer: Offer, outputs: &mut Vec<Output>) {
        let me = offer.members.list().get(&self.member);
        if self.consensus.members().list().is_empty()
            && me.is_some_and(|member| member.role == Role::Voter)
        {
            // Only a member that has data gets a vote. So this one had some.
            let had = offer.position.index;
            outputs.push(Output::End(End::Amnesia { had, last: 0 }));
            return;
        }
        if let Some(incoming) = &mut self.incoming
            && incoming.renew(&offer)
        {
            return;
        }
        self.received = None;
        self.received_by = 0;
        let incoming = self.incoming.insert(Incoming::new(self.now, offer));
        let next = incoming.ask(self.now);
        self.receive(next, outputs);
    }

    /// Goes on with the snapshot that is on its way to this member.
    fn receive(&mut self, next: Next, outputs: &mut Vec<Output>) {
        match next {
            Next::Nothing => {}
            Next::Ask(from, place) => {
                if let Some(incoming) = &self.incoming {
                    let body = Body::Ask(incoming.offer().position.index, place);
                    self.send_own(from, &body, outputs);
                }
            }
            Next::Write(received) => {
                self.received = Some(received);
                self.received_by = self.next_sequence;
            }
            Next::Complete => {
                // Further requests for a snapshot that raft ignores would keep the leader from repeating its offer.
                self.incoming
                    .take_if(|incoming| !self.consensus.install(incoming.offer()));
            }
            Next::Stop => self.incoming = None,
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
            let waiting = callers.into_iter().map(|(ticket, deadline)| Waiting {
                ticket,
                term,
                deadline,
            });
            self.waiting.extend((first..).zip(waiting));
            return;
        }
        // Raft takes nothing while leadership is passed on, or if too much waits to be committed.
        let refusal = match self.consensus.successor() {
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
        } else if self.changing.is_some() {
            Reply::Busy
        } else {
            self.changing = Some(Changing::new(request));
            return;
        };
        outputs.push(Output::Reply(request.ticket, refusal));
    }

    /// Answers the change of the members that a caller waits for, or proposes it once raft takes it. Returns true if it
    /// was proposed.
    fn advance_change(&mut self, outputs: &mut Vec<Output>) -> bool {
        let not_leader = self.not_leader();
        let Some(changing) = &mut self.changing else {
            return false;
        };
        let reply = if let Some(reply) = changing.answer(self.now, self.consensus.members()) {
            reply
        } else if let Some(changes) = changing.to_propose() {
            if !self.consensus.is_leader() {
                not_leader
            } else if !self.consensus.can_change() {
                return false;
            } else {
                match self.consensus.plan(changes) {
                    Err(refusal) => Reply::Refused(refusal),
                    Ok(plan) if plan.is_empty() => Reply::Changed,
                    // Without a leader, the others would not know soon that it is gone.
                    Ok(plan) if plan.get(&self.member) == Some(&None) => Reply::NotLeader {
                        hint: self.consensus.hand_over(),
                    },
                    Ok(plan) => {
                        let term = self.consensus.term();
                        let index = self.consensus.propose_change(&plan);
                        if let Some(index) = index {
                            changing.proposed(index, term);
                        }
                        return index.is_some();
                    }
                }
            }
        } else {
            return false;
        };
        outputs.push(Output::Reply(changing.ticket(), reply));
        self.changing = None;
        false
    }

    fn persisted(&mut self, sequence: u64, outputs: &mut Vec<Output>) {
        let written = |writing: &mut Writing| sequence >= writing.write.sequence;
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
            && write.sequence == self.received_by
            && let Some(incoming) = &mut self.incoming
        {
            let next = incoming.written(self.now);
            self.receive(next, outputs);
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

    /// Answers every waiting caller at once. The log keeps its entries and continues when there is room.
    fn no_room(&mut self, sequence: u64, outputs: &mut Vec<Output>) {
        let Some(writing) = &mut self.writing else {
            return;
        };
        if writing.write.sequence != sequence {
            return;
        }
        writing.retry = Some(self.now + RETRY);
        for waiting in std::mem::take(&mut self.waiting).into_values() {
            let reply = Reply::NoRoom { logged: true };
            outputs.push(Output::Reply(waiting.ticket, reply));
        }
        // Another disk may have room.
        self.consensus.hand_over();
    }

    fn snapshot(&mut self, at: u64, data: Bytes) {
        if let Some(snapshotting) = &mut self.snapshotting
            && snapshotting.position.index == at
        {
            snapshotting.data = Some(data);
        }
    }

    /// Does what is possible now, up to the next write.
    fn advance(&mut self, piece_alone: bool, outputs: &mut Vec<Output>) {
        loop {
            let mut goes_on = self.advance_change(outputs);
            if self.consensus.can_read()
                && let Some(context) = self.reads.ask(self.now)
            {
                self.consensus.read(&context);
            }
            while let Some(ready) = self.consensus.ready() {
                self.take(ready, outputs);
                goes_on = true;
            }
            if !self.write(piece_alone, outputs) && !goes_on {
                break;
            }
        }
        if self.snapshotting.is_none() && self.needs_snapshot() {
            let index = self.applied;
            let term = self.consensus.term_at(index);
            self.snapshotting = Some(Snapshotting {
                position: Position {
                    index,
                    term: term.expect("the log is there until its snapshot is"),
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

    /// Does what raft asks for.
    fn take(&mut self, ready: Ready, outputs: &mut Vec<Output>) {
        self.send(ready.messages, outputs);
        self.apply(ready.committed, outputs);
        for member in ready.removed {
            self.send_own(member, &Body::Removed, outputs);
        }
        for (context, index) in ready.reads {
            let answered = self.reads.answered(&context).into_iter();
            outputs.extend(answered.map(|ticket| Output::Reply(ticket, Reply::ReadAt(index))));
        }
        if ready.rest.install {
            let incoming = self.incoming.take();
            let incoming = incoming.expect("raft installs what was received");
            self.install = Some(incoming.into_snapshot());
            self.snapshotting = None;
        }
        self.next.append(ready.rest);
    }

    /// Begins the next write if there is one and the disk is free. Returns true if nothing had to be written, so that
    /// raft can go on.
    fn write(&mut self, piece_alone: bool, outputs: &mut Vec<Output>) -> bool {
        if self.writing.is_some() {
            return false;
        }
        let needed = self.next.sync || self.received.is_some();
        let piece = (needed || piece_alone).then(|| self.next_piece()).flatten();
        let next = std::mem::take(&mut self.next);
        if !needed && piece.is_none() {
            self.consensus.persisted(next.number);
            self.send(next.messages, outputs);
            return next.number != 0;
        }
        // The commit index is written too, so that a restart knows all members that took part in the last entry.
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
        self.writing = Some(Writing {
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
        let one = |entry: Entry| {
            if let Some(changing) = &mut self.changing
                && !changing.applied(&entry)
            {
                lost.push(changing.ticket());
                self.changing = None;
            }
            let waiting = self.waiting.remove(&entry.index);
            let (ours, others) = match waiting {
                Some(waiting) if waiting.term == entry.term => (Some(waiting.ticket), None),
                // Another leader put a different entry at this index.
                Some(waiting) => (None, Some(waiting.ticket)),
                None => (None, None),
            };
            lost.extend(others);
            Committed {
                entry,
                ticket: ours,
            }
        };
        let committed = entries.into_iter().map(one).collect();
        outputs.push(Output::Apply(committed));
        let lost = lost.into_iter();
        outputs.extend(lost.map(|ticket| Output::Reply(ticket, not_leader)));
    }

    /// Returns true if the log is long, or if a member needs a newer snapshot than there is.
    fn needs_snapshot(&self) -> bool {
        let log = self.consensus.log();
        if self.applied <= log.snapshot().index || self.consensus.members().is_changing() {
            return false;
        }
        let patience = if self.outgoing.is_empty() {
            1
        } else {
            PATIENCE
        };
        let (entries, bytes) = log.size();
        log.wants_snapshot()
            || entries >= self.compaction.entries * patience
            || bytes >= self.compaction.bytes.max(self.snapshot_bytes) * patience
    }

    fn next_piece(&mut self) -> Option<Piece> {
        let snapshotting = self.snapshotting.as_mut()?;
        let data = snapshotting.data.as_ref()?;
        let offset = snapshotting.offset;
        let end = data.len().min(offset + PIECE_BYTES);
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

    fn send_own(&self, to: MemberId, body: &Body, outputs: &mut Vec<Output>) {
        self.send(vec![(to, body.encode())], outputs);
    }
}
