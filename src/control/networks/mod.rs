//! Networks of the cluster. Each is a record with an id of its own, and exists on one node's engine as long as
//! containers join it.
//!
//! The node of a network follows from the containers that join it (`state::networks`). This module makes the engines
//! agree. Before a container is created, its node's engine gets the networks that the container joins. Orphaned
//! networks are removed from engines. Labels identify the cluster's networks on an engine, so both steps work after a
//! crash:
//!
//! | step | after a crash |
//! | --- | --- |
//! | commit the record | the record exists, and no engine has the network |
//! | commit the reservation, which binds the network | the reservation is given up, which unbinds the network |
//! | the engine creates the network, with the cluster's label | the same; the network is orphaned, and removed when the node is listed |
//! | commit the engine's id of the network | the same |
//! | commit the end of the last container, which unbinds the network | the network is orphaned, and removed when the node is listed |
//! | commit the end of the record | the same |
//!
//! The same happens when a node is lost: its orphaned networks are removed once it is back. A container can be
//! disconnected in the meantime. That is recorded (`LeaveNetworkLater`), observations do not undo it, and the engine
//! is told before the node accepts work.
//!
//! **Invariant**: a network stays on an engine as long as it is bound to that node or a container there runs in it.
//! While the record exists, stopped containers keep it there too. Only one operation at a time creates or removes a
//! network.

mod creation;
mod disconnection;
mod engines;
pub(crate) mod health;
mod name_servers;
pub(crate) mod orphans;
mod overlay;
pub(crate) mod redirects;
pub(crate) mod switch_round;
pub(crate) mod switch_updates;
pub(crate) mod switches;
mod unmanaged;

pub(super) use name_servers::DefaultOptions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use flotilla_engine::Host;
use flotilla_model::inventory::Container;
use flotilla_model::{Caller, Key, Network, NetworkId, NodeId, RequestId};
use flotilla_planner::view::WantedOverlay;
use flotilla_runtime::clock;
use flotilla_state::{Cluster, Command, Refusal};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use self::creation::creation;
use self::unmanaged::Inspected;
use crate::leader::log::Proposal;
use crate::{Cleanup, Core, Error};

/// Time limit for an engine to create or remove a network, or to disconnect a container.
const PATIENCE: Duration = Duration::from_secs(60);

/// The arguments of a new network.
#[derive(Debug)]
pub struct NewNetwork {
    /// The network's name.
    pub name: String,
    /// The body of the create request as the client sent it.
    pub spec: String,
    /// The network's group, such as a Compose project.
    pub group: Option<String>,
    /// The node to create the network on.
    pub node: Option<NodeId>,
    /// The addresses that the client asks for, if the network crosses hosts.
    pub overlay: Option<WantedOverlay>,
}

/// Locks for creating and removing networks, one per network. One that crosses hosts has a lock for each node.
#[derive(Debug, Default)]
pub(super) struct Turns(DashMap<(NetworkId, Option<NodeId>), Arc<tokio::sync::Mutex<()>>>);

/// The lock of one network.
type Turn = OwnedMutexGuard<()>;

impl Turns {
    pub(super) async fn turn(&self, id: NetworkId) -> Turn {
        self.of((id, None)).await
    }

    /// The lock of a node's part of a network that crosses hosts.
    pub(super) async fn turn_on(&self, id: NetworkId, node: NodeId) -> Turn {
        self.of((id, Some(node))).await
    }

    async fn of(&self, id: (NetworkId, Option<NodeId>)) -> Turn {
        // A lock that only the map has is free, and nobody waits for it.
        self.0.retain(|_, turn| Arc::strong_count(turn) > 1);
        let turn = Arc::clone(&self.0.entry(id).or_default());
        turn.lock_owned().await
    }
}

/// A container is joining a network. The network is not removed in the meantime.
#[derive(Debug)]
pub struct Joining {
    /// The engine's id of the network.
    pub engine_id: NetworkId,
    /// The lock of the network, if no placement keeps it in place.
    _turn: Option<Turn>,
}

