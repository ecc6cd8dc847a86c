//! A single-threaded simulation of several real cores. Messages are lost, delayed, duplicated and reordered; members
//! crash during writes, join and leave. A failing seed prints how to replay it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use bytes::Bytes;
use raft_store::sim::SeededRng;
use raft_store::{
    Blob, BlobChange, BlobId, Change, ChangeRequest, ClusterId, Compaction, Content, Core,
    Disk as _, End, Identity, Input, MemberId, MemoryDisk, Message, Output, Payload, Proposal,
    Reply, Role, SnapshotPlace, Write, to_promote,
};

const CLUSTER: ClusterId = ClusterId([9; 16]);
const STEP: Duration = Duration::from_millis(5);
const TICK: Duration = Duration::from_millis(30);
/// The number of recent commands whose blobs are retained.
const RETAINED: usize = 4;
const COMPACTION: Compaction = Compaction {
    entries: 30,
    bytes: 1 << 30,
};

fn id(number: u8) -> MemberId {
    MemberId([number; 16])
}

/// The state machine: a list of all commands.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Commands(Vec<u64>);

impl Commands {
    fn encode(&self) -> Bytes {
        self.0
            .iter()
            .flat_map(|number| number.to_le_bytes())
            .collect()
    }

    fn decode(bytes: &[u8]) -> Self {
        let (numbers, _) = bytes.as_chunks();
        Self(
            numbers
                .iter()
                .map(|number| u64::from_le_bytes(*number))
                .collect(),
        )
    }

    fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        hasher.finish()
    }

    fn retained(&self) -> BTreeSet<u64> {
        self.0.iter().rev().take(RETAINED).copied().collect()
    }
}

fn blob(number: u64) -> Blob {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&number.to_le_bytes());
    let bytes = vec![number.to_le_bytes()[0]; 50];
    Blob {
        id: BlobId(id),
        bytes: bytes.into(),
    }
}

/// A running member.
struct Process {
    core: Core,
    commands: Commands,
    /// The write in flight and its completion time.
    writing: Option<(Write, Duration)>,
    blobs: Vec<BlobChange>,
    next_tick: Duration,
}

struct Member {
    disk: MemoryDisk,
    process: Option<Process>,
    /// The write latency, or `None` for a few milliseconds.
    write_latency: Option<Duration>,
    has_left: bool,
}

struct World {
    rng: SeededRng,
    now: Duration,
    members: BTreeMap<MemberId, Member>,
    /// Messages in flight and their arrival times.
    messages: Vec<(Duration, Message)>,
    /// Directed links that drop all messages.
    partitions: BTreeSet<(MemberId, MemberId)>,
    /// The percentage of messages that are lost, and likewise duplicated or delayed.
    faults: u64,
    next: u64,
    /// The pending proposals and the members that received them.
    proposed: BTreeMap<u64, MemberId>,
    acknowledged: BTreeSet<u64>,
    /// The highest acknowledged index. `reads` records its value at the start of each read.
    highest: u64,
    reads: BTreeMap<u64, (MemberId, u64)>,
    read: u64,
    changes: BTreeMap<u64, Option<Reply>>,
    /// The state hash at each index, from the first member that applied it.
    history: BTreeMap<u64, u64>,
    ends: Vec<(MemberId, End)>,
}

