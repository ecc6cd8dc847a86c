//! Gathers evidence about a node whose engine does not respond: whether its host is running, and which containers still
//! serve. [`View::lost_in`](flotilla_planner::view::View::lost_in) decides with it. Every manager checks, so a new
//! leader has the results.
//!
//! One connection attempt proves nothing on a lossy network, and TCP repeats a lost SYN only after a second. So a check makes
//! many attempts at short intervals, and stops at the first reply.
//!
//! **Invariant**: a host counts as silent only after a whole check during which the manager reached most other nodes, or once it is
//! part of an outage, which has its own delay.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_engine::Host;
use flotilla_model::inventory::{Contact, Evidence, HostStatus, Liveness};
use flotilla_model::{Endpoint, NodeId, RequestId};
use flotilla_planner::view::CheckedPort;
use flotilla_runtime::clock;
use flotilla_runtime::wait::poll_until;
use flotilla_transport::HostProbe;
use futures_util::future::{join, join_all};
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};

use super::Nodes;
use crate::networks::health::request_report;

/// The interval between the connection attempts of one check.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// The duration of the first check. It ends about when the node is marked down, so it hardly delays a real failover.
const FIRST_CHECK: Duration = Duration::from_millis(1500);
/// The duration of a check of a host that has replied within [`RECENT`] while its engine did not.
const THOROUGH_CHECK: Duration = Duration::from_millis(2500);
const RECENT: Duration = Duration::from_secs(60);
/// The interval between checks of a host. sshd penalises clients that connect more than once a second without logging
/// in.
const HOST_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between checks of a node's containers.
const CONTAINER_INTERVAL: Duration = Duration::from_secs(5);
/// The number of containers of one node that are checked at once.
const CONCURRENT_CHECKS: usize = 16;
/// The time after which switches are asked about a node. They probe each other every second.
const WITNESS_DELAY: Duration = Duration::from_millis(1100);
/// The size of an outage beyond which checks are repeated less often, and returns are handled in batches.
const MANY_NODES: usize = 100;
/// No check is skipped within this time before an outage allows a node's containers to be rescheduled.
const FINAL_CHECKS: Duration = Duration::from_secs(30);
/// The time for which returns from a large outage are collected, because each update of it visits all nodes.
const RETURN_BATCH: Duration = Duration::from_millis(500);

