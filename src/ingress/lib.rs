//! The entry point: the manager listens on the published ports of all containers.
//!
//! `docker run -p 8080:80` answers on port 8080 of this machine as well as of the container's node. `book` decides which
//! containers answer on a port. [`Cluster::ports`](flotilla_state::Cluster::ports) knows who else holds it. This file has
//! the listeners.
//!
//! | module | content |
//! | --- | --- |
//! | `book` | who shares a port and who owns it; pure |
//! | `turns` | which container behind a port is tried first; pure |
//! | `warnings` | what users are told about ports that do not lead to their container; pure |
//! | `taken` | ports that other programs use on the managers' machines |
//! | `backends` | the containers behind a port, shared by its connections |
//! | `bind`, `local_addresses` | listening sockets; which node is this machine |
//! | `tcp`, `udp` | passing data on |
//! | `keepalive`, `linger` | detecting dead peers; closing without a reset |
//! | `services` | the services behind a port, and what their labels ask for |
//! | `web` | HTTP mode: routes, certificates, connections to tasks |
//! | `proxy_protocol` | the header with a client's address; pure |
//! | `traffic` | the counts of each service's clients |
//!
//! **Invariant**: the manager never listens on a port that a container of this machine's own engine publishes, running or
//! not: the engine listens there.

mod backends;
mod bind;
mod host_ports;
mod keepalive;
mod linger;
mod local_addresses;
mod port_table;
mod proxy_protocol;
mod round_robin;
mod services;
mod splice;
mod tcp;
mod traffic;
mod udp;
mod warnings;
mod web;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use flotilla_control::{Created, Manager, UnderWay};
use flotilla_engine::Fleet;
use flotilla_model::inventory::{Container, NodeInfo};
use flotilla_model::{
    ContainerId, Endpoint, NodeId, NodeName, PortClaim, PortOrigin, Protocol, PublishedPort,
    Service, ServiceId,
};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::{Lanes, Stopping, Tasks};
use flotilla_state::Cluster;
use futures_util::future::BoxFuture;
use raft_store::watch;
use rustix::process::Resource;
use tokio::sync::Semaphore;

use self::backends::{Backends, Target};
use self::bind::{bind_tcp, bind_udp, is_taken};
use self::local_addresses::resolves_here;
use self::services::{Publisher, proxy_protocol_of};
use self::traffic::Counters;
use self::warnings::{
    closed_by_networks, is_closed, is_closed_to_service, leads_to, leads_to_container, why_closed,
};
use self::web::{Sites, Web};
use crate::host_ports::TakenElsewhere;
use crate::port_table::{Backend, Book, EntryPort, Serving};

pub use self::web::certificate_failures;
pub use crate::host_ports::TAKEN_PORTS_PATH;

/// Most open connections through the entry point, with two sockets each. The process's limit may lower it.
const CONNECTIONS: u64 = 32_768;
/// File descriptors kept for everything else: API clients, engines, the log.
const OTHERS: u64 = 2048;
/// Most checks at start whether all nodes have been listed.
const LISTED_TRIES: usize = 60;
/// Pause between these checks.
const LISTED_PERIOD: Duration = Duration::from_millis(50);
/// Pause before the manager tries again to listen on a port.
const RETRY: Duration = Duration::from_secs(1);
/// Most time that a change of a container waits for its ports. Names of nodes may have to be resolved first.
const FOLLOW_PATIENCE: Duration = Duration::from_secs(1);

/// The ports on which the managers listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Scope {
    /// None: containers are reached at their nodes.
    Off,
    /// Ports of services.
    Services,
    /// Ports of services and of plain containers.
    #[default]
    All,
}

