//! The leader's loop. Each round plans all agents from the current state, and starts the syncs that are due.
//!
//! **Invariant**: a node has at most one sync in progress for each kind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use flotilla_model::inventory::RunState;
use flotilla_model::{Backoff, BlobId, ContainerId, NodeId};
use flotilla_planner::agents::ingress::{self, Draft, NodeConfiguration};
use flotilla_planner::agents::lifecycle::{Goal, next_upgrade};
use flotilla_planner::agents::{Configuration, Plan, keeper, sockets, tunnel};
use flotilla_planner::view::View;
use flotilla_protocol::agent::{Kind, PublicKey, Secret};
use flotilla_protocol::ingress::Certificate;
use flotilla_runtime::clock;
use flotilla_state::{Cluster, changes};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::Agents;
use super::queries::MAX_CONCURRENCY;
use super::sync::Target;
use crate::Error;
use crate::leader::term::Term;

/// The name in the list of background tasks.
const TASK_NAME: &str = "agents";
/// How long changes are batched.
const BATCH_WINDOW: Duration = Duration::from_millis(20);
/// Planning takes at most one part in this many of the time.
const PLANNING_SHARE: u32 = 20;
/// The interval between syncs of a settled node, which collect its traffic counters.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between rounds without a signal, for nodes that return and keys that expire.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between syncs while connections drain or an agent starts.
const POLL: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The delay after an error.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// The agents of one kind on one node.
struct Slot {
    target: Target,
    containers: Vec<(ContainerId, RunState)>,
    due: Instant,
    delay: Duration,
    /// If the next sync has something new to do: the last request that need not wait for it.
    queued: Option<u64>,
    /// The same for the sync in progress, if there is one.
    running: Option<u64>,
}

enum Ended {
    Sync((Kind, NodeId), Result<bool, Error>),
    LongPoll(ContainerId),
}

struct Rounds<'a> {
    agents: &'a Agents,
    term: &'a Term,
    /// The generation of the cluster key, and the relay key in it.
    relay_key: (usize, Option<PublicKey>),
    slots: BTreeMap<(Kind, NodeId), Slot>,
    in_progress: FuturesUnordered<BoxFuture<'a, Ended>>,
    long_polls: BTreeSet<ContainerId>,
    certificates: BTreeMap<BlobId, Secret>,
    /// The last request that a round has seen.
    served: u64,
}

impl Agents {
    /// Maintains the agents until the term ends.
    pub(crate) async fn maintain(self: Arc<Self>, term: Arc<Term>) {
        self.core.background.register(TASK_NAME);
        let mut rounds = Rounds {
            agents: &self,
            term: &term,
            relay_key: (0, self.relay_key(0)),
            slots: BTreeMap::new(),
            in_progress: FuturesUnordered::new(),
            long_polls: BTreeSet::new(),
            certificates: BTreeMap::new(),
            served: 0,
        };
        term.tasks.stopping().run(Box::pin(rounds.run())).await;
        self.autoscaler
            .node_traffic
            .lock()
            .retain(|_| false, |_| true);
    }
}

