//! The network between managers, with message loss, delay, duplication and partitions; and membership changes.
//!
//! **Invariant**: no message passes a link in a direction that is cut.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use flotilla_model::ManagerId;
use flotilla_runtime::clock;
use flotilla_state::{Cluster, FEATURE_LEVEL};
use flotilla_transport::{Dial, DialFuture};
use raft_store::sim::SeededRng;
use raft_store::{Change, MemberId, Message, Peer, Role, Status, Store, Transport, to_promote};

use crate::faults::{Effect, FaultLog};
use crate::network::Handle;
use crate::steps::Incarnation;
use crate::world::World;

/// The interval between membership checks.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The timeout of a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The links between managers.
#[derive(Debug)]
pub(super) struct PeerLinks(Mutex<State>);

#[derive(Debug)]
struct State {
    rng: SeededRng,
    /// The cut links, as (sender, receiver).
    cut: BTreeSet<(ManagerId, ManagerId)>,
    /// The percentage of messages that are lost. The same share is duplicated.
    faults: u64,
    /// The connections for requests between managers.
    connections: Vec<Handle>,
}

impl PeerLinks {
    pub(super) fn new(seed: u64) -> Self {
        Self(Mutex::new(State {
            rng: SeededRng::new(seed.wrapping_mul(77).wrapping_add(7)),
            cut: BTreeSet::new(),
            faults: 0,
            connections: Vec::new(),
        }))
    }

    /// Sets the percentage of lost messages, and of duplicated ones.
    pub(super) fn set_faults(&self, percent: u64) {
        self.lock().faults = percent;
    }

    /// Cuts the link from one manager to another.
    pub(super) fn cut(&self, from: ManagerId, to: ManagerId) {
        self.lock().cut.insert((from, to));
    }

    /// Resets the open connections, which a cut does not affect.
    pub(super) fn reset_connections(&self) {
        let connections = std::mem::take(&mut self.lock().connections);
        connections.iter().for_each(Handle::reset);
    }

    fn opened(&self, connection: Handle) {
        let connections = &mut self.lock().connections;
        connections.retain(|it| !it.is_gone());
        connections.push(connection);
    }

    /// Clears all cuts and message faults.
    pub(super) fn heal(&self) {
        let mut state = self.lock();
        state.cut.clear();
        state.faults = 0;
    }

    fn is_open(&self, from: ManagerId, to: ManagerId) -> bool {
        !self.lock().cut.contains(&(from, to))
    }