/// The published ports at this manager.
#[derive(Debug)]
pub struct EntryPoint {
    scope: Scope,
    /// The only address to listen on, if one is set.
    address: Option<IpAddr>,
    manager: Arc<Manager>,
    fleet: Arc<Fleet>,
    tasks: Tasks,
    book: Mutex<Book>,
    listeners: tokio::sync::Mutex<BTreeMap<EntryPort, PortListener>>,
    /// The ports on which the manager cannot listen, each with the reason.
    blocked: Mutex<BTreeMap<EntryPort, String>>,
    /// The nodes for which it is known whether they are this machine.
    here: Mutex<BTreeMap<NodeId, bool>>,
    taken_elsewhere: TakenElsewhere,
    room: Arc<Semaphore>,
    /// Limits the UDP flows of all ports.
    flows: Arc<Semaphore>,
    web: Arc<Web>,
    counters: Mutex<BTreeMap<ServiceId, Arc<Counters>>>,
    /// The containers to which ports lead, and those with open connections.
    open: UnderWay<ContainerId>,
    /// The part of [`SharedInventory::published_news`](flotilla_engine::SharedInventory::published_news) that has been
    /// applied.
    arranged: watch::Sender<u64>,
}

/// A port on which the manager listens.
#[derive(Debug)]
struct PortListener {
    address: Option<IpAddr>,
    behind: Arc<Behind>,
    closing: watch::Sender<bool>,
    closed: watch::Receiver<bool>,
}

/// The place to which a port leads. Its connections share it.
#[derive(Debug)]
struct Behind {
    /// The containers that get whole connections. There are none in HTTP mode.
    backends: Arc<Backends>,
    /// The services that get requests, in HTTP mode.
    sites: ArcSwapOption<Sites>,
    web: Arc<Web>,
}

impl PortListener {
    /// Stops listening. Open connections go on. When this returns, another process may listen on the port.
    async fn close(mut self) {
        self.closing.send_replace(true);
        let _ = self.closed.wait_for(|closed| *closed).await;
        self.behind.sites.store(None);
    }
}

impl EntryPoint {
    /// Creates an entry point that does not listen before [`run`](Self::run). It then uses `address`, or all addresses of
    /// this machine.
    pub fn new(
        scope: Scope,
        address: Option<IpAddr>,
        manager: Arc<Manager>,
        fleet: Arc<Fleet>,
        tasks: Tasks,
    ) -> Arc<Self> {
        let taken_elsewhere = TakenElsewhere::default();
        let others = Arc::clone(&taken_elsewhere);
        manager.avoid_ports(move |protocol, number| {
            let is_taken_elsewhere = || {
                let others = lock(&others);
                others
                    .values()
                    .any(|ports| ports.contains(&(protocol, number)))
            };
            (scope == Scope::All && is_taken(address, protocol, number)) || is_taken_elsewhere()
        });
        let entry = Arc::new(Self {
            web: Arc::new(Web {
                manager: Arc::clone(&manager),
                room: Arc::new(Semaphore::new(connections())),
                lanes: Lanes::default(),
            }),
            counters: Mutex::default(),
            scope,
            address,
            manager,
            fleet,
            tasks,
            book: Mutex::default(),
            listeners: tokio::sync::Mutex::default(),
            blocked: Mutex::default(),
            here: Mutex::default(),
            taken_elsewhere,
            room: Arc::new(Semaphore::new(connections())),
            flows: Arc::new(Semaphore::new(connections().min(udp::MAX_FLOWS))),
            open: UnderWay::default(),
            arranged: watch::Sender::new(0),
        });
        let of = Arc::downgrade(&entry);
        entry.manager.counts_by(move || {
            of.upgrade()
                .map(|entry| entry.traffic())
                .unwrap_or_default()
        });
        let open = entry.open.clone();
        entry
            .manager
            .leads_by(move |container| open.contains(&container));
        let of = Arc::downgrade(&entry);
        entry.manager.listens_on(move |needed| {
            let of = of.clone();
            Box::pin(async move {
                let entry = of.upgrade();
                let host = entry
                    .as_ref()
                    .and_then(|entry| entry.fleet.host(&needed.node));
                if let Some((entry, host)) = entry.zip(host) {
                    entry.release_ports(&host.info, &needed.ports).await;
                }
            })
        });
        entry
    }

