//! Plans the configurations of overlay switches, and the name servers of their containers.
//!
//! A network is queued when its record, containers or nodes change, when a term begins, and every few minutes. Changes
//! are batched, and up-to-date switches are skipped. `switch_updates` and `redirects` apply the result.
//!
//! A stopping task is first removed from its services' virtual addresses (`until_updated`).
//!
//! **Invariant**: a missed update is resent, even after a leader change.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use flotilla_model::inventory::Container;
use flotilla_model::{ContainerId, Key, NetworkId};
use flotilla_runtime::clock;
use parking_lot::Mutex;

use super::Networks;
use super::redirects::{NameServerRewrites, Redirects};
use super::switch_round::Round;
use super::switch_updates::{SwitchUpdates, UpdateTracker};
use crate::background::{Periodic, Rounds};
use crate::leader::term::Term;
use crate::networks::DefaultOptions;

/// How long changes are batched.
const BATCH_WINDOW: Duration = Duration::from_millis(50);
/// The delay before a network is planned again, if some of its nodes are not synced.
const REQUEUE_DELAY: Duration = Duration::from_millis(100);
/// How long `network connect` and `disconnect` wait until the container resolves the right names.
const NAMES_TIMEOUT: Duration = Duration::from_secs(10);

/// The networks whose switches may need an update, and the updates that are planned.
#[derive(Debug, Default)]
pub(crate) struct SwitchQueue {
    due: Mutex<BTreeSet<NetworkId>>,
    rounds: Rounds,
    pub(super) updates: UpdateTracker,
    pub(super) redirects: Redirects,
    pub(crate) default_options: DefaultOptions,
}

impl SwitchQueue {
    pub(crate) fn add(&self, network: NetworkId) {
        self.due.lock().insert(network);
        self.rounds.request();
    }

    /// Waits until all responsive switches of these networks are up to date.
    pub(crate) async fn until_updated(&self, networks: &[NetworkId]) {
        if networks.is_empty() {
            return;
        }
        self.due.lock().extend(networks);
        self.rounds.until_planned().await;
        let is_selected = |(network, _): &(NetworkId, ContainerId)| networks.contains(network);
        tokio::join!(
            biased;
            self.updates.targets.until_attempted(is_selected),
            self.redirects.targets.until_attempted(is_selected),
        );
    }
}

/// The background task that plans the switches of the queued networks.
struct SwitchPlanning<'a> {
    networks: &'a Networks,
    term: &'a Term,
}

impl Periodic for SwitchPlanning<'_> {
    const NAME: &'static str = "switch-planning";
    type Error = Infallible;

    fn pause(&self) -> Duration {
        BATCH_WINDOW
    }

    async fn until_due(&mut self) {
        self.term.networks.switches.rounds.until_requested().await;
        tokio::time::sleep(self.pause()).await;
    }

    async fn run(&mut self) -> Result<(), Infallible> {
        let rounds = &self.term.networks.switches.rounds;
        rounds.run(async { self.plan() }).await;
        Ok(())
    }
}

impl SwitchPlanning<'_> {
    fn plan(&self) {
        let core = &self.networks.core;
        let queue = &self.term.networks.switches;
        let due = std::mem::take(&mut *queue.due.lock());
        let mut round = Round::default();
        for network in core.view(|view| round.with_resolvers(view, &due)) {
            if !core.view(|view| round.is_known(view, network)) {
                let again = clock::deadline(REQUEUE_DELAY);
                self.term
                    .reconciler
                    .queue
                    .add_at(Key::Network(network), again);
                continue;
            }
            queue
                .updates
                .plan(network, core.view(|view| round.updates(view, network)));
            let redirected = queue.redirects.of(network);
            queue.redirects.plan(
                network,
                core.view(|view| round.redirects(view, network, redirected)),
            );
        }
        core.view(|view| {
            queue
                .updates
                .retain(|switch| view.inventory.switches.contains(switch))
        });
    }
}

impl Networks {
    /// Updates switches and points containers at them, until the future is dropped.
    pub(crate) async fn maintain_switches(&self, term: &Term) {
        let networks = self;
        let background = &self.core.background;
        let queue = &term.networks.switches;
        let updates = SwitchUpdates::new(&self.core, &queue.updates);
        let rewrites = NameServerRewrites { networks, queue };
        tokio::select! {
            biased;
            () = background.repeat(SwitchPlanning { networks, term }) => {}
            () = background.converge(&updates, &queue.updates.targets) => {}
            () = background.converge(&rewrites, &queue.redirects.targets) => {}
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
        self.core.term().networks.switches.redirects.failed(network)
    }
}