/// A network that a build uses. When this is dropped, the node is checked, since it may no longer need the network.
#[derive(Debug)]
pub struct Lent {
    joining: Joining,
    networks: Arc<Networks>,
    node: NodeId,
}

impl Lent {
    /// The engine's id of the network.
    pub fn engine_id(&self) -> NetworkId {
        self.joining.engine_id
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.networks.core.term().queue.add([Key::Node(self.node)]);
    }
}

fn check_no_service_uses(cluster: &Cluster, id: NetworkId) -> Result<(), Error> {
    match cluster.network(id).zip(cluster.service_using_network(id)) {
        Some((network, service)) => Err(Error::NetworkUsedByService {
            network: network.name.clone(),
            service: service.name.clone(),
        }),
        None => Ok(()),
    }
}

/// Manages networks and overlay switches.
#[derive(Debug)]
pub struct Networks {
    core: Arc<Core>,
    cleanup: Arc<Cleanup>,
    locks: Turns,
    /// Problems found by the latest overlay health checks.
    warnings: Mutex<Vec<String>>,
}

impl Networks {
    pub(crate) fn new(core: &Arc<Core>, cleanup: &Arc<Cleanup>) -> Arc<Self> {
        Arc::new(Self {
            core: Arc::clone(core),
            cleanup: Arc::clone(cleanup),
            locks: Turns::default(),
            warnings: Mutex::default(),
        })
    }

    /// Creates a network: its record, and the network on its node if one is given. A repeated request finds the one that it has
    /// created.
    pub async fn create_network(
        &self,
        new: NewNetwork,
        request: RequestId,
        caller: &Caller,
    ) -> Result<NetworkId, Error> {
        let id = id_of_new(request);
        let managers = self.core.manager_addresses();
        let random = new
            .overlay
            .as_ref()
            .map_or(0, |_| u32::from_le_bytes(clock::random_bytes()));
        // Addresses are chosen with the commit, so no two networks get the same.
        let decide = |cluster: &Arc<Cluster>| {
            let command = self
                .core
                .view_of(cluster, |view| creation(view, id, &new, &managers, random))?;
            let node = match &command {
                Command::AddNetwork { node, .. } => *node,
                _ => None,
            };
            Ok::<_, Error>((Proposal::new(any_request(), caller.clone(), command), node))
        };
        let (_, node) = self.core.term().log.decide(decide).await?;
        let Some(node) = node else { return Ok(id) };
        let made = match self.core.fleet.host(&node) {
            Some(host) => self.network_on(&host, id).await.map(drop),
            None => Err(Error::Refused(Refusal::NoSuchNode { node })),
        };
        if let Err(error) = made {
            let remove = Command::RemoveNetwork {
                network: id,
                at_rest: BTreeSet::new(),
            };
            self.core.log_failure(self.core.commit(remove).await);
            return Err(error);
        }
        Ok(id)
    }

    /// Fails if a service needs the network.
    pub fn check_no_service_uses(&self, network: NetworkId) -> Result<(), Error> {
        check_no_service_uses(&self.core.cluster(), network)
    }

    /// Removes a network that no service needs and in which no container runs. A node that is down removes its copy once it is back.
    pub async fn remove_network(&self, id: NetworkId, caller: &Caller) -> Result<(), Error> {
        // A leader that has been replaced would take a copy that the next one has created for an orphan.
        self.core.confirm_leadership().await?;
        // An engine may still carry out a connect that has failed for its client. It cannot once its copy is gone.
        self.remove_unneeded_copies(id).await;
        let inspected = self.inspect_unmanaged_use(id).await;
        let silent = self.refresh_members(id).await;
        loop {
            self.expect_none_running(id).await?;
            match self.forget_network(id, &silent, &inspected, caller).await {
                Ok(_) => break,
                // An engine may have removed the containers a moment ago, and the manager does not know it yet.
                Err(Error::Refused(Refusal::NetworkInUse { .. }))
                    if self.forget_one_gone(id).await => {}
                Err(Error::Refused(refusal @ Refusal::NetworkInUse { .. })) => {
                    return Err(self.in_use_by_promise(id, &silent, refusal));
                }
                Err(error) => return Err(error),
            }
        }
        drop(inspected);
        self.remove_unneeded_copies(id).await;
        Ok(())
    }

