//! Tells the switches of networks that cross hosts what has changed: nodes, names and addresses.
//!
//! A network is due when its record, its containers or its nodes have changed, when a term begins, and every few minutes. What
//! changes together is told together. A switch that already has its configuration is left alone.
//!
//! A task that is to stop is taken out of its services' addresses first (`until_told`).
//!
//! **Invariant**: a switch that missed something is told again, whoever leads then.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;

use super::Manager;
use super::switches_told::{Known, Next, SwitchesTold};
use super::term::Term;
use crate::clock;
use crate::engine::{self, Host};
use crate::model::{ContainerId, NetworkId};
use crate::overlay::Answer;
use crate::overlay::protocol::{Configuration, Member, Order, VirtualAddress};
use crate::reconcile::Key;
use crate::view::members;

/// The time for which changes are collected.
const TOGETHER: Duration = Duration::from_millis(50);
/// Time limit for a switch to take its configuration.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pause before a switch is told again that did not answer.
const TELL_AGAIN: Duration = Duration::from_secs(2);
/// The pause before another look whether all nodes of a network have listed their containers.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The networks whose switches may have to be told something.
#[derive(Debug, Default)]
pub(super) struct SwitchesDue {
    open: Mutex<Open>,
    wake: Notify,
    told: Notify,
}

#[derive(Debug, Default)]
struct Open {
    due: BTreeSet<NetworkId>,
    /// The number of switches of each network that are being told something.
    telling: BTreeMap<NetworkId, usize>,
}

impl SwitchesDue {
    pub(super) fn add(&self, network: NetworkId) {
        self.open.lock().due.insert(network);
        self.wake.notify_one();
    }

    async fn next(&self) -> BTreeSet<NetworkId> {
        while self.open.lock().due.is_empty() {
            self.wake.notified().await;
        }
        tokio::time::sleep(TOGETHER).await;
        let mut open = self.open.lock();
        let due = std::mem::take(&mut open.due);
        for network in &due {
            *open.telling.entry(*network).or_default() += 1;
        }
        due
    }

    fn begin(&self, network: NetworkId) {
        *self.open.lock().telling.entry(network).or_default() += 1;
    }

    fn end(&self, network: NetworkId) {
        let mut open = self.open.lock();
        let left = open.telling.get(&network).map_or(0, |telling| telling - 1);
        match left {
            0 => open.telling.remove(&network),
            some => open.telling.insert(network, some),
        };
        self.told.notify_waiters();
    }

    /// Waits until all switches of these networks that answer know what is so now.
    pub(super) async fn until_told(&self, networks: &[NetworkId]) {
        networks.iter().for_each(|network| self.add(*network));
        loop {
            let told = self.told.notified();
            tokio::pin!(told);
            // Before the look, so that no news is missed.
            told.as_mut().enable();
            let is_open = |open: &Open, id| open.due.contains(id) || open.telling.contains_key(id);
            let is_told = |open: &Open| !networks.iter().any(|id| is_open(open, id));
            if is_told(&self.open.lock()) {
                return;
            }
            told.await;
        }
    }
}

/// What all switches of a network have to know.
#[derive(Debug, Serialize)]
struct Shared {
    members: Vec<Member>,
    virtual_addresses: Vec<VirtualAddress>,
}

/// What one switch is told.
struct Telling {
    network: NetworkId,
    switch: ContainerId,
    host: Arc<Host>,
    /// Without what all switches of the network share.
    configuration: Configuration,
    shared: Arc<Shared>,
    /// The hash of both, without the revision.
    content: u64,
}

impl Manager {
    /// Tells switches until the term ends. None of them waits for another one.
    pub(super) async fn tell_switches(self: Arc<Self>, term: Arc<Term>) {
        let mut told = SwitchesTold::default();
        let mut under_way = FuturesUnordered::new();
        loop {
            tokio::select! {
                mut networks = term.switches.next() => {
                    let begun = networks.clone();
                    self.put_off_unknown(&term, &mut networks);
                    let all = networks.iter().flat_map(|id| self.tellings(*id));
                    for mut one in all {
                        let revision = one.configuration.revision;
                        if let Some(revision) = told.begin(one.switch, one.content, revision) {
                            one.configuration.revision = revision;
                            term.switches.begin(one.network);
                            under_way.push(self.tell(one));
                        }
                    }
                    begun.into_iter().for_each(|network| term.switches.end(network));
                    self.view(|view| told.retain(|switch| view.inventory.switches.contains(switch)));
                }
                Some((one, known)) = under_way.next() => {
                    match told.end(one.switch, known) {
                        Next::Rest => {}
                        Next::Tell => term.switches.add(one.network),
                        Next::TellLater => {
                            let again = clock::deadline(TELL_AGAIN);
                            term.queue.add_at(Key::Network(one.network), again);
                        }
                    }
                    term.switches.end(one.network);
                }
            }
        }
    }