impl Rounds<'_> {
    async fn run(&mut self) {
        let core = &self.agents.core;
        let (mut commits, mut observations) = (core.watch(), core.fleet.inventory.follow_routing());
        let mut requests = self.term.agents.requested.subscribe();
        let (mut seen, mut next_round, mut pause) =
            (core.cluster(), clock::instant(), BATCH_WINDOW);
        // When to look at the latest commits. Most concern no agent.
        let mut next_diff: Option<Instant> = None;
        loop {
            let now = clock::instant();
            let is_affected = next_diff.take_if(|at| *at <= now).is_some() && {
                let before = std::mem::replace(&mut seen, core.cluster());
                affects_agents(&seen, &before)
            };
            if is_affected || next_round <= now {
                self.plan().await;
                pause =
                    ((clock::instant() - now) * PLANNING_SHARE).clamp(BATCH_WINDOW, ROUND_INTERVAL);
                next_round = clock::deadline(self.agents.interval(ROUND_INTERVAL));
            }
            let wake_at = self
                .start_syncs()
                .into_iter()
                .chain(next_diff)
                .fold(next_round, Instant::min);
            let has_changed = tokio::select! {
                biased;
                Some(ended) = self.in_progress.next() => self.end(ended),
                () = tokio::time::sleep_until(wake_at.into()) => false,
                Ok(()) = requests.changed() => true,
                Ok(()) = observations.changed() => true,
                Ok(()) = commits.changed(), if next_diff.is_none() => {
                    next_diff = Some(clock::deadline(pause));
                    false
                }
            };
            if has_changed {
                next_round = next_round.min(clock::deadline(pause));
            }
        }
    }

    async fn plan(&mut self) {
        let (core, tracker) = (&self.agents.core, &self.term.agents);
        let request = *tracker.requested.borrow();
        let ingress = self.plan_ingress().await;
        core.view(|view| {
            let switches = &view.inventory.switches;
            let mut known = tracker.known.lock();
            known.retain(|agent, _| switches.contains(agent));
            let tunnels = tunnel::plan(view, |node| {
                match known
                    .get(&switches.agents(node, Kind::Tunnel).first()?.id)?
                    .configuration()?
                {
                    Configuration::Tunnel(applied) => Some(applied),
                    Configuration::Ingress(_)
                    | Configuration::Keeper(_)
                    | Configuration::Sockets(_) => None,
                }
            });
            drop(known);
            let statuses = tracker.keeper_statuses(view);
            let is_leaving = |node| {
                let slot = self.slots.get(&(Kind::Keeper, node));
                slot.is_some_and(|it| it.target.goal == Goal::Absent)
            };
            let keepers = Some(keeper::plan(
                view,
                &statuses,
                &tracker.jobs.lock(),
                is_leaving,
            ));
            for (kind, plan) in [
                (Kind::Ingress, ingress),
                (Kind::Tunnel, tunnels),
                (Kind::Keeper, keepers),
                (Kind::Sockets, Some(sockets::plan(view.cluster))),
            ] {
                plan.into_iter()
                    .for_each(|plan| self.update_slots(view, kind, plan));
            }
            self.agents.autoscaler.node_traffic.lock().retain(
                |agent| switches.get(agent).is_some_and(|it| view.is_up(it.host.id)),
                |service| view.cluster.service(service).is_some(),
            );
        });
        self.served = request;
        self.start_long_polls();
    }

    async fn plan_ingress(&mut self) -> Option<Plan> {
        let draft = self.agents.core.view(Draft::of)?;
        let (mut cached, mut certificates) = (std::mem::take(&mut self.certificates), Vec::new());
        for (name, secret) in &draft.secrets {
            let pem = match cached.remove(&secret.data) {
                Some(pem) => pem,
                // A node keeps serving the version that it has loaded, and the next round tries again.
                None => match self.agents.core.file_data(secret).await {
                    Ok(data) => Secret(String::from_utf8_lossy(&data).into_owned()),
                    Err(_) => continue,
                },
            };
            self.certificates.insert(secret.data, pem.clone());
            certificates.push(Certificate {
                name: name.clone(),
                version: secret.data.to_string(),
                pem,
            });
        }
        let core = &self.agents.core;
        let generation = core.seal.generation();
        if generation != self.relay_key.0 {
            self.relay_key = (generation, self.agents.relay_key(generation));
        }
        let former = core.view(ingress::former_generations).into_iter();
        let former = former.filter_map(|it| self.agents.relay_key(it)).collect();
        Some(draft.finish(certificates, self.relay_key.1?, former))
    }

    fn update_slots(&mut self, view: &View<'_>, kind: Kind, mut plan: Plan) {
        let tracker = &self.term.agents;
        let needs_reports = kind == Kind::Ingress && tracker.needs_reports.swap(false, Relaxed);
        let present = view
            .inventory
            .switches
            .all_agents(kind)
            .map(|it| it.host.id);
        let with_key = view
            .cluster
            .nodes()
            .filter(|it| it.keys.contains_key(&kind))
            .map(|it| it.id);
        let mut nodes: BTreeSet<_> = plan
            .keys()
            .copied()
            .chain(present)
            .chain(with_key)
            .collect();
        nodes.retain(|node| view.is_observable(*node));
        self.slots.retain(|(of, node), slot| {
            *of != kind || nodes.contains(node) || slot.running.is_some()
        });
        let needed = nodes.iter().filter(|node| plan.contains_key(node));
        let upgrade = next_upgrade(
            needed.filter_map(|it| Some((*it, *tracker.instances(view, *it, kind).first()?))),
        );
        // A successor has no previous configuration.
        let upgrade = upgrade.filter(|node| plan.get(node).is_some_and(Configuration::is_complete));
        // A key rotation changes the handover token, which is sent with the configuration.
        let generation = self.agents.core.seal.generation() as u64;
        for node in nodes {
            let closing = || Configuration::Ingress(NodeConfiguration::closing(node));
            let (goal, configuration) = match plan.remove(&node) {
                None => (Goal::Absent, (kind == Kind::Ingress).then(closing)),
                wanted if upgrade == Some(node) => (Goal::Current, wanted),
                wanted => (Goal::Running, wanted),
            };
            let target = Target {
                kind,
                goal,
                configuration: configuration.map(|it| (it.hash() ^ generation, Arc::new(it))),
            };
            let containers = view.inventory.switches.agents(node, kind);
            let containers: Vec<_> = containers.iter().map(|it| (it.id, it.state)).collect();
            let content = |it: &Target| (it.goal, it.configuration.as_ref().map(|(hash, _)| *hash));
            let before = self.slots.get(&(kind, node));
            // A silent agent would delay every sample, and lose its backoff.
            let responds = |(agent, _): &(ContainerId, _)| tracker.get(*agent).report.is_some();
            if (needs_reports && containers.first().is_some_and(responds))
                || before.is_none_or(|it| {
                    content(&it.target) != content(&target) || it.containers != containers
                })
            {
                let slot = Slot {
                    target,
                    containers,
                    due: before
                        .filter(|it| it.queued.is_some())
                        .map_or_else(clock::instant, |it| it.due),
                    delay: Duration::ZERO,
                    queued: before.and_then(|it| it.queued).or(Some(self.served)),
                    running: before.and_then(|it| it.running),
                };
                self.slots.insert((kind, node), slot);
            }
        }
    }

    /// Starts the syncs that are due, longest waiting first. Returns when the next one is.
    fn start_syncs(&mut self) -> Option<Instant> {
        let (agents, term, now) = (self.agents, self.term, clock::instant());
        let pending = self
            .slots
            .values()
            .flat_map(|it| [it.queued, it.running])
            .flatten();
        let completed = pending.fold(self.served, u64::min);
        term.agents
            .completed
            .send_if_modified(|it| std::mem::replace(it, completed) != completed);
        let mut idle: Vec<_> = self
            .slots
            .iter_mut()
            .filter(|(_, it)| it.running.is_none())
            .collect();
        idle.sort_by_key(|(_, slot)| slot.due);
        let free = MAX_CONCURRENCY.saturating_sub(self.in_progress.len() - self.long_polls.len());
        for (&key, slot) in idle.into_iter().take(free) {
            if now < slot.due {
                return Some(slot.due);
            }
            slot.running = Some(slot.queued.take().unwrap_or(u64::MAX));
            let target = slot.target.clone();
            self.in_progress.push(Box::pin(async move {
                let host = agents.core.fleet.host(&key.1).filter(|_| agents.core.cluster().node(key.1).is_some());
                let Some(host) = host else {
                    return Ended::Sync(key, Ok(true));
                };
                let synced = agents.sync(term, &host, &target).await;
                agents.core.background.record(TASK_NAME, now, &synced);
                if let Err(error) = &synced {
                    tracing::warn!(kind = %key.0, node = %host.info.name, %error, "failed to reconcile an agent");
                }
                Ended::Sync(key, synced)
            }));
        }
        None
    }

    fn start_long_polls(&mut self) {
        for ((_, node), slot) in &self.slots {
            if let Some((_, configuration)) = &slot.target.configuration
                && matches!(&**configuration, Configuration::Ingress(it) if it.has_sleeping_service())
                && let Some(&(agent, _)) =
                    slot.containers.iter().find(|it| it.1 == RunState::Running)
                && let Some(host) = self.agents.core.fleet.host(node)
                && self.long_polls.insert(agent)
            {
                let agents = self.agents;
                self.in_progress.push(Box::pin(async move {
                    agents.wait_for_clients(&host, agent).await;
                    Ended::LongPoll(agent)
                }));
            }
        }
    }

    /// Records a result. Returns true if it may change the plan.
    fn end(&mut self, ended: Ended) -> bool {
        let (key, synced) = match ended {
            Ended::LongPoll(agent) => return self.long_polls.remove(&agent),
            Ended::Sync(key, synced) => (key, synced),
        };
        let Some(slot) = self.slots.get_mut(&key) else {
            return false;
        };
        if slot.queued.is_none() {
            let longer = |backoff: Backoff| backoff.after(slot.delay).max(backoff.initial);
            let interval = match slot.target.configuration.as_ref().map(|(_, it)| &**it) {
                Some(Configuration::Keeper(it)) => keeper::poll_interval(it),
                _ => None,
            };
            slot.delay = match synced {
                Ok(true) => interval.unwrap_or_else(|| self.agents.interval(SYNC_INTERVAL)),
                Ok(false) => longer(POLL),
                Err(_) => longer(RETRY),
            };
            slot.due = clock::deadline(slot.delay);
        }
        slot.running.take() != Some(u64::MAX)
    }
}

fn affects_agents(now: &Cluster, before: &Cluster) -> bool {
    !(changes::services(now, before).is_empty()
        && changes::updated_nodes(now, before).is_empty()
        && changes::files(now, before).is_empty())
        || changes::protection_differs(now, before)
        || changes::sockets_differ(now, before)
}