impl World {
    /// Creates a single-member cluster.
    fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: SeededRng::new(seed),
            now: Duration::ZERO,
            members: BTreeMap::new(),
            messages: Vec::new(),
            partitions: BTreeSet::new(),
            faults: 0,
            next: 0,
            proposed: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            highest: 0,
            reads: BTreeMap::new(),
            read: 0,
            changes: BTreeMap::new(),
            history: BTreeMap::new(),
            ends: Vec::new(),
        };
        world.install(id(1), MemoryDisk::new());
        world
    }

    /// Creates a cluster of the voters 1 to `count`.
    fn of(seed: u64, count: u8) -> Self {
        let mut world = Self::new(seed);
        world.run(200);
        for number in 2..=count {
            world.install(id(number), MemoryDisk::joining());
            world.change(vec![add(number)]);
        }
        let all = (2..=count).map(|number| Change::Promote(id(number)));
        world.run(1000);
        world.change(all.collect());
        assert_eq!(world.voters().len(), usize::from(count));
        world
    }

    fn install(&mut self, member: MemberId, disk: MemoryDisk) {
        let identity = Identity {
            cluster: CLUSTER,
            member,
        };
        let disk = disk.owned_by(identity);
        let state = Member {
            disk,
            process: None,
            write_latency: None,
            has_left: false,
        };
        self.members.insert(member, state);
        self.start(member);
    }

    fn start(&mut self, member: MemberId) {
        let incarnation = self.rng.next_u64();
        let found = self.members.get_mut(&member).expect("installed");
        if found.process.is_some() || found.has_left {
            return;
        }
        let stored = found.disk.load().expect("in memory");
        let snapshot = stored.snapshot.as_ref();
        found.process = Some(Process {
            core: Core::new(member, &stored, COMPACTION, incarnation),
            commands: snapshot.map_or_else(Commands::default, |it| Commands::decode(&it.data)),
            writing: None,
            blobs: Vec::new(),
            next_tick: self.now,
        });
    }

    /// Drops the pending requests of a stopped member.
    fn drop_requests(&mut self, member: MemberId) {
        self.proposed.retain(|_, target| *target != member);
        self.reads.retain(|_, (target, _)| *target != member);
    }

    /// Simulates a power loss. The write in flight may or may not persist.
    fn crash(&mut self, member: MemberId) {
        self.drop_requests(member);
        let reached = self.rng.below(2) == 0;
        let found = self.members.get_mut(&member).expect("installed");
        if let Some(process) = found.process.take()
            && let Some((write, _)) = process.writing
            && reached
        {
            found.disk.write(&write).expect("in memory");
        }
    }

    fn is_up(&self, member: MemberId) -> bool {
        self.members
            .get(&member)
            .is_some_and(|it| it.process.is_some())
    }

    fn leader(&self) -> Option<MemberId> {
        let leads = |(id, member): (&MemberId, &Member)| {
            let status = member.process.as_ref()?.core.status();
            status.is_leader().then_some((status.term, *id))
        };
        let leader = self.members.iter().filter_map(leads).max();
        leader.map(|(_, leader)| leader)
    }

    fn voters(&self) -> Vec<MemberId> {
        let leader = self.leader().expect("a leader");
        let process = self.members[&leader].process.as_ref().expect("up");
        let members = process.core.status().members.into_iter();
        members
            .filter(|(_, peer)| peer.role == Role::Voter)
            .map(|(id, _)| id)
            .collect()
    }

    /// Advances the simulation by `millis`.
    fn run(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        while self.now < end {
            self.now += STEP;
            let now = self.now;
            let arrived = self.messages.extract_if(.., |(at, _)| *at <= now);
            for (_, message) in arrived.collect::<Vec<_>>() {
                let is_partitioned = self.partitions.contains(&(message.from, message.to));
                if !is_partitioned && self.is_up(message.to) {
                    self.step(message.to, Input::Message(message));
                }
            }
            for member in self.members.keys().copied().collect::<Vec<_>>() {
                let found = self.members.get_mut(&member).expect("present");
                let Some(process) = &mut found.process else {
                    continue;
                };
                if let Some((write, _)) = process.writing.take_if(|(_, done)| *done <= now) {
                    found.disk.write(&write).expect("in memory");
                    self.step(member, Input::Persisted(write.sequence));
                }
                let due = |process: &&mut Process| process.next_tick <= now;
                let found = self.members.get_mut(&member).expect("present");
                if let Some(process) = found.process.as_mut().filter(due) {
                    process.next_tick = now + TICK;
                    self.step(member, Input::Tick);
                }
            }
        }
    }

    fn step(&mut self, member: MemberId, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let Some(process) = &mut self.members.get_mut(&member).expect("present").process else {
                return;
            };
            for output in process.core.step(self.now, input) {
                inputs.extend(self.execute(member, output));
            }
        }
    }

    fn execute(&mut self, member: MemberId, output: Output) -> Option<Input> {
        let found = self.members.get_mut(&member).expect("present");
        let process = found.process.as_mut()?;
        match output {
            Output::Persist(mut write) => {
                if write.install.is_some() {
                    process.blobs.clear();
                }
                write.blobs = std::mem::take(&mut process.blobs);
                let latency = Duration::from_millis(self.rng.below(15));
                let done = self.now + found.write_latency.unwrap_or(latency);
                assert!(
                    process.writing.replace((*write, done)).is_none(),
                    "one at a time"
                );
            }
            Output::Send(message) => self.send(message),
            Output::Apply(committed) => {
                for committed in committed {
                    let index = committed.entry.index;
                    if let Payload::Command { command, blobs, .. } = committed.entry.payload {
                        let number = u64::from_le_bytes(command[..].try_into().expect("a number"));
                        let before = process.commands.retained();
                        process.commands.0.push(number);
                        let now = process.commands.retained();
                        process.blobs.extend(blobs.into_iter().map(BlobChange::Put));
                        let released = before
                            .difference(&now)
                            .map(|old| BlobChange::Delete(blob(*old).id));
                        process.blobs.extend(released);
                        if let Some(ticket) = committed.ticket {
                            assert_eq!(self.proposed.remove(&ticket), Some(member));
                            self.acknowledged.insert(number);
                            self.highest = self.highest.max(index);
                        }
                    }
                    let hash = process.commands.hash();
                    let known = *self.history.entry(index).or_insert(hash);
                    assert_eq!(known, hash, "{member} differs at entry {index}");
                }
            }
            Output::Restore(snapshot) => {
                process.commands = Commands::decode(&snapshot.data);
                let hash = process.commands.hash();
                assert_eq!(
                    self.history.get(&snapshot.index),
                    Some(&hash),
                    "{member} got another snapshot"
                );
            }
            Output::Snapshot(index) => {
                let data = process.commands.encode();
                return Some(Input::Snapshot { index, data });
            }
            Output::Load(load) => {
                let disk = &mut found.disk;
                let exists = disk.snapshot(load.index, 0).expect("in memory").is_some();
                let content = match load.place {
                    _ if !exists => Content::Gone,
                    SnapshotPlace::Data(offset) => {
                        let data = disk.snapshot(load.index, offset).expect("in memory");
                        Content::Data(data.expect("it is there"))
                    }
                    SnapshotPlace::Blobs(after) => {
                        Content::Blobs(disk.blobs(after).expect("in memory"))
                    }
                };
                return Some(Input::Loaded(load, content));
            }
            Output::Reply(ticket, reply) => {
                if let Some(change) = self.changes.get_mut(&ticket) {
                    *change = Some(reply);
                } else if let Some((_, acknowledged)) = self.reads.remove(&ticket) {
                    if let Reply::ReadAt(index) = reply {
                        assert!(
                            index >= acknowledged,
                            "a read of {index} misses {acknowledged}"
                        );
                        self.read += 1;
                    }
                } else {
                    assert!(self.proposed.remove(&ticket).is_some(), "answered twice");
                }
            }
            Output::End(end) => {
                found.process = None;
                found.has_left = true;
                self.ends.push((member, end));
                self.drop_requests(member);
            }
        }
        None
    }

    fn send(&mut self, message: Message) {
        let copies = match self.rng.below(100) {
            roll if roll < self.faults => 0,
            roll if roll < self.faults * 2 => 2,
            _ => 1,
        };
        for _ in 0..copies {
            let late = self.rng.below(100) < self.faults;
            let delay = if late { 400 } else { 10 };
            let delay = Duration::from_millis(self.rng.below(delay));
            self.messages.push((self.now + delay, message.clone()));
        }
    }

    fn propose(&mut self, member: MemberId) {
        if !self.is_up(member) {
            return;
        }
        self.next += 1;
        let number = self.next;
        self.proposed.insert(number, member);
        let proposal = Proposal {
            ticket: number,
            request_id: [0; 16],
            command: Bytes::copy_from_slice(&number.to_le_bytes()),
            blobs: vec![blob(number)],
            deadline: self.now + Duration::from_secs(3),
        };
        self.step(member, Input::Propose(vec![proposal]));
    }

    fn read(&mut self, member: MemberId) {
        if !self.is_up(member) {
            return;
        }
        self.next += 1;
        self.reads.insert(self.next, (member, self.highest));
        let read = Input::Read {
            ticket: self.next,
            deadline: self.now + Duration::from_secs(3),
        };
        self.step(member, read);
    }

    fn begin_change(&mut self, member: MemberId, changes: Vec<Change>) -> u64 {
        self.next += 1;
        self.changes.insert(self.next, None);
        let request = ChangeRequest {
            ticket: self.next,
            changes,
            deadline: self.now + Duration::from_secs(5),
        };
        let ticket = self.next;
        self.step(member, Input::Change(request));
        ticket
    }

    /// Changes the membership through the leader and waits for completion.
    fn change(&mut self, changes: Vec<Change>) {
        let leader = self.leader().expect("a leader");
        let ticket = self.begin_change(leader, changes);
        self.run(5100);
        assert_eq!(self.changes[&ticket], Some(Reply::Changed));
    }

    /// Heals all faults and checks that the cluster converges.
    fn settle(&mut self) {
        self.partitions.clear();
        self.faults = 0;
        for member in self.members.keys().copied().collect::<Vec<_>>() {
            self.members
                .get_mut(&member)
                .expect("present")
                .write_latency = None;
            self.start(member);
        }
        self.run(25_000);
        let leader = self.leader().expect("a leader");
        let before = self.acknowledged.len();
        let read = self.read;
        self.propose(leader);
        self.read(leader);
        self.run(1000);
        assert_eq!(self.acknowledged.len(), before + 1, "the leader commits");
        assert_eq!(self.read, read + 1, "the leader reads");
        assert!(
            self.proposed.is_empty() && self.reads.is_empty(),
            "a request was never answered"
        );
        let expected = self.members[&leader]
            .process
            .as_ref()
            .expect("up")
            .commands
            .clone();
        let list: BTreeSet<_> = expected.0.iter().copied().collect();
        assert_eq!(list.len(), expected.0.len(), "a command took effect twice");
        assert!(self.acknowledged.is_subset(&list), "a command was lost");
        let status = self.members[&leader]
            .process
            .as_ref()
            .expect("up")
            .core
            .status();
        for member in status.members.keys() {
            let found = self.members.get_mut(member).expect("present");
            let process = found
                .process
                .as_ref()
                .unwrap_or_else(|| panic!("{member} is not there: {:?}", self.ends));
            assert_eq!(process.commands, expected, "{member} lags behind");
            let mut blobs = BTreeSet::new();
            let mut after = None;
            loop {
                let part = found.disk.blobs(after).expect("in memory");
                let Some(last) = part.last() else { break };
                after = Some(last.id);
                blobs.extend(part.into_iter().map(|blob| blob.id));
            }
            for change in &process.blobs {
                match change {
                    BlobChange::Put(blob) => blobs.insert(blob.id),
                    BlobChange::Delete(id) => blobs.remove(id),
                };
            }
            let retained = expected
                .retained()
                .into_iter()
                .map(|number| blob(number).id);
            assert_eq!(blobs, retained.collect(), "the blobs of {member}");
        }
        for (member, end) in &self.ends {
            assert_eq!(*end, End::Removed, "{member}");
            assert!(!status.members.contains_key(member), "{member} is a member");
        }
    }
}