impl Nodes {
    /// Starts a task for each node that checks its host whenever its engine does not respond. Runs until the manager
    /// stops.
    pub(crate) async fn check_hosts(self: Arc<Self>) {
        let mut nodes = self.core.fleet.watch_nodes();
        let mut checked: Arc<BTreeMap<NodeId, Arc<Host>>> = Arc::default();
        loop {
            let hosts = self.core.fleet.hosts();
            self.update_outage();
            for (id, host) in hosts.iter() {
                if !checked.get(id).is_some_and(|old| Arc::ptr_eq(old, host)) {
                    let span = tracing::info_span!(parent: None, "check", node = %host.info.name);
                    let checking = Arc::clone(&self).check_host(Arc::clone(host));
                    self.core.tasks.spawn_until_stopped(span, checking);
                }
            }
            checked = hosts;
            if nodes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn check_host(self: Arc<Self>, host: Arc<Host>) {
        let mut health = host.watch_health();
        let mut last_reply = None;
        let checking = async {
            loop {
                let unready = health.wait_for(|health| health.liveness != Liveness::Ready);
                if unready.await.is_err() {
                    return;
                }
                let status = self.track_host(&host, &mut last_reply);
                // Boxed, so that a healthy node needs no memory for it.
                let tracking = Box::pin(join(status, self.track_containers(&host)));
                tokio::select! {
                    biased;
                    () = self.update_outage_until_ready(&host) => {}
                    _ = tracking => {}
                }
            }
        };
        tokio::select! {
            biased;
            () = host.until_left() => {}
            () = checking => {}
        }
    }

    async fn update_outage_until_ready(&self, host: &Host) {
        let mut health = host.watch_health();
        loop {
            let is_ready = host.health().liveness == Liveness::Ready;
            if is_ready && self.is_return_batched(host.info.id).await {
                return;
            }
            self.update_stale_outage();
            if is_ready || health.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits if the node is part of a large outage. Returns true if another node's update has covered its return.
    async fn is_return_batched(&self, node: NodeId) -> bool {
        let inventory = &self.core.fleet.inventory;
        let is_member = || inventory.read().outage.contains(node);
        if !is_member() || inventory.read().outage.size() <= MANY_NODES {
            return false;
        }
        tokio::time::sleep(RETURN_BATCH).await;
        !is_member()
    }

    /// When many nodes change at once, the first update covers all.
    fn update_stale_outage(&self) {
        if self.core.fleet.inventory.is_outage_stale() {
            self.update_outage();
        }
    }

    pub(super) fn update_outage(&self) {
        let cluster = self.core.cluster();
        let is_alone = self.core.is_alone();
        let own = cluster.node_of_manager(self.core.id()).map(|node| node.id);
        let hosts = self.core.fleet.hosts();
        let started_at = self.core.started_at();
        // A manager that starts without a quorum may lack the last commits, and learn only later that a node was up.
        let was_down_at_start = |id| {
            let node = cluster.node(id);
            node.is_some_and(|node| node.is_down() && node.since < started_at)
        };
        self.core.fleet.inventory.update_outage(|node| {
            let id = node.info.id;
            let health = &node.health;
            let was_reached = hosts.get(&id).is_none_or(|host| host.is_synced());
            let is_own = own == Some(id) || matches!(node.info.endpoint, Endpoint::Unix(_));
            Contact {
                node: id,
                liveness: health.liveness,
                last_seen: health.last_seen,
                // With several managers, being the leader proves network connectivity.
                is_local: is_own && is_alone,
                is_silent: node.evidence.host == HostStatus::Silent,
                was_reached,
                // Had any other manager been running, it would have marked the node down.
                is_missing_since_boot: !was_reached
                    && ((!is_alone && !was_down_at_start(id))
                        || self.was_missing_after_cold_boot(id)),
            }
        });
    }

    /// Keeps the host's status up to date. `last_reply` is the last time at which the host replied to a check.
    async fn track_host(&self, host: &Host, last_reply: &mut Option<Instant>) -> Infallible {
        let is_silent = || host.observed().evidence.host == HostStatus::Silent;
        let is_doubtful = || self.is_doubtful(host.info.id);
        loop {
            // A silent host that has replied again may belong to the outage now.
            if !is_silent() && is_doubtful() {
                self.update_stale_outage();
            }
            poll_until(ATTEMPT_INTERVAL, || is_silent() || !is_doubtful()).await;
            if self.is_reachable_by_peer(host.info.id).await {
                host.update_evidence(|evidence| *evidence = Evidence::UNKNOWN);
                self.until_next_check(host, HOST_INTERVAL).await;
                continue;
            }
            let has_replied = last_reply.is_some_and(|at| clock::instant() < at + RECENT);
            let (duration, interval) = match (is_silent(), has_replied) {
                // Nothing is urgent any more, and the host may stay away for weeks.
                (true, _) => (HOST_INTERVAL, HOST_INTERVAL),
                (false, true) => (THOROUGH_CHECK, ATTEMPT_INTERVAL),
                // The other nodes must have had a probe too before the result counts.
                (false, false) => (FIRST_CHECK + self.core.fleet.probe_lag(), ATTEMPT_INTERVAL),
            };
            // Another engine at the node's endpoint says nothing about the node's own host.
            if self.is_running(host, duration, interval).await && !host.has_engine_mismatch() {
                *last_reply = Some(clock::instant());
                host.update_evidence(Evidence::note_running);
            } else if !is_silent() {
                // The result is stale if the node goes down much later.
                let is_down = tokio::time::timeout(FIRST_CHECK, host.lost()).await.is_ok();
                if !is_down || is_doubtful() {
                    continue;
                }
                host.update_evidence(|evidence| *evidence = Evidence::SILENT);
            }
            self.until_next_check(host, HOST_INTERVAL).await;
        }
    }

    async fn until_next_check(&self, host: &Host, interval: Duration) {
        for waited in 1.. {
            tokio::time::sleep(interval).await;
            let needed = self.core.view(|view| {
                let outage = &view.inventory.outage;
                let grace = view.policy().outage_grace;
                intervals_per_check(
                    outage.size(),
                    outage.remaining(host.info.id, grace, view.now),
                )
            });
            if waited >= needed {
                return;
            }
        }
    }

    /// Returns true if a failed check of the node proves nothing, because an outage may be beginning.
    fn is_doubtful(&self, node: NodeId) -> bool {
        let inventory = self.core.fleet.inventory.read();
        inventory.outage.is_suspected() && !inventory.outage.contains(node)
    }

    /// Returns true if this manager is the leader and another manager can reach a node that is marked down.
    async fn is_reachable_by_peer(&self, node: NodeId) -> bool {
        let is_leader = self.core.store.status().borrow().is_leader();
        is_leader && self.core.cluster().is_down(node) && self.is_reached_elsewhere(node).await
    }

    /// Returns true if the host replies to a connection attempt, a container on it accepts one, or a peer receives its packets.
    async fn is_running(&self, host: &Host, duration: Duration, interval: Duration) -> bool {
        let ports = self.core.view(|view| view.ports_to_check(host.info.id));
        // A firewall may block the engine's port alone. Containers that are known to serve come first.
        let serving = host.observed().evidence.serving.clone().unwrap_or_default();
        let (known, others): (Vec<_>, Vec<_>) =
            ports.iter().partition(|(one, _)| serving.contains(one));
        let ports = known.into_iter().chain(others).map(|(_, ports)| ports[0]);
        let ports: Vec<_> = ports.collect();
        let by_port = |attempt: usize| {
            let port = attempt.checked_rem(ports.len()).map(|at| ports[at]);
            async move {
                // A refusal may come from a firewall, or from this machine if the node's address is wrong.
                match self.core.fleet.probe_host_port(host, port?).await {
                    HostProbe::Accepted => Some(()),
                    HostProbe::Refused | HostProbe::Silent => None,
                }
            }
        };
        let by_engine =
            |_| async { (host.client.probe_host().await != HostProbe::Silent).then_some(()) };
        let signs = FuturesUnordered::<Sign<'_>>::new();
        signs.push(Box::pin(first_reply(duration, interval, by_engine)));
        signs.push(Box::pin(async {
            // The engine's port nearly always replies, and then no container is disturbed.
            tokio::time::sleep(ATTEMPT_INTERVAL * 3).await;
            first_reply(duration - ATTEMPT_INTERVAL * 3, interval, by_port).await
        }));
        signs.push(Box::pin(self.heard_by_peer(host)));
        signs.any(|sign| async move { sign.is_some() }).await
    }

    /// Returns `Some` if another node's switch receives a packet from the host after this call.
    async fn heard_by_peer(&self, host: &Host) -> Option<()> {
        let began = clock::instant();
        // The switches of a node that is dropped from its networks are no longer probed.
        let id = host.info.id;
        let witnesses = self
            .core
            .view(|view| view.may_serve(id).then(|| view.witnesses(id)));
        let witnesses = witnesses.filter(|witnesses| !witnesses.is_empty())?;
        tokio::time::sleep(WITNESS_DELAY).await;
        // Measured before the request, so that a slow response cannot make an old packet look new.
        let waited = clock::instant().duration_since(began);
        let requests = witnesses.into_iter();
        let requests = requests.filter_map(|(node, switch)| {
            Some(request_report(self.core.fleet.host(&node)?, switch))
        });
        let reports = join_all(requests).await.into_iter();
        let paths = reports
            .filter_map(|(_, report)| report.ok()?)
            .flat_map(|report| report.paths);
        let mut silences = paths
            .filter(|path| path.peer == host.info.name.as_str())
            .filter_map(|path| path.silent_millis);
        silences
            .any(|millis| Duration::from_millis(millis) < waited)
            .then_some(())
    }

    /// Keeps the set of containers that still serve up to date, while the host is running and the node is down.
    async fn track_containers(&self, host: &Host) -> Infallible {
        let is_due = || !host.is_up() && host.observed().evidence.host == HostStatus::Running;
        loop {
            if !is_due() {
                tokio::time::sleep(HOST_INTERVAL / 4).await;
                continue;
            }
            let containers = self.core.view(|view| view.ports_to_check(host.info.id));
            let checks: Vec<_> = containers
                .into_iter()
                .map(|(request, ports)| self.probe_container_ports(host, request, ports))
                .collect();
            let results = stream::iter(checks).buffer_unordered(CONCURRENT_CHECKS);
            let serving: BTreeSet<_> = results.filter_map(std::future::ready).collect().await;
            if is_due() && !self.is_doubtful(host.info.id) {
                host.update_evidence(|evidence| evidence.serving = Some(serving));
            }
            self.until_next_check(host, CONTAINER_INTERVAL).await;
        }
    }

    /// Returns the container if one of its ports accepts a connection.
    async fn probe_container_ports(
        &self,
        host: &Host,
        container: RequestId,
        ports: Vec<CheckedPort>,
    ) -> Option<RequestId> {
        for port in ports {
            let attempt = |_| async {
                match self.core.fleet.probe_host_port(host, port).await {
                    HostProbe::Silent => self.probe_by_relay(host, container, port).await,
                    replied => Some(replied),
                }
            };
            if first_reply(THOROUGH_CHECK, ATTEMPT_INTERVAL, attempt).await
                == Some(HostProbe::Accepted)
            {
                return Some(container);
            }
        }
        None
    }

    /// With encryption, a backend listens on its node's loopback address, which only the relay reaches.
    async fn probe_by_relay(
        &self,
        host: &Host,
        request: RequestId,
        (address, port): CheckedPort,
    ) -> Option<HostProbe> {
        address.filter(IpAddr::is_loopback)?;
        let container = self.core.cluster().placement(request)?.container?;
        let accepts = self.ingress.reaches_by_relay(host.info.id, container, port);
        accepts.await.then_some(HostProbe::Accepted)
    }
}

/// Returns the number of intervals between two checks of a node, if an outage of this size delays its loss by `remaining`.
fn intervals_per_check(outage_size: usize, remaining: Duration) -> usize {
    match remaining > FINAL_CHECKS {
        true => outage_size.div_ceil(MANY_NODES),
        false => 1,
    }
}

/// One way of finding out that a host is running.
type Sign<'a> = std::pin::Pin<Box<dyn Future<Output = Option<()>> + Send + 'a>>;

/// Starts an attempt after each `interval`, and returns the first result. `None` if there is none within `duration`.
///
/// Attempts are counted instead of timed: if the manager gets no CPU for a while, the check takes longer instead of failing.
async fn first_reply<T, F: Future<Output = Option<T>>>(
    duration: Duration,
    interval: Duration,
    attempt: impl Fn(usize) -> F,
) -> Option<T> {
    let attempts = duration.as_millis().div_ceil(interval.as_millis());
    let mut pending = FuturesUnordered::new();
    for number in 0..usize::try_from(attempts).unwrap_or(usize::MAX) {
        pending.push(attempt(number));
        let mut next = std::pin::pin!(tokio::time::sleep(interval));
        loop {
            tokio::select! {
                biased;
                Some(result) = pending.next() => if result.is_some() { return result },
                () = &mut next => break,
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_slow_down_in_a_large_outage_until_rescheduling_is_near() {
        for (seconds, expected) in [(600, [1, 1, 2, 10]), (30, [1; 4]), (0, [1; 4])] {
            let intervals = |size| intervals_per_check(size, Duration::from_secs(seconds));
            assert_eq!([2, 100, 101, 1000].map(intervals), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_outlasts_lost_and_slow_attempts() {
        // The attempt with this number replies after 600 ms. The others are lost.
        for (replying, expected) in [(0, Some(0)), (8, Some(8)), (10, None), (99, None)] {
            let attempt = |number| async move {
                if number != replying {
                    return std::future::pending().await;
                }
                tokio::time::sleep(Duration::from_millis(600)).await;
                Some(number)
            };
            assert_eq!(
                first_reply(FIRST_CHECK, ATTEMPT_INTERVAL, attempt).await,
                expected
            );
        }
    }
}
