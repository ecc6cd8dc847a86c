//! Sends changes of nodes, names and addresses to overlay switches.
//!
//! A network is queued when its record, containers or nodes change, when a term begins, and every few minutes. Changes
//! are batched, and up-to-date switches are skipped.
//!
//! A stopping task is first removed from its services' virtual addresses (`until_updated`).
//!
//! **Invariant**: a missed update is resent, even after a leader change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_engine::Host;
use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, Key, NetworkId};
use flotilla_planner::overlay::ConfigResponse;
use flotilla_protocol::SwitchRequest;
use flotilla_runtime::clock;
use flotilla_runtime::wait::wait_until;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::Networks;
use crate::leader::term::Term;
use crate::networks::DefaultOptions;
use crate::networks::redirects::{Redirects, Target};
use crate::networks::switch_round::{Round, Update};
use crate::networks::switch_updates::{Known, Next, UpdateTracker};

/// The name in the list of background tasks.
const TASK_NAME: &str = "switches";
/// How long changes are batched.
const BATCH_WINDOW: Duration = Duration::from_millis(50);
/// Timeout for a switch to take its configuration.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before an unacknowledged update is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The interval between checks that all nodes of a network are synced.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long `network connect` and `disconnect` wait until the container resolves the right names.
const NAMES_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of `resolv.conf` files that are rewritten at once.
const CONCURRENT_REDIRECTS: usize = 16;

/// The networks whose switches may need an update.
#[derive(Debug, Default)]
pub(crate) struct SwitchQueue {
    open: Mutex<Open>,
    wake: Notify,
    updates: Notify,
    redirects: Mutex<Redirects>,
    pub(crate) default_options: DefaultOptions,
}

#[derive(Debug, Default)]
struct Open {
    due: BTreeSet<NetworkId>,
    /// The number of updates in progress for each network.
    updating: BTreeMap<NetworkId, usize>,
}

impl SwitchQueue {
    pub(crate) fn add(&self, network: NetworkId) {
        self.open.lock().due.insert(network);
        self.wake.notify_waiters();
    }

    async fn next(&self) -> BTreeSet<NetworkId> {
        wait_until(|| self.wake.notified(), || !self.open.lock().due.is_empty()).await;
        tokio::time::sleep(BATCH_WINDOW).await;
        let mut open = self.open.lock();
        let due = std::mem::take(&mut open.due);
        for network in &due {
            *open.updating.entry(*network).or_default() += 1;
        }
        due
    }

    fn begin(&self, network: NetworkId) {
        *self.open.lock().updating.entry(network).or_default() += 1;
    }

    fn end(&self, network: NetworkId) {
        let mut open = self.open.lock();
        let left = open
            .updating
            .get(&network)
            .map_or(0, |updating| updating - 1);
        match left {
            0 => open.updating.remove(&network),
            some => open.updating.insert(network, some),
        };
        self.updates.notify_waiters();
    }