fn add(number: u8) -> Change {
    Change::Add {
        member: id(number),
        context: Bytes::from(vec![number]),
    }
}

/// Injects random faults, then checks convergence.
fn trial(seed: u64) {
    let mut world = World::of(seed, 3);
    let mut members = 3;
    world.faults = world.rng.below(12);
    for _ in 0..300 {
        let all: Vec<_> = world.members.keys().copied().collect();
        let any =
            |rng: &mut SeededRng| all[usize::try_from(rng.below(all.len() as u64)).expect("few")];
        let one = any(&mut world.rng);
        let other = any(&mut world.rng);
        let leader = world.leader();
        match world.rng.below(40) {
            0 => world.crash(one),
            1 | 2 => world.start(one),
            3 => drop(world.partitions.insert((one, other))),
            4 => world.partitions.extend([(one, other), (other, one)]),
            5 | 6 => world.partitions.clear(),
            7 => {
                let write_latency = (world.rng.below(2) == 0).then_some(Duration::from_secs(2));
                world.members.get_mut(&one).expect("present").write_latency = write_latency;
            }
            8 if world.is_up(one) => world.step(one, Input::HandOver),
            9 if members < 7 && leader.is_some() => {
                members += 1;
                world.install(id(members), MemoryDisk::joining());
                world.begin_change(leader.expect("present"), vec![add(members)]);
            }
            10 if leader.is_some() => {
                let leader = leader.expect("present");
                let status = world.members[&leader]
                    .process
                    .as_ref()
                    .expect("up")
                    .core
                    .status();
                let promote: Vec<_> = to_promote(&status)
                    .into_iter()
                    .map(Change::Promote)
                    .collect();
                if !promote.is_empty() {
                    world.begin_change(leader, promote);
                }
            }
            11 if leader.is_some() && world.voters().len() > 2 => {
                world.begin_change(leader.expect("present"), vec![Change::Remove(one)]);
            }
            12..20 => world.read(one),
            _ => world.propose(leader.filter(|_| !seed.is_multiple_of(5)).unwrap_or(one)),
        }
        let pause = world.rng.below(120);
        world.run(pause);
    }
    world.settle();
}