    /// Returns the delay of each delivered copy of a message. Empty if it is lost.
    fn delays(&self, from: ManagerId, to: ManagerId, log: &FaultLog) -> Vec<Duration> {
        let mut state = self.lock();
        if state.cut.contains(&(from, to)) {
            log.count(Effect::PartitionedManagers);
            return Vec::new();
        }
        let faults = state.faults;
        let copies = match state.rng.below(100) {
            roll if roll < faults => 0,
            roll if roll < 2 * faults => 2,
            _ => 1,
        };
        if copies != 1 {
            log.count(Effect::DisturbedMessage);
        }
        let longest = if faults > 0 { 40 } else { 3 };
        let delay = |_| Duration::from_millis(1 + state.rng.below(longest));
        (0..copies).map(delay).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl World {
    /// Returns the transport for a manager's outgoing Raft messages.
    pub(super) fn transport(
        self: &Arc<Self>,
        number: usize,
        incarnation: &Arc<Incarnation>,
    ) -> impl Transport {
        let world = Arc::downgrade(self);
        let incarnation = Arc::clone(incarnation);
        let from = self.member(number);
        move |message: Message| {
            let Some(world) = world.upgrade().filter(|_| !incarnation.is_over()) else {
                return false;
            };
            let to = ManagerId::from_bytes(message.to.0);
            for delay in world.peer_links.delays(from, to, &world.steps.faults) {
                let message = message.clone();
                let carrier = Arc::clone(&world);
                world.spawn(async move {
                    tokio::time::sleep(delay).await;
                    if let Some(store) = carrier.store_of(to) {
                        // Messages to a stopped store are dropped.
                        let _ = store.deliver(message).await;
                    }
                });
            }
            true
        }
    }

    /// Returns a manager's dialer for its peers.
    pub(super) fn peer_dialer(
        self: &Arc<Self>,
        number: usize,
        incarnation: &Arc<Incarnation>,
    ) -> Arc<dyn flotilla_transport::PeerDialer> {
        Arc::new(Peers {
            world: Arc::downgrade(self),
            from: self.member(number),
            incarnation: Arc::clone(incarnation),
        })
    }

    /// Removes replaced managers, and adds and promotes new ones, until the membership has converged.
    pub(super) async fn reconcile_members(self: Arc<Self>) {
        while !self.has_full_membership() {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.change_members(|status| next_changes(status, &self.members()))
                .await;
        }
    }

    /// Replaces a manager by a new one. It is removed while it runs, or after it was lost with its disk.
    pub(super) async fn replace_manager(self: &Arc<Self>, number: usize, is_lost: bool) {
        let old = self.member(number);
        let incarnation = self.retire(number);
        let how = if is_lost { "lost" } else { "removed" };
        self.steps
            .print(format!("manager {} is {how} for good", number + 1));
        if !is_lost {
            let member = MemberId(*old.as_bytes());
            // A leader does not remove itself.
            let removal = |status: &Status| {
                Vec::from_iter((status.member != member).then_some(Change::Remove(member)))
            };
            self.change_members(removal).await;
            tokio::time::sleep(CHANGE_TIMEOUT).await;
        }
        incarnation.end();
        while self.member(number) == old && self.fatal_error().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.spawn(Arc::clone(self).reconcile_members());
    }

    /// Transfers leadership to another manager.
    pub(super) async fn step_down(&self) {
        let leads = |store: &Store<Cluster>| store.status().borrow().is_leader();
        let leader = self.stores().find(leads);
        if let Some(leader) = leader
            && leader.hand_over(clock::deadline(CHANGE_TIMEOUT)).await
        {
            self.steps.print("the leader steps down".to_owned());
        }
    }

    /// Returns true if every manager sees exactly the current managers as members. All must be voters, except one if
    /// their number is even.
    pub(super) fn has_full_membership(&self) -> bool {
        let all = self.members();
        let knows = |store: &Store<Cluster>| {
            let status = store.status().borrow().clone();
            let is_learner = |peer: &&Peer| peer.role != Role::Voter;
            let learners = status.members.values().filter(is_learner).count();
            let is_even = all.len().is_multiple_of(2);
            !status.changing && status.members.keys().eq(&all) && learners <= usize::from(is_even)
        };
        self.stores().filter(knows).count() == all.len()
    }

    /// Proposes membership changes on the leader, if there is one.
    async fn change_members(&self, decide: impl FnOnce(&Status) -> Vec<Change>) {
        let leader = self
            .stores()
            .find(|store| store.status().borrow().is_leader());
        let Some(store) = leader else { return };
        let status = store.status().borrow().clone();
        let changes = decide(&status);
        if !changes.is_empty() {
            // A failed change is retried later.
            let _ = store.change(changes, clock::deadline(CHANGE_TIMEOUT)).await;
        }
    }

    fn members(&self) -> BTreeSet<MemberId> {
        let id = |number| MemberId(*self.member(number).as_bytes());
        (0..self.managers()).map(id).collect()
    }

    fn stores(&self) -> impl Iterator<Item = Store<Cluster>> {
        (0..self.managers()).filter_map(|number| self.store_of(self.member(number)))
    }
}

/// Returns the next changes towards a cluster with exactly these voters.
fn next_changes(status: &Status, all: &BTreeSet<MemberId>) -> Vec<Change> {
    if let Some(gone) = status.members.keys().find(|id| !all.contains(id)) {
        return vec![Change::Remove(*gone)];
    }
    if let Some(&member) = all.iter().find(|id| !status.members.contains_key(id)) {
        let context = bytes::Bytes::new();
        return vec![Change::Add { member, context }];
    }
    to_promote(status)
        .into_iter()
        .map(Change::Promote)
        .collect()
}

/// One manager's dialer for its peers.
#[derive(Debug, Clone)]
struct Peers {
    world: Weak<World>,
    from: ManagerId,
    incarnation: Arc<Incarnation>,
}

impl flotilla_transport::PeerDialer for Peers {
    fn dial(self: Arc<Self>, manager: ManagerId) -> Arc<dyn Dial> {
        Arc::new(PeerDial {
            others: Arc::unwrap_or_clone(self),
            to: manager,
        })
    }

    fn feature_level(&self) -> u32 {
        FEATURE_LEVEL
    }

    fn addresses(&self) -> Vec<Ipv4Addr> {
        Vec::new()
    }
}

#[derive(Debug)]
struct PeerDial {
    others: Peers,
    to: ManagerId,
}

impl Dial for PeerDial {
    fn dial(&self) -> DialFuture {
        let others = self.others.clone();
        let to = self.to;
        Box::pin(async move {
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let world = others.world.upgrade().ok_or_else(refused)?;
            let is_open = world.peer_links.is_open(others.from, to)
                && world.peer_links.is_open(to, others.from);
            let end = is_open
                .then(|| world.connect_peer(others.from, to))
                .flatten();
            let end = end.ok_or_else(refused)?;
            world.peer_links.opened(end.handle());
            Ok(Box::new(end.of(&others.incarnation)) as flotilla_transport::Connection)
        })
    }
}