    /// Removes a network from the engines that have it and no longer need it. Reconciliation retries what fails.
    async fn remove_unneeded_copies(&self, id: NetworkId) {
        for host in self.core.fleet.hosts().values() {
            if let Some(own) = host.info.networks.of(id) {
                self.remove_orphaned_network(host, own.id, false).await;
            }
        }
    }

    /// Commits the end of a network, unless a service needs it, or a container runs in it or is being started.
    async fn forget_network(
        &self,
        id: NetworkId,
        silent: &BTreeSet<NodeId>,
        inspected: &Inspected,
        caller: &Caller,
    ) -> Result<(), Error> {
        let term = self.core.term();
        let decide = |cluster: &Arc<Cluster>| {
            check_no_service_uses(cluster, id)?;
            inspected.check_complete(cluster, id)?;
            let mut at_rest = self
                .core
                .view_of(cluster, |view| view.at_rest_in(id, silent));
            at_rest.retain(|request| !term.starting.contains(request));
            let remove = Command::RemoveNetwork {
                network: id,
                at_rest,
            };
            Ok::<_, Error>((Proposal::new(any_request(), caller.clone(), remove), ()))
        };
        term.perhaps_removed.lock().insert(id);
        let outcome = term.log.decide(decide).await;
        if !matches!(outcome, Err(Error::Commit(_))) {
            term.perhaps_removed.lock().remove(&id);
        }
        outcome.map(drop)
    }

    /// Fails if containers run in the network. One of them may have been removed a moment ago, so its engine is
    /// asked.
    async fn expect_none_running(&self, id: NetworkId) -> Result<(), Error> {
        loop {
            let mut seen = self.core.view(|view| view.seen_in(id));
            seen.retain(|container| container.state.is_up());
            let Some(first) = seen.first() else {
                return Ok(());
            };
            if !self.cleanup.confirm_exists(first.host.id, first.id).await {
                continue;
            }
            let name = self.core.cluster().network(id).map(|n| n.name.clone());
            return Err(Error::NetworkInUse {
                network: name.unwrap_or_else(|| id.to_string()),
                holders: seen
                    .iter()
                    .map(|holder| (holder.name(), holder.id))
                    .collect(),
            });
        }
    }

    /// Asks engines about the placements in the network. Ends the first one whose container is gone, and returns true
    /// if there was one.
    async fn forget_one_gone(&self, id: NetworkId) -> bool {
        for placement in self.core.view(|view| view.promised_in(id)) {
            if let Some(container) = placement.container
                && !self.cleanup.confirm_exists(placement.node, container).await
            {
                let request = placement.request;
                return self.core.commit(Command::Remove { request }).await.is_ok();
            }
        }
        false
    }

    /// Adds the names of the containers in the network to a refusal, if any of them exist.
    fn in_use_by_promise(
        &self,
        id: NetworkId,
        silent: &BTreeSet<NodeId>,
        refusal: Refusal,
    ) -> Error {
        let at_rest = self.core.view(|view| view.at_rest_in(id, silent));
        let promised = self.core.view(|view| view.promised_in(id)).into_iter();
        let holders: Vec<_> = promised
            .filter(|placement| !at_rest.contains(&placement.request))
            .filter_map(|placement| Some((placement.name.to_string(), placement.container?)))
            .collect();
        match refusal {
            Refusal::NetworkInUse { network, .. } if !holders.is_empty() => {
                Error::NetworkInUse { network, holders }
            }
            other => Error::Refused(other),
        }
    }

