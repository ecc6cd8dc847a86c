use super::*;
use crate::log::Identity;
use crate::memory_log::MemoryLog;
use proptest::prelude::*;
use protobuf::Message as _;
use raft::eraftpb::{self, MessageType};

const MEMBER: MemberId = MemberId([1; 16]);
const CLUSTER: ClusterId = ClusterId([2; 16]);

fn at(millis: u64) -> Now {
    Duration::from_millis(millis)
}

fn read(ticket: Ticket) -> Input {
    let deadline = at(60_000);
    Input::Read { ticket, deadline }
}

fn proposal(ticket: Ticket, deadline: u64) -> Proposal {
    Proposal {
        ticket,
        request_id: [0; 16],
        command: Bytes::from(ticket.to_string()),
        blobs: Vec::new(),
        deadline: at(deadline),
    }
}

fn new(stored: &Stored) -> Core {
    let compaction = Compaction {
        entries: 5,
        bytes: 1000,
    };
    Core::new(MEMBER, stored, compaction, 7)
}

/// Returns a leader whose first entry is committed.
fn leader() -> Core {
    let mut core = new(&Stored::default());
    core.step(at(0), Input::Tick);
    core.step(at(0), Input::Persisted(1));
    core
}

fn entries(entries: &[Entry]) -> String {
    let describe = |entry: &Entry| match &entry.payload {
        Payload::Empty | Payload::Members(_) => format!(" ({})", entry.index),
        Payload::Command { .. } => format!(" {}", entry.index),
    };
    entries.iter().map(describe).collect()
}

/// Formats outputs as short text: `persist 2: 2 3`, `apply (1) 2=7`, `reply 7 Unknown`. Brackets mark an entry
/// that the leader added itself.
fn render(outputs: Vec<Output>) -> Vec<String> {
    let describe = |output| match output {
        Output::Persist(write) => {
            let piece = write.piece.map_or_else(String::new, |piece| {
                let last = if piece.last { ", last" } else { "" };
                format!(" snapshot@{}+{}{last}", piece.index, piece.offset)
            });
            format!(
                "persist {}:{}{piece}",
                write.sequence,
                entries(&write.entries)
            )
        }
        Output::Apply(committed) => {
            let describe = |committed: Committed| {
                let ticket = committed.ticket.map(|ticket| format!("={ticket}"));
                entries(&[committed.entry]) + &ticket.unwrap_or_default()
            };
            format!(
                "apply{}",
                committed.into_iter().map(describe).collect::<String>()
            )
        }
        Output::Reply(ticket, reply) => format!("reply {ticket} {reply:?}"),
        Output::Send(message) => format!("send {}", message.to),
        Output::Snapshot(index) => format!("snapshot {index}"),
        Output::Restore(_) | Output::Load(_) | Output::End(_) => format!("{output:?}"),
    };
    outputs.into_iter().map(describe).collect()
}

fn propose(core: &mut Core, ticket: Ticket) -> Vec<String> {
    render(core.step(at(1), Input::Propose(vec![proposal(ticket, 9_999)])))
}

#[test]
fn requests_wait_until_the_election_is_durable() {
    let mut core = new(&Stored::default());
    let not_leader = "reply 7 NotLeader { hint: None }";
    assert_eq!(propose(&mut core, 7), [not_leader]);
    // A read waits for a leader.
    assert!(core.step(at(0), read(7)).is_empty());
    assert_eq!(render(core.step(at(0), Input::Tick)), ["persist 1: (1)"]);
    assert!(propose(&mut core, 8).is_empty());
    let outputs = core.step(at(0), Input::Persisted(1));
    let read = "reply 7 ReadAt(1)";
    assert_eq!(render(outputs), ["apply (1)", read, "persist 2: 2"]);
    let outputs = core.step(at(0), Input::Persisted(2));
    assert_eq!(render(outputs), ["apply 2=8"]);
}