#[test]
fn random_faults_preserve_agreement_and_durability() {
    let number = |name: &str, default| {
        let text = std::env::var(name).ok();
        text.map_or(default, |text| text.parse().expect("a number"))
    };
    let first = number("FIRST", 0);
    let seeds = number("SEEDS", 60);
    for seed in first..first + seeds {
        let outcome = std::panic::catch_unwind(|| trial(seed));
        if let Err(panic) = outcome {
            println!(
                "seed {seed}: FIRST={seed} SEEDS=1 cargo test -p raft-store members::random_faults"
            );
            std::panic::resume_unwind(panic);
        }
    }
}

#[test]
fn slow_disks_do_not_trigger_an_election() {
    let mut world = World::of(1, 3);
    let leader = world.leader().expect("a leader");
    let term = |world: &World| {
        world.members[&leader]
            .process
            .as_ref()
            .expect("up")
            .core
            .status()
            .term
    };
    let before = term(&world);
    for member in world.members.values_mut() {
        member.write_latency = Some(Duration::from_secs(2));
    }
    for _ in 0..10 {
        world.propose(leader);
        world.run(1900);
    }
    assert_eq!((world.leader(), term(&world)), (Some(leader), before));
    world.run(5000);
    assert!(!world.acknowledged.is_empty());
    world.settle();
}