    /// Leaves out networks of which some containers are not known yet: their names would disappear everywhere.
    fn put_off_unknown(&self, term: &Term, networks: &mut BTreeSet<NetworkId>) {
        networks.retain(|id| {
            let is_known = self.view(|view| view.knows_members(*id));
            if !is_known {
                let again = clock::deadline(LOOK_AGAIN);
                term.queue.add_at(Key::Network(*id), again);
            }
            is_known
        });
    }

    /// What the running switches of a network have to know now.
    fn tellings(&self, id: NetworkId) -> Vec<Telling> {
        let (shared, known) = self.view(|view| {
            let located = view.located(id);
            let network = view.cluster.network(id);
            let nodes = network.into_iter().flat_map(|network| {
                let nodes = view.cluster.network_nodes(id);
                nodes.map(move |node| (network, node))
            });
            let known = nodes.filter_map(|(network, node)| {
                let switch = view.inventory.switches.of(node, id)?.id;
                // One with other addresses than its node has now goes on as it is.
                view.network_part(network, node)?;
                let known = view.configuration_without_members(network, node, &located)?;
                view.is_up(node).then_some((node, switch, known))
            });
            let known: Vec<_> = known.collect();
            let shared = Shared {
                members: members(&located),
                virtual_addresses: view.virtual_addresses(id),
            };
            (Arc::new(shared), known)
        });
        let same = hash(&*shared);
        let telling = |(node, switch, configuration)| {
            Some(Telling {
                network: id,
                switch,
                host: self.fleet.host(&node)?,
                content: content(&configuration, same),
                configuration,
                shared: Arc::clone(&shared),
            })
        };
        known.into_iter().filter_map(telling).collect()
    }

    /// Tells one switch, and says what it is known to have then. That is `None` if another manager tells it by now.
    async fn tell(&self, one: Telling) -> (Telling, Option<Known>) {
        let revision = one.configuration.revision;
        let unknown = |revision| Known {
            revision,
            content: None,
        };
        let node = &one.host.info.name;
        let known = match say(&one).await {
            Ok(Answer::Taken) => Some(Known {
                revision,
                content: Some(one.content),
            }),
            // Either another manager leads by now, or the time of the log was set back.
            Ok(Answer::Later(revision)) => {
                tracing::debug!(%node, revision, "a switch has a later configuration");
                let leads = self.has_caught_up().await && self.store.status().borrow().is_leader();
                leads.then(|| unknown(revision))
            }
            Err(error) => {
                tracing::debug!(%node, %error, "a switch could not be told what has changed");
                Some(unknown(revision))
            }
        };
        (one, known)
    }
}

fn content(configuration: &Configuration, shared: u64) -> u64 {
    let own = Configuration {
        revision: 0,
        ..configuration.clone()
    };
    hash(&(own, shared))
}

fn hash(value: &(impl Serialize + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    serde_json::to_string(value).ok().hash(&mut hasher);
    hasher.finish()
}

/// The configuration, and a question whose answer shows that it was read. They begin with an end of line, because an earlier
/// connection may have ended in the midst of one.
fn lines(one: &Telling) -> String {
    let configure = Order::Configure(Box::new(Configuration {
        members: one.shared.members.clone(),
        virtual_addresses: one.shared.virtual_addresses.clone(),
        ..one.configuration.clone()
    }));
    let orders = [configure, Order::Report].map(|order| {
        let order = serde_json::to_string(&order).expect("an order is plain data");
        order + "\n"
    });
    format!("\n{}", orders.concat())
}

async fn say(one: &Telling) -> Result<Answer, engine::Error> {
    let lines = lines(one);
    let answer = |said: &[u8]| Answer::read(said, one.configuration.revision);
    let saying = one.host.say(one.switch, &lines, answer);
    one.host.within(PATIENCE, saying).await
}