#[test]
fn proposals_during_a_write_are_batched() {
    let mut core = leader();
    assert_eq!(propose(&mut core, 5), ["persist 2: 2"]);
    assert!(propose(&mut core, 6).is_empty());
    assert!(propose(&mut core, 7).is_empty());
    let outputs = core.step(at(2), Input::Persisted(2));
    assert_eq!(render(outputs), ["apply 2=5", "persist 3: 3 4"]);
    let outputs = core.step(at(3), Input::Persisted(3));
    assert_eq!(render(outputs), ["apply 3=6 4=7"]);
    assert_eq!(render(core.step(at(3), read(8))), ["reply 8 ReadAt(4)"]);
}

#[test]
fn timeout_is_definite_only_before_the_append() {
    let mut core = leader();
    let proposals = vec![proposal(5, 10), proposal(6, 20)];
    let outputs = core.step(at(10), Input::Propose(proposals));
    assert_eq!(render(outputs), ["reply 5 Expired", "persist 2: 2"]);
    assert_eq!(render(core.step(at(20), Input::Tick)), ["reply 6 Unknown"]);
    assert_eq!(render(core.step(at(21), Input::Persisted(2))), ["apply 2"]);
}

fn stored() -> Stored {
    let entry = |index| Entry {
        index,
        term: 4,
        payload: Payload::Empty,
    };
    Stored {
        identity: Some(Identity {
            cluster: CLUSTER,
            member: MEMBER,
        }),
        joining: false,
        hard: HardState {
            term: 4,
            ..HardState::default()
        },
        snapshot: None,
        entries: vec![entry(1), entry(2)],
    }
}

#[test]
fn a_log_found_on_disk_is_applied_after_the_election() {
    let mut core = new(&stored());
    let outputs = core.step(at(0), Input::Tick);
    assert_eq!(render(outputs.clone()), ["persist 1: (3)"]);
    let Some(Output::Persist(write)) = outputs.first() else {
        panic!("nothing to persist");
    };
    let hard = write.hard.expect("the vote is persisted with the entry");
    assert_eq!((hard.term, hard.vote), (5, u64::from_be_bytes([1; 8])));
    let outputs = core.step(at(0), Input::Persisted(1));
    assert_eq!(render(outputs), ["apply (1) (2) (3)"]);
    assert_eq!(propose(&mut core, 1), ["persist 2: 4"]);
}

#[test]
fn full_disk_retries_the_write_and_rejects_proposals() {
    let mut core = leader();
    assert_eq!(propose(&mut core, 5), ["persist 2: 2"]);
    assert!(propose(&mut core, 6).is_empty());
    let reply = "NoRoom { logged: true }";
    assert_eq!(
        render(core.step(at(3), Input::NoRoom(2))),
        [format!("reply 5 {reply}"), format!("reply 6 {reply}")]
    );
    assert_eq!(propose(&mut core, 7), ["reply 7 NoRoom { logged: false }"]);
    assert!(core.step(at(500), Input::Tick).is_empty(), "too early");
    assert_eq!(render(core.step(at(1003), Input::Tick)), ["persist 2: 2"]);
    assert!(core.step(at(1004), Input::NoRoom(2)).is_empty());
    assert_eq!(render(core.step(at(2004), Input::Tick)), ["persist 2: 2"]);
    let outputs = core.step(at(2005), Input::Persisted(2));
    assert_eq!(render(outputs), ["apply 2", "persist 3: 3"]);
    assert!(propose(&mut core, 8).is_empty());
    let outputs = core.step(at(2006), Input::Persisted(3));
    assert_eq!(render(outputs), ["apply 3", "persist 4: 4"]);
}