#[test]
fn partitioned_leader_does_not_commit() {
    let mut world = World::of(2, 3);
    let leader = world.leader().expect("a leader");
    for other in world.voters() {
        world.partitions.extend([(leader, other), (other, leader)]);
    }
    world.propose(leader);
    world.run(4000);
    assert!(world.proposed.is_empty(), "the caller got a reply");
    assert_eq!(world.acknowledged.len(), 0);
    assert_ne!(world.leader(), Some(leader));
    world.settle();
}

#[test]
fn member_with_a_wiped_disk_stops_with_an_error() {
    let mut world = World::of(3, 3);
    let follower = world
        .voters()
        .into_iter()
        .find(|member| Some(*member) != world.leader());
    let follower = follower.expect("two of them");
    world.crash(follower);
    world.install(follower, MemoryDisk::joining());
    world.run(5000);
    let (ended, end) = world.ends.pop().expect("it ended");
    assert_eq!(ended, follower);
    assert!(end.to_string().contains("has lost data"), "{end}");
    let new = vec![Change::Remove(follower), add(4)];
    world.install(id(4), MemoryDisk::joining());
    world.change(new);
    world.settle();
}

#[test]
fn concurrent_membership_change_is_rejected() {
    let mut world = World::of(4, 1);
    let tickets = [2, 3].map(|number| {
        world.install(id(number), MemoryDisk::joining());
        world.begin_change(id(1), vec![add(number)])
    });
    world.run(1000);
    let replies = tickets.map(|ticket| world.changes[&ticket]);
    assert_eq!(replies, [Some(Reply::Changed), Some(Reply::Busy)]);
    let behind = world.begin_change(id(1), vec![Change::Promote(id(3))]);
    world.run(100);
    let reply = world.changes[&behind];
    assert!(matches!(reply, Some(Reply::Refused(_))), "{reply:?}");
    world.change(vec![add(3)]);
    world.settle();
}

#[test]
fn new_member_catches_up() {
    let mut world = World::new(5);
    world.run(100);
    for _ in 0..100 {
        world.propose(id(1));
        world.run(20);
    }
    world.install(id(2), MemoryDisk::joining());
    world.change(vec![add(2)]);
    let process = world.members[&id(2)].process.as_ref().expect("up");
    assert_eq!(process.commands.0.len(), 100);
    world.settle();
}
