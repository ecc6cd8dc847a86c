//! Tells the switches of networks that cross hosts what has changed: nodes, names and addresses.
//!
//! A network is due when its record, its containers or its nodes have changed, when a term begins, and every few minutes. What
//! changes together is told together. A switch that already has its configuration is left alone.
//!
//! A task that is to stop is taken out of its services' addresses first (`until_told`).
//!
//! **Invariant**: a switch that missed something is told again, whoever leads then.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, Key, NetworkId};
use flotilla_planner::overlay::Answer;
use flotilla_planner::overlay::protocol::Order;
use flotilla_runtime::clock;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::Networks;
use crate::leader::term::Term;
use crate::networks::DefaultOptions;
use crate::networks::redirects::{Redirects, Target};
use crate::networks::switch_round::{Round, Update};
use crate::networks::switch_updates::{Known, Next, SwitchesTold};

/// The time for which changes are collected.
const TOGETHER: Duration = Duration::from_millis(50);
/// Time limit for a switch to take its configuration.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pause before a switch is told again that did not answer.
const TELL_AGAIN: Duration = Duration::from_secs(2);
/// The pause before another look whether all nodes of a network have listed their containers.
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// How long `network connect` and `disconnect` wait until the container resolves the right names.
const NAMES_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of `resolv.conf` files that are rewritten at once.
const CONCURRENT_REDIRECTS: usize = 16;

/// The networks whose switches may have to be told something.
#[derive(Debug, Default)]
pub(crate) struct SwitchesDue {
    open: Mutex<Open>,
    wake: Notify,
    told: Notify,
    redirects: Mutex<Redirects>,
    pub(crate) default_options: DefaultOptions,
}

#[derive(Debug, Default)]
struct Open {
    due: BTreeSet<NetworkId>,
    /// The number of switches of each network that are being told something.
    telling: BTreeMap<NetworkId, usize>,
}

