//! Proposals that arrive during a commit share the next one. Two real stores run step by step, on a clock of the test.

use std::cell::Cell;
use std::io;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use crate::journal::{Journal, command};
use bytes::Bytes;
use raft_store::{
    Change, Disk as _, MemberId, MemoryDisk, Message, Options, Pending, Stepper, Store,
};

const MEMBERS: [MemberId; 2] = [MemberId([1; 16]), MemberId([2; 16])];

thread_local! {
    static NOW: Cell<Instant> = Cell::new(tokio::time::Instant::now().into_std());
}

fn now() -> Instant {
    NOW.get()
}

fn deadline() -> Instant {
    now() + Duration::from_secs(60)
}

fn tick() {
    NOW.set(now() + Options::new(now).tick);
}

struct Member {
    store: Store<Journal>,
    stepper: Option<Stepper<Journal, MemoryDisk>>,
    disk: MemoryDisk,
    sent: Receiver<Message>,
    /// The number of new entries on the disk after each step that added some.
    batches: Vec<u64>,
}

impl Member {
    fn open(id: MemberId, disk: MemoryDisk) -> io::Result<Self> {
        let (network, sent) = sync_channel(1024);
        let send = move |message| network.try_send(message).is_ok();
        let (store, stepper) = Store::open_stepped_with(
            id,
            Journal::default(),
            disk.clone(),
            send,
            Options::new(now),
        )?;
        Ok(Self {
            store,
            stepper: Some(stepper),
            disk,
            sent,
            batches: Vec::new(),
        })
    }

    fn step(&mut self) {
        let before = self.last_index();
        self.stepper = self.stepper.take().map(|it| it.turn().expect("it runs"));
        let added = self.last_index().saturating_sub(before);
        self.batches.extend((added > 0).then_some(added));
    }

    fn last_index(&mut self) -> u64 {
        let stored = self.disk.load().expect("it loads");
        let snapshot = stored.snapshot.map_or(0, |it| it.index);
        stored.entries.last().map_or(snapshot, |it| it.index)
    }

    async fn receive_from(&mut self, other: &Self) {
        for message in other.sent.try_iter() {
            self.store.deliver(message).await.expect("it runs");
            self.step();
        }
    }

    /// Proposes commands, each in a step of its own.
    async fn propose(&mut self, count: u64) -> Vec<Pending<Journal>> {
        let mut pending = Vec::new();
        for number in 0..count {
            let place = self.store.place(deadline()).await.expect("a slot");
            let proposed = self
                .store
                .propose_at(place, [0; 16], command(0, number), Vec::new());
            pending.push(proposed.expect("it is queued"));
            self.step();
        }
        pending
    }
}

async fn exchange(leader: &mut Member, follower: &mut Member) {
    for _ in 0..4 {
        leader.step();
        follower.step();
        follower.receive_from(leader).await;
        leader.receive_from(follower).await;
    }
}

/// Returns a leader and a follower that both vote.
async fn pair() -> (Member, Member) {
    let mut leader = Member::open(MEMBERS[0], MemoryDisk::new()).expect("it opens");
    let mut follower = Member::open(MEMBERS[1], MemoryDisk::joining()).expect("it opens");
    let store = leader.store.clone();
    let member = MEMBERS[1];
    let context = Bytes::new();
    for change in [Change::Add { member, context }, Change::Promote(member)] {
        let running = async {
            for _ in 0..50 {
                tokio::task::yield_now().await;
                tick();
                exchange(&mut leader, &mut follower).await;
            }
        };
        let (changed, ()) = tokio::join!(store.change(vec![change], deadline()), running);
        changed.expect("it is committed");
    }
    leader.batches.clear();
    follower.batches.clear();
    (leader, follower)
}

#[tokio::test]
async fn proposals_during_a_commit_share_one_write_on_each_member() {
    let (mut leader, mut follower) = pair().await;
    let pending = leader.propose(10).await;
    assert_eq!(leader.batches, [1], "the first one does not wait");
    exchange(&mut leader, &mut follower).await;
    assert_eq!(leader.batches, [1, 9]);
    assert_eq!(follower.batches, [1, 9]);
    for proposal in pending {
        proposal.outcome().await.expect("it is committed");
    }
}

#[tokio::test]
async fn a_slow_commit_delays_the_next_batch_until_it_is_full_or_a_tick_passes() {
    let (mut leader, _follower) = pair().await;
    let limit = Options::new(now).batch as u64;
    let _pending = leader.propose(limit + 4).await;
    assert_eq!(leader.batches, [1, limit]);
    tick();
    leader.step();
    assert_eq!(leader.batches, [1, limit, 3]);
}