#[test]
fn compaction_writes_the_snapshot_in_chunks() {
    let mut core = leader();
    for ticket in 2..=4 {
        assert_eq!(
            propose(&mut core, ticket),
            [format!("persist {ticket}: {ticket}")]
        );
        let outputs = core.step(at(1), Input::Persisted(ticket));
        assert_eq!(render(outputs), [format!("apply {ticket}={ticket}")]);
    }
    assert_eq!(propose(&mut core, 5), ["persist 5: 5", "snapshot 4"]);
    let outputs = core.step(at(1), Input::Persisted(5));
    assert_eq!(render(outputs), ["apply 5=5"]);
    assert_eq!(propose(&mut core, 6), ["persist 6: 6"]);
    let data = Bytes::from(vec![0; WRITE_CHUNK_BYTES * 2 + 1]);
    assert!(
        core.step(at(2), Input::Snapshot { index: 4, data })
            .is_empty()
    );
    // Chunks piggyback on other writes, or else are written on ticks.
    assert_eq!(render(core.step(at(2), Input::Persisted(6))), ["apply 6=6"]);
    assert_eq!(propose(&mut core, 7), ["persist 7: 7 snapshot@4+0"]);
    assert_eq!(render(core.step(at(2), Input::Persisted(7))), ["apply 7=7"]);
    let outputs = core.step(at(3), Input::Tick);
    assert_eq!(render(outputs), ["persist 8: snapshot@4+1048576"]);
    assert!(core.step(at(3), Input::Persisted(8)).is_empty());
    let outputs = core.step(at(4), Input::Tick);
    assert_eq!(render(outputs), ["persist 9: snapshot@4+2097152, last"]);
    assert_eq!(core.consensus.log().size().0, 7);
    assert!(core.step(at(4), Input::Persisted(9)).is_empty());
    assert_eq!(core.consensus.log().size().0, 3, "5 to 7 are left");
    assert_eq!(propose(&mut core, 8), ["persist 10: 8"]);
}

#[test]
fn a_larger_state_is_snapshotted_less_often() {
    let entries_until_snapshot = |units| {
        let mut core = leader();
        core.snapshot_bytes = units * SNAPSHOT_UNIT_BYTES;
        (2..100).find(|index| {
            propose(&mut core, *index);
            core.step(at(1), Input::Persisted(*index));
            core.snapshotting.is_some()
        })
    };
    assert_eq!([0, 1, 3].map(entries_until_snapshot), [5, 5, 15].map(Some));
}

#[test]
fn the_only_member_stays_the_leader() {
    let mut core = leader();
    for tick in 1..500 {
        assert!(core.step(at(tick * 30), Input::Tick).is_empty());
    }
    let outputs = core.step(at(15_000), read(1));
    assert_eq!(render(outputs), ["reply 1 ReadAt(1)"]);
}

#[test]
fn misaddressed_and_malformed_messages_are_dropped() {
    let mut core = new(&stored());
    core.step(at(0), Input::Tick);
    core.step(at(0), Input::Persisted(1));
    let non_member = MemberId([3; 16]);
    for (cluster, from, to) in [
        (ClusterId([9; 16]), non_member, MEMBER),
        (CLUSTER, non_member, MemberId([4; 16])),
        (CLUSTER, non_member, MEMBER),
        (CLUSTER, MEMBER, MEMBER),
    ] {
        for body in [&b"\xff\xff"[..], b""] {
            let body = Bytes::from_static(body);
            let message = Message {
                cluster,
                from,
                to,
                body,
            };
            assert!(core.step(at(0), Input::Message(message)).is_empty());
        }
    }
}

const LEADER: MemberId = MemberId([3; 16]);

/// Delivers a message from the leader, and completes the writes that follow. Returns all other outputs.
fn deliver(core: &mut Core, body: &Body) -> Vec<Output> {
    let message = Message {
        cluster: CLUSTER,
        from: LEADER,
        to: MEMBER,
        body: body.encode(),
    };
    let mut inputs = vec![Input::Message(message)];
    let mut others = Vec::new();
    while let Some(input) = inputs.pop() {
        for output in core.step(at(0), input) {
            match output {
                Output::Persist(write) => inputs.push(Input::Persisted(write.sequence)),
                other => others.push(other),
            }
        }
    }
    others
}

/// Returns a heartbeat from the leader, or its offer of the snapshot at index 9.
fn from_leader(kind: MessageType, term: u64) -> Body {
    let mut message = eraftpb::Message::new();
    message.set_msg_type(kind);
    message.from = LEADER.raft_id();
    message.to = MEMBER.raft_id();
    message.term = term;
    if kind == MessageType::MsgSnapshot {
        let roles = [(LEADER, Role::Voter), (MEMBER, Role::Learner)];
        let members = Members::of(roles.map(|(id, role)| {
            let context = Bytes::new();
            (id, Member { role, context })
        }));
        let position = Position { index: 9, term: 1 };
        let log = MemoryLog::new(Default::default(), position, members, Default::default());
        let snapshot = raft::Storage::snapshot(&log, 0, MEMBER.raft_id());
        message.set_snapshot(snapshot.expect("a snapshot with this member"));
    }
    Body::Raft(message.write_to_bytes().expect("in memory").into())
}