impl SwitchesDue {
    pub(crate) fn add(&self, network: NetworkId) {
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
    pub(crate) async fn until_told(&self, networks: &[NetworkId]) {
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

/// A rewrite of a container's `resolv.conf`.
struct Rewrite {
    network: NetworkId,
    container: ContainerId,
    host: Arc<Host>,
    target: Target,
}

impl Networks {
    /// Tells switches, and points containers at them, until the term ends. None of them waits for another one.
    pub(crate) async fn tell_switches(self: Arc<Self>, term: Arc<Term>) {
        let mut told = SwitchesTold::default();
        // A configuration of an earlier term may still arrive, and the state's time does not advance without a commit.
        let first_revision = u64::try_from(clock::now().as_millisecond()).unwrap_or_default();
        let permits = Semaphore::new(CONCURRENT_REDIRECTS);
        let (mut under_way, mut rewriting) = (FuturesUnordered::new(), FuturesUnordered::new());
        let retry = |network| {
            let again = clock::deadline(TELL_AGAIN);
            term.queue.add_at(Key::Network(network), again);
        };
        // The wait for due networks is not restarted when something else ends.
        let mut next = Box::pin(term.switches.next());
        loop {
            tokio::select! {
                biased;
                due = &mut next => {
                    next = Box::pin(term.switches.next());
                    let mut round = Round::default();
                    for id in self.known_networks(&term, &mut round, &due) {
                        for mut one in self.core.view(|view| round.updates(view, id)) {
                            let Some(host) = self.core.fleet.host(&one.node) else { continue };
                            let revision = one.configuration.revision.max(first_revision);
                            if let Some(revision) = told.begin(one.switch, one.content, revision) {
                                one.configuration.revision = revision;
                                term.switches.begin(id);
                                under_way.push(self.tell(host, one));
                            }
                        }
                        for one in self.rewrites(&term, &mut round, id) {
                            term.switches.begin(id);
                            rewriting.push(self.rewrite(one, &permits));
                        }
                    }
                    due.into_iter().for_each(|network| term.switches.end(network));
                    self.core.view(|view| told.retain(|switch| view.inventory.switches.contains(switch)));
                }
                Some((one, known)) = under_way.next() => {
                    match told.end(one.switch, known) {
                        Next::Rest => {}
                        Next::Tell => term.switches.add(one.network),
                        Next::TellLater => retry(one.network),
                    }
                    term.switches.end(one.network);
                }
                Some((one, has_succeeded)) = rewriting.next() => {
                    term.switches.redirects.lock().end(one.network, one.container, has_succeeded);
                    match has_succeeded {
                        // The target may have changed meanwhile.
                        true => term.switches.add(one.network),
                        false => retry(one.network),
                    }
                    term.switches.end(one.network);
                }
            }
        }
    }

    /// Waits until a container resolves the names of the networks that it is in now. `before` is its state before the change.
    pub async fn until_names_follow(&self, before: &Container) {
        let now = self.core.fleet.inventory.get(&before.id);
        let Some(now) = now.filter(|now| now.state.is_up()) else {
            return;
        };
        let memberships = before.crossing.iter().chain(&now.crossing);
        let networks: Vec<_> = memberships.map(|membership| membership.network).collect();
        let term = self.core.term();
        let _ = tokio::time::timeout(NAMES_TIMEOUT, term.switches.until_told(&networks)).await;
    }

    /// The containers that could not be pointed at a network's switches. Only the leader knows them.
    pub fn failed_redirects(&self, network: NetworkId) -> Vec<ContainerId> {
        self.core.term().switches.redirects.lock().failed(network)
    }

    /// The networks of a round. Requeues those of which some containers are not known yet.
    fn known_networks(
        &self,
        term: &Term,
        round: &mut Round,
        due: &BTreeSet<NetworkId>,
    ) -> BTreeSet<NetworkId> {
        let mut networks = self.core.view(|view| round.with_resolvers(view, due));
        networks.retain(|id| {
            let is_known = self.core.view(|view| round.is_known(view, *id));
            if !is_known {
                let again = clock::deadline(LOOK_AGAIN);
                term.queue.add_at(Key::Network(*id), again);
            }
            is_known
        });
        networks
    }

    /// The rewrites that begin now for a network.
    fn rewrites(&self, term: &Term, round: &mut Round, network: NetworkId) -> Vec<Rewrite> {
        let redirected = term.switches.redirects.lock().of(network);
        let targets = self
            .core
            .view(|view| round.redirects(view, network, redirected));
        let rewrite = |(container, target): (ContainerId, Option<Target>)| {
            let Some(target) = target else {
                term.switches.redirects.lock().forget(network, container);
                return None;
            };
            let node = self.core.fleet.inventory.get(&container)?.host.id;
            let host = self.core.fleet.host(&node).filter(|host| host.is_up())?;
            let mut redirects = term.switches.redirects.lock();
            let is_due = redirects.begin(network, container, &target);
            is_due.then_some(Rewrite {
                network,
                container,
                host,
                target,
            })
        };
        targets.into_iter().filter_map(rewrite).collect()
    }

    async fn rewrite(&self, one: Rewrite, permits: &Semaphore) -> (Rewrite, bool) {
        let _permit = permits.acquire().await;
        let (container, node) = (one.container, &one.host.info.name);
        let written = self.set_name_servers(&one.host, container, &one.target.servers);
        let written = Box::pin(written).await;
        if let Err(error) = &written {
            tracing::warn!(%container, %node, %error, "failed to update a container's name servers");
        }
        (one, written.is_ok())
    }

    /// Tells one switch, and says what it is known to have then. That is `None` if another manager tells it by now.
    async fn tell(&self, host: Arc<Host>, one: Update) -> (Update, Option<Known>) {
        let revision = one.configuration.revision;
        let unknown = |revision| Known {
            revision,
            content: None,
        };
        let node = &host.info.name;
        let known = match say(&host, &one).await {
            Ok(Answer::Taken) => Some(Known {
                revision,
                content: Some(one.content),
            }),
            // Either another manager leads by now, or the time of the log was set back.
            Ok(Answer::Later(revision)) => {
                tracing::debug!(%node, revision, "a switch has a later configuration");
                let leads = self.core.has_caught_up().await
                    && self.core.store.status().borrow().is_leader();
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

/// The configuration, and a question whose answer shows that it was read. They begin with an end of line, because an earlier
/// connection may have ended in the midst of one.
fn lines(one: &Update) -> String {
    let configure = Order::Configure(Box::new(one.complete()));
    let orders = [configure, Order::Report].map(|order| {
        let order = serde_json::to_string(&order).expect("an order is plain data");
        order + "\n"
    });
    format!("\n{}", orders.concat())
}

async fn say(host: &Host, one: &Update) -> Result<Answer, flotilla_engine::Error> {
    let lines = lines(one);
    let answer = |said: &[u8]| Answer::read(said, one.configuration.revision);
    let saying = host.say(one.switch, &lines, answer);
    host.within(PATIENCE, saying).await
}