    /// Listens on the ports that containers publish, until the manager stops.
    pub fn run(self: Arc<Self>, mut stopping: Stopping) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.scope == Scope::Off {
                return stopping.wait().await;
            }
            self.until_all_are_listed().await;
            let upkeep = Arc::clone(&self).upkeep(self.tasks.stopping());
            self.tasks.spawn(tracing::info_span!("upkeep"), upkeep);
            let mut news = self.fleet.inventory.follow_published();
            let mut commits = self.manager.watch();
            let mut seen = Arc::default();
            let mut retry_at = clock::deadline(RETRY);
            loop {
                let told = *news.borrow_and_update();
                commits.borrow_and_update();
                let now = self.manager.cluster();
                let mut ports = self.changed_ports();
                ports.extend(changed_services(&seen, &now));
                seen = now;
                for port in ports {
                    self.arrange(port).await;
                }
                self.arranged.send_replace(told);
                let is_blocked = !lock(&self.blocked).is_empty();
                let again = async {
                    match is_blocked {
                        true => tokio::time::sleep_until(retry_at.into()).await,
                        false => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    () = stopping.wait() => break,
                    changed = news.changed() => if changed.is_err() { break },
                    () = again => {
                        self.try_blocked().await;
                        retry_at = clock::deadline(RETRY);
                    }
                    // Comes last, since it may never rest.
                    changed = commits.changed() => if changed.is_err() { break },
                }
            }
            let listeners = std::mem::take(&mut *self.listeners.lock().await);
            for listener in listeners.into_values() {
                listener.close().await;
            }
            self.arranged.send_replace(u64::MAX);
        })
    }

    /// Does what is due from time to time, until the manager stops.
    async fn upkeep(self: Arc<Self>, mut stopping: Stopping) {
        tokio::select! {
            biased;
            () = stopping.wait() => {}
            () = self.sweep() => {}
            () = web::keep_certificates(&self.manager) => {}
        }
    }

    /// Returns once the manager listens on exactly the ports that the container publishes now. So a client that is told
    /// of its start can connect, as on an engine.
    pub fn follows<'a>(&'a self, container: &'a Container) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let now = self.fleet.inventory.get(&container.id);
            let now_publishes = now.is_some_and(|now| !now.published.is_empty());
            if now_publishes || !container.published.is_empty() {
                let news = self.fleet.inventory.published_news();
                let mut arranged = self.arranged.subscribe();
                let follows = arranged.wait_for(|arranged| *arranged >= news);
                let _ = tokio::time::timeout(FOLLOW_PATIENCE, follows).await;
            }
            // A reservation of this container, running or not, may have kept a port from the manager.
            let _ = tokio::time::timeout(FOLLOW_PATIENCE, self.try_blocked()).await;
        })
    }

    /// Tries again to listen on the ports that were not free.
    async fn try_blocked(&self) {
        let blocked: Vec<_> = lock(&self.blocked).keys().copied().collect();
        for port in blocked {
            self.arrange(port).await;
        }
    }

    /// Stops listening on ports that a container of this machine's engine is about to use.
    async fn release_ports(&self, host: &NodeInfo, ports: &[PortClaim]) {
        if self.scope == Scope::Off || !self.is_here(host).await {
            return;
        }
        let cluster = self.manager.cluster();
        // A service keeps its port: the container was refused, or the engine refuses it.
        let is_free = |claim: &&PortClaim| {
            let PublishedPort {
                protocol, number, ..
            } = claim.port;
            cluster.service_at(protocol, number).is_none()
        };
        for claim in ports.iter().filter(is_free) {
            let listener = self
                .listeners
                .lock()
                .await
                .remove(&EntryPort::from(&claim.port));
            if let Some(listener) = listener {
                listener.close().await;
            }
        }
    }

    /// The warnings for a new container about its ports: those that lead to another container at the managers, and those
    /// that are not open there.
    pub fn warnings<'a>(&'a self, created: &'a Created) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let mut warnings = Vec::new();
            let on_all = |claim: &&PortClaim| {
                claim.port.address.is_none() && claim.origin != PortOrigin::Exposed
            };
            for claim in created.ports.iter().filter(on_all) {
                let (node, port) = (&created.node, EntryPort::from(&claim.port));
                if let Some(taken) = self.leads_elsewhere(node, claim) {
                    warnings.push(taken);
                } else if let Err(why) = self.check_can_listen(node, port).await {
                    warnings.push(is_closed(port, node, &why));
                }
            }
            warnings
        })
    }

    /// The warning for a container on `node` whose port leads to an unrelated one.
    fn leads_elsewhere(&self, node: &NodeName, claim: &PortClaim) -> Option<String> {
        let others = lock(&self.book).others(EntryPort::from(&claim.port), claim.group.as_deref());
        let other = self.fleet.inventory.get(&others.first()?.container)?;
        leads_to(&other, node, claim)
    }

    /// The warnings for a service about its ports: those that lead elsewhere, and those that are not open at this manager.
    pub fn service_warnings<'a>(&'a self, service: &'a Service) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let listen = service.spec.entry().listen;
            let mut warnings =
                Vec::from_iter(web::certificate_warning(&self.manager, service).await);
            if let Ok(spec) = service.spec.read() {
                warnings.extend(closed_by_networks(&self.manager.cluster(), &spec));
            }
            for port in service.spec.ports.iter().filter(|port| port.is_ingress) {
                let port = EntryPort {
                    protocol: port.protocol,
                    number: port.published,
                };
                let others = lock(&self.book).backends(port);
                let other = others.first().filter(|other| !other.is_task);
                let other = other.and_then(|one| self.fleet.inventory.get(&one.container));
                if let Some(other) = other {
                    warnings.push(leads_to_container(port, &other));
                } else if let Err(why) = self.check_can_open(port, listen).await {
                    warnings.push(is_closed_to_service(port, &why));
                }
            }
            warnings
        })
    }

    /// Fails with the reason if this manager cannot listen on the port of a container on `node`. If the node is this
    /// machine, its engine listens instead.
    async fn check_can_listen(&self, node: &NodeName, port: EntryPort) -> Result<(), String> {
        let is_passed_on = matches!(port.protocol, Protocol::Tcp | Protocol::Udp);
        let Some(host) = self.fleet.named(node.as_str()) else {
            return Ok(());
        };
        if self.scope != Scope::All || !is_passed_on || self.is_here(&host.info).await {
            return Ok(());
        }
        self.check_can_open(port, None).await
    }

    /// Fails with the reason if this manager cannot listen on a port.
    async fn check_can_open(&self, port: EntryPort, wanted: Option<IpAddr>) -> Result<(), String> {
        let address = self.address_for(wanted)?;
        let listeners = self.listeners.lock().await;
        if listeners.contains_key(&port) {
            return Ok(());
        }
        self.check_port_free(port).await?;
        let bound = match port.protocol {
            Protocol::Udp => bind_udp(address, port.number).map(drop),
            _ => bind_tcp(address, port.number).map(drop),
        };
        bound.map_err(|error| why_closed(&error, address))
    }

    /// Applies the latest changes of published ports. Returns the affected ports.
    fn changed_ports(&self) -> BTreeSet<EntryPort> {
        let ids = self.fleet.inventory.take_published();
        let serving = |id| {
            let container = self.fleet.inventory.get(&id)?;
            let is_served = self.scope == Scope::All || container.is_task();
            Serving::of(&container).filter(|_| is_served)
        };
        let changes = ids.into_iter().map(|id| (id, serving(id)));
        lock(&self.book).apply(changes.collect())
    }

    /// Waits after a start until all nodes that are up have been listed. Only then is it known who has which port.
    async fn until_all_are_listed(&self) {
        for _ in 0..LISTED_TRIES {
            let hosts = self.fleet.hosts();
            if hosts.values().all(|host| host.is_synced() || !host.is_up()) {
                return;
            }
            tokio::time::sleep(LISTED_PERIOD).await;
        }
    }

    /// Opens, updates or closes the listener of a port to match the book. The lock is held, so a later call never uses
    /// older data.
    async fn arrange(&self, port: EntryPort) {
        let mut listeners = self.listeners.lock().await;
        let outcome = self.listen(&mut listeners, port).await;
        if outcome != Ok(true)
            && let Some(listener) = listeners.remove(&port)
        {
            listener.close().await;
        }
        match outcome {
            Ok(_) => drop(lock(&self.blocked).remove(&port)),
            Err(why) => self.note_blocked(port, &why),
        }
    }

    /// Opens or updates the listener of a port. Returns false if nobody needs it, and fails with the reason if it cannot be open.
    async fn listen(
        &self,
        listeners: &mut BTreeMap<EntryPort, PortListener>,
        port: EntryPort,
    ) -> Result<bool, String> {
        let publishers = self.publishers(port);
        // Tasks alone keep no port open: without their service, nobody would know its address and its routes.
        if publishers.is_empty() && !lock(&self.book).is_of_containers(port) {
            return Ok(false);
        }
        self.check_port_free(port).await?;
        let address = match publishers.first() {
            Some(first) => self.address_for(first.spec.listen)?,
            None => self.address,
        };
        if let Some(listener) = listeners.get(&port).filter(|one| one.address == address) {
            self.lead(port, &listener.behind, publishers);
            return Ok(true);
        }
        if let Some(elsewhere) = listeners.remove(&port) {
            elsewhere.close().await;
        }
        let opened = self.open(port, address, publishers);
        listeners.insert(port, opened.map_err(|error| why_closed(&error, address))?);
        Ok(true)
    }

    fn note_blocked(&self, port: EntryPort, why: &str) {
        let told = lock(&self.blocked).insert(port, why.to_owned());
        if told.as_deref() != Some(why) {
            tracing::warn!(
                port = port.number,
                protocol = %port.protocol,
                why,
                "not listening on a published port: its containers are reached at their nodes only"
            );
        }
    }

    /// Fails with the reason if a container of this machine's own engine publishes the port.
    async fn check_port_free(&self, port: EntryPort) -> Result<(), String> {
        let cluster = self.manager.cluster();
        let publishers: Vec<_> = cluster
            .ports()
            .published_on(port.protocol, port.number)
            .collect();
        for node in publishers {
            let host = self.fleet.host(&node);
            if let Some(host) = host
                && self.is_here(&host.info).await
            {
                return Err(format!(
                    "a container of node {}, which is this machine, publishes it",
                    host.info.name
                ));
            }
        }
        Ok(())
    }

    fn targets(&self, backends: &[Backend]) -> Vec<Target> {
        let found = backends.iter().filter_map(|backend| {
            let host = self.fleet.host(&backend.node)?;
            let address = reached_at(&host.info).into();
            // Comes first: whoever sees no mark after the task was told to stop will see none later.
            let open = Arc::new(self.open.mark(backend.container));
            let cluster = self.manager.cluster();
            let takes_clients =
                || backend.is_healthy && cluster.takes_connections(backend.container);
            (!backend.is_task || takes_clients()).then(|| Target {
                backend: *backend,
                host,
                address,
                proxy_protocol: proxy_protocol_of(&cluster, backend.container),
                idle: Arc::default(),
                _open: open,
            })
        });
        found.collect()
    }

    fn open(
        &self,
        port: EntryPort,
        address: Option<IpAddr>,
        publishers: Vec<Publisher>,
    ) -> io::Result<PortListener> {
        let behind = Arc::new(Behind {
            backends: Arc::default(),
            sites: ArcSwapOption::empty(),
            web: Arc::clone(&self.web),
        });
        self.lead(port, &behind, publishers);
        let (closing, closed) = (watch::Sender::new(false), watch::Sender::new(false));
        let listener = PortListener {
            address,
            behind: Arc::clone(&behind),
            closed: closed.subscribe(),
            closing,
        };
        let told = listener.closing.subscribe();
        let span = tracing::info_span!("entry", port = port.number, protocol = %port.protocol);
        match port.protocol {
            Protocol::Udp => {
                let socket = udp::PortSocket::new(bind_udp(address, port.number)?)?;
                let (backends, flows) = (Arc::clone(&behind.backends), Arc::clone(&self.flows));
                self.tasks.spawn(span, async move {
                    udp::serve(port, socket, backends, flows, told).await;
                    closed.send_replace(true);
                });
            }
            _ => {
                let listener = bind_tcp(address, port.number)?;
                let room = Arc::clone(&self.room);
                let metrics = Arc::clone(&self.manager.metrics);
                self.tasks.spawn(span, async move {
                    tcp::serve(port, listener, behind, room, metrics, told).await;
                    closed.send_replace(true);
                });
            }
        }
        tracing::debug!(port = port.number, protocol = %port.protocol, "listening on a published port");
        Ok(listener)
    }

    /// Returns true if the managers listen on the ports of services.
    pub fn is_open(&self) -> bool {
        self.scope != Scope::Off
    }

    /// The node whose engine runs on this machine, if any. Fails while the name of a node cannot be resolved.
    pub fn node_here(&self) -> BoxFuture<'_, Result<Option<NodeId>, Unresolved>> {
        Box::pin(async move {
            let mut is_known = true;
            for host in self.fleet.by_name() {
                if self.is_here(&host.info).await {
                    return Ok(Some(host.info.id));
                }
                is_known &= lock(&self.here).contains_key(&host.info.id);
            }
            is_known.then_some(None).ok_or(Unresolved)
        })
    }

    /// Returns true if a node is this machine: its engine has a socket file here, or one of this machine's addresses.
    async fn is_here(&self, host: &NodeInfo) -> bool {
        if let Some(known) = lock(&self.here).get(&host.id) {
            return *known;
        }
        let is_here = match host.endpoint {
            Endpoint::Unix(_) => Some(true),
            _ => resolves_here(reached_at(host)).await,
        };
        if let Some(is_here) = is_here {
            lock(&self.here).insert(host.id, is_here);
        }
        // A name that cannot be resolved now is resolved again next time.
        is_here.unwrap_or(false)
    }
}