    /// Prepares a container of `host` for joining a network. If the container has a placement, that is updated first.
    /// `aliases` are the container's further names there.
    pub async fn join_network(
        &self,
        id: NetworkId,
        host: &Arc<Host>,
        container: &Container,
        aliases: Vec<String>,
        caller: &Caller,
    ) -> Result<Joining, Error> {
        // Of other networks, the engine knows all names. It refuses to connect a running container a second time,
        // but updates the endpoint of any other.
        let crosses_hosts = self.expect_network(id)?.crosses_hosts();
        let is_refused = container.state.is_up() && container.networks.contains(&id);
        let aliases = match crosses_hosts && !is_refused {
            true => aliases,
            false => Vec::new(),
        };
        if let Some(placement) = self.core.view(|view| view.placement_of(container).cloned()) {
            let request = placement.request;
            // A deferred disconnect must run first, or it would disconnect the container later.
            self.cut_off(host, request, id).await?;
            let join = Command::JoinNetwork {
                request,
                network: id,
                aliases,
                observed: is_refused,
            };
            self.core.commit_for(request, caller.clone(), join).await?;
            let engine_id = self.network_on(host, id).await?.engine_id;
            return Ok(Joining {
                engine_id,
                _turn: None,
            });
        }
        let joining = self.join_unpromised(id, host).await?;
        self.set_unmanaged_use(id, host.info.id, joining.engine_id, true)
            .await?;
        Ok(joining)
    }

    /// Provides a network for a build on `host`. The containers of its steps have no placements.
    pub async fn lend_network(
        self: &Arc<Self>,
        id: NetworkId,
        host: &Arc<Host>,
    ) -> Result<Lent, Error> {
        let joining = if self.expect_network(id)?.node() == Some(host.info.id) {
            let engine_id = self.network_on(host, id).await?.engine_id;
            Joining {
                engine_id,
                _turn: None,
            }
        } else {
            self.join_unpromised(id, host).await?
        };
        Ok(Lent {
            joining,
            networks: Arc::clone(self),
            node: host.info.id,
        })
    }

    async fn join_unpromised(&self, id: NetworkId, host: &Arc<Host>) -> Result<Joining, Error> {
        let turn = self.locks.turn(id).await;
        let network = self.expect_network(id)?;
        if network.crosses_hosts() {
            return self.join_part_unpromised(host, &network).await;
        }
        if let Some(bound) = self
            .core
            .view(|view| view.node_of_network(&network))
            .filter(|b| *b != host.info.id)
        {
            let bound = self
                .core
                .fleet
                .host(&bound)
                .map(|host| host.info.name.to_string());
            return Err(Error::Refused(Refusal::NetworkElsewhere {
                network: network.name.clone(),
                bound: bound.unwrap_or_default(),
                node: host.info.name.clone(),
            }));
        }
        let engine_id = self.ensure_network(host, &network, &turn).await?.engine_id;
        Ok(Joining {
            engine_id,
            _turn: Some(turn),
        })
    }

    /// A container without a placement can use a part that is there for others, and brings none.
    async fn join_part_unpromised(
        &self,
        host: &Arc<Host>,
        network: &Network,
    ) -> Result<Joining, Error> {
        if !self
            .core
            .view(|view| view.is_network_needed_on(network, host.info.id))
        {
            return Err(Error::Conflict(format!(
                "network {} is not on node {} yet: it comes with the first container that the cluster makes there",
                network.name, host.info.name
            )));
        }
        let engine_id = self.part_on(host, network).await?.engine_id;
        Ok(Joining {
            engine_id,
            _turn: None,
        })
    }

    fn expect_network(&self, id: NetworkId) -> Result<Arc<Network>, Error> {
        let gone = Error::Refused(Refusal::NoSuchNetwork { network: id });
        self.core.cluster().network(id).cloned().ok_or(gone)
    }
}

/// The id of the network that a request creates: the same at the next leader.
fn id_of_new(request: RequestId) -> NetworkId {
    let digest = ring::digest::digest(&ring::digest::SHA256, request.as_bytes());
    let bytes = digest.as_ref().try_into();
    NetworkId::from_bytes(bytes.expect("SHA-256 gives 32 bytes"))
}

fn any_request() -> RequestId {
    RequestId::from_bytes(clock::random_bytes())
}