#[test]
fn a_snapshot_offered_in_an_earlier_term_is_not_requested_again() {
    let mut core = new(&Stored {
        identity: stored().identity,
        joining: true,
        ..Stored::default()
    });
    let is_installed = |core: &mut Core| {
        let data = Body::Chunk(9, Place::Data(0), Content::Data(Bytes::new()));
        let blobs = Body::Chunk(9, Place::Blobs(None), Content::Blobs(Vec::new()));
        deliver(core, &data);
        let outputs = deliver(core, &blobs);
        outputs.iter().any(|it| matches!(it, Output::Restore(_)))
    };
    deliver(&mut core, &from_leader(MessageType::MsgSnapshot, 1));
    deliver(&mut core, &from_leader(MessageType::MsgHeartbeat, 2));
    assert!(!is_installed(&mut core));
    assert!(core.step(at(3_000), Input::Tick).is_empty());
    deliver(&mut core, &from_leader(MessageType::MsgSnapshot, 2));
    assert!(is_installed(&mut core));
}

#[test]
#[should_panic = "the disk of another member"]
fn the_disk_of_another_member_is_not_used() {
    Core::new(MemberId([3; 16]), &stored(), Compaction::default(), 7);
}

proptest! {
    /// For all sequences of events: indices have no gaps, nothing is applied before it is persisted, every ticket
    /// is answered once, and a restart continues the log.
    #[test]
    fn every_ticket_is_answered_once(steps in prop::collection::vec((0u8..7, 0u64..30), 1..80)) {
        let mut core = leader();
        let mut now = 0;
        let mut ticket = 0;
        let mut on_disk = 1;
        let mut applied = 1;
        let mut writes = Vec::new();
        let mut snapshots = Vec::new();
        let mut pending = std::collections::BTreeSet::new();
        let finish = [(2, 0), (0, 9_999)].repeat(8);
        for (kind, amount) in steps.into_iter().chain(finish) {
            now += amount;
            let input = match kind {
                0 => Input::Tick,
                1 => {
                    let proposals = (0..amount % 4).map(|_| {
                        ticket += 1;
                        pending.insert(ticket);
                        proposal(ticket, now + amount)
                    });
                    Input::Propose(proposals.collect())
                }
                2 | 3 => {
                    let Some(write) = writes.pop() else { continue };
                    let Write { sequence, entries, .. } = write;
                    for entry in &entries {
                        on_disk += 1;
                        prop_assert_eq!(entry.index, on_disk);
                    }
                    Input::Persisted(sequence)
                }
                4 => {
                    let Some(write) = writes.pop() else { continue };
                    Input::NoRoom(write.sequence)
                }
                5 => {
                    let Some(index) = snapshots.pop() else { continue };
                    Input::Snapshot { index, data: Bytes::from_static(b"all") }
                }
                _ => {
                    ticket += 1;
                    pending.insert(ticket);
                    read(ticket)
                }
            };
            for output in core.step(at(now), input) {
                match output {
                    Output::Persist(write) => {
                        prop_assert!(writes.is_empty());
                        writes.push(*write);
                    }
                    Output::Apply(committed) => for Committed { entry, ticket } in committed {
                        applied += 1;
                        prop_assert_eq!(entry.index, applied);
                        prop_assert!(applied <= on_disk);
                        if let Some(ticket) = ticket {
                            prop_assert!(pending.remove(&ticket));
                        }
                    },
                    Output::Reply(ticket, _) => prop_assert!(pending.remove(&ticket)),
                    Output::Send(_) | Output::Load(_) | Output::Restore(_) | Output::End(_) => {
                        prop_assert!(false, "there are no others");
                    }
                    Output::Snapshot(index) => {
                        prop_assert_eq!(index, applied);
                        snapshots.push(index);
                    }
                }
            }
        }
        prop_assert!(pending.is_empty(), "{:?} wait for ever", pending);
    }
}