/// Nobody knows yet which node this machine is: the name of one does not resolve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unresolved;

/// The ports of services that have changed, or whose tasks have.
fn changed_services(before: &Cluster, now: &Cluster) -> BTreeSet<EntryPort> {
    let changed = now.services_changed_since(before).into_iter();
    let services = changed.flat_map(|id| [before.service(id), now.service(id)]);
    let specs = services
        .flatten()
        .flat_map(|service| service.previous.iter().chain([&service.spec]));
    let ports = specs.flat_map(|spec| &spec.ports);
    let ports = ports.filter(|port| port.is_ingress && port.protocol != Protocol::Sctp);
    let ports = ports.map(|port| EntryPort {
        protocol: port.protocol,
        number: port.published,
    });
    ports.collect()
}

/// Most connections that the process's limit on file descriptors allows.
fn connections() -> usize {
    let most = rustix::process::getrlimit(Resource::Nofile).current;
    let room = most.map_or(CONNECTIONS, |most| most.saturating_sub(OTHERS) / 2);
    usize::try_from(room.clamp(64, CONNECTIONS)).unwrap_or(64)
}

/// The address at which a node's published ports are reached from here.
fn reached_at(host: &NodeInfo) -> &str {
    let given = host.address.as_deref();
    given
        .or_else(|| host.endpoint.published_address())
        .unwrap_or("127.0.0.1")
}

fn lock<T>(held: &Mutex<T>) -> MutexGuard<'_, T> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}