    /// Waits until all responsive switches of these networks are up to date.
    pub(crate) async fn until_updated(&self, networks: &[NetworkId]) {
        networks.iter().for_each(|network| self.add(*network));
        let is_open = |open: &Open, id| open.due.contains(id) || open.updating.contains_key(id);
        let is_updated = |open: &Open| !networks.iter().any(|id| is_open(open, id));
        wait_until(|| self.updates.notified(), || is_updated(&self.open.lock())).await;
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
    /// Concurrently updates switches and points containers at them, until the term ends.
    pub(crate) async fn update_switches(self: Arc<Self>, term: Arc<Term>) {
        self.core.background.register(TASK_NAME);
        let mut updates = UpdateTracker::default();
        // A configuration of an earlier term may still arrive, and the state's time does not advance without a commit.
        let first_revision = u64::try_from(clock::now().as_millisecond()).unwrap_or_default();
        let permits = Semaphore::new(CONCURRENT_REDIRECTS);
        let (mut in_progress, mut rewriting) = (FuturesUnordered::new(), FuturesUnordered::new());
        let retry = |network| {
            let again = clock::deadline(RETRY_DELAY);
            term.reconciler.queue.add_at(Key::Network(network), again);
        };
        // The wait for due networks is not restarted when something else ends.
        let mut next = Box::pin(term.networks.switches.next());
        loop {
            tokio::select! {
                biased;
                due = &mut next => {
                    next = Box::pin(term.networks.switches.next());
                    let mut round = Round::default();
                    for id in self.known_networks(&term, &mut round, &due) {
                        for mut one in self.core.view(|view| round.updates(view, id)) {
                            let Some(host) = self.core.fleet.host(&one.node) else { continue };
                            let revision = one.configuration.revision.max(first_revision);
                            if let Some(revision) = updates.begin(one.switch, one.content, revision) {
                                one.configuration.revision = revision;
                                term.networks.switches.begin(id);
                                in_progress.push(self.update_switch(host, one));
                            }
                        }
                        for one in self.rewrites(&term, &mut round, id) {
                            term.networks.switches.begin(id);
                            rewriting.push(self.rewrite(one, &permits));
                        }
                    }
                    due.into_iter().for_each(|network| term.networks.switches.end(network));
                    self.core.view(|view| updates.retain(|switch| view.inventory.switches.contains(switch)));
                }
                Some((one, known)) = in_progress.next() => {
                    // A switch that only needs a higher revision gets it before anyone stops waiting for the update.
                    let is_ahead = known.is_some_and(|it| it.revision > one.configuration.revision);
                    match updates.end(one.switch, known) {
                        Next::Idle => {}
                        Next::SendAgain => term.networks.switches.add(one.network),
                        Next::RetryLater if is_ahead => term.networks.switches.add(one.network),
                        Next::RetryLater => retry(one.network),
                    }
                    term.networks.switches.end(one.network);
                }
                Some((one, has_succeeded)) = rewriting.next() => {
                    term.networks.switches.redirects.lock().end(one.network, one.container, has_succeeded);
                    match has_succeeded {
                        // The target may have changed meanwhile.
                        true => term.networks.switches.add(one.network),
                        false => retry(one.network),
                    }
                    term.networks.switches.end(one.network);
                }
            }
        }
    }

    /// Waits until a container resolves the names of the networks that it is in now. `before` is its state before the change.
    pub async fn until_dns_updated(&self, before: &Container) {
        let now = self.core.fleet.inventory.get(&before.id);
        let Some(now) = now.filter(|now| now.state.is_up()) else {
            return;
        };
        let memberships = before
            .overlay_memberships
            .iter()
            .chain(&now.overlay_memberships);
        let networks: Vec<_> = memberships.map(|membership| membership.network).collect();
        let term = self.core.term();
        let _ = tokio::time::timeout(
            NAMES_TIMEOUT,
            term.networks.switches.until_updated(&networks),
        )
        .await;
    }

    /// Returns the containers that could not be pointed at a network's switches. Only the leader knows them.
    pub fn failed_redirects(&self, network: NetworkId) -> Vec<ContainerId> {
        self.core
            .term()
            .networks
            .switches
            .redirects
            .lock()
            .failed(network)
    }

    /// Returns the networks of a round. Requeues those of which some containers are not known yet.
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
                let again = clock::deadline(POLL_INTERVAL);
                term.reconciler.queue.add_at(Key::Network(*id), again);
            }
            is_known
        });
        networks
    }

    /// Returns the rewrites that begin now for a network.
    fn rewrites(&self, term: &Term, round: &mut Round, network: NetworkId) -> Vec<Rewrite> {
        let redirected = term.networks.switches.redirects.lock().of(network);
        let targets = self
            .core
            .view(|view| round.redirects(view, network, redirected));
        let rewrite = |(container, target): (ContainerId, Option<Target>)| {
            let Some(target) = target else {
                term.networks
                    .switches
                    .redirects
                    .lock()
                    .forget(network, container);
                return None;
            };
            let node = self.core.fleet.inventory.get(&container)?.host.id;
            let host = self.core.fleet.host(&node).filter(|host| host.is_up())?;
            let mut redirects = term.networks.switches.redirects.lock();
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

    /// Updates one switch and returns its known configuration, or `None` if another leader has taken over.
    async fn update_switch(&self, host: Arc<Host>, one: Update) -> (Update, Option<Known>) {
        let revision = one.configuration.revision;
        let unknown = |revision| Known {
            revision,
            content: None,
        };
        let node = &host.info.name;
        let began = clock::instant();
        let response = send_update(&host, &one).await;
        self.core.background.record(TASK_NAME, began, &response);
        let known = match response {
            Ok(ConfigResponse::Applied) => Some(Known {
                revision,
                content: Some(one.content),
            }),
            // Either another manager leads by now, or the time of the log was set back.
            Ok(ConfigResponse::Later(revision)) => {
                tracing::debug!(%node, revision, "a switch has a later configuration");
                let leads = self.core.catch_up().await.is_ok()
                    && self.core.store.status().borrow().is_leader();
                leads.then(|| unknown(revision))
            }
            Err(error) => {
                tracing::debug!(%node, %error, "failed to update a switch");
                Some(unknown(revision))
            }
        };
        (one, known)
    }
}

/// Encodes the configuration, followed by a report request that acknowledges it. The leading newline ends any partial
/// line from an earlier connection.
fn lines(one: &Update) -> String {
    let configure = SwitchRequest::Configure(Box::new(one.complete()));
    let requests = [configure, SwitchRequest::Report].map(|request| {
        let request = serde_json::to_string(&request).expect("a request is plain data");
        request + "\n"
    });
    format!("\n{}", requests.concat())
}

async fn send_update(host: &Host, one: &Update) -> Result<ConfigResponse, flotilla_engine::Error> {
    let lines = lines(one);
    let response = |output: &[u8]| ConfigResponse::read(output, one.configuration.revision);
    let mut attachment = host.attach(one.switch, TIMEOUT).await?;
    attachment.exchange(&lines, response).await
}
