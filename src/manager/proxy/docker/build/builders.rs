//! Assigns each client a builder node and tracks the tags that builds move.
//!
//! One `docker build` opens several connections, which are related only by HTTP/2 messages that the proxy does not
//! parse. The node is therefore chosen per client, by rendezvous hashing over the eligible nodes: a client keeps its
//! build cache, and losing a node moves only that node's clients. The assignment holds while any of the client's
//! connections is open, even if the set of nodes changes.
//!
//! **Invariant**: a tag moved by a build is committed once, before the response to any request that follows the build.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use dashmap::{DashMap, Entry};
use flotilla_control::Manager;
use flotilla_engine::{Host, ListKind};
use flotilla_model::inventory::Images;
use flotilla_model::{Caller, NodeId, TeamName};
use flotilla_planner::view::moved;
use flotilla_runtime::spawn::spawn_detached;

use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::nodes;
use crate::server::listener::OpenGuard;

/// Nodes whose engine has this label set to `false` do not build.
const BUILDER_LABEL: &str = api_compat::extensions::labels::BUILDER;

/// The node of each client with open build connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct Builders {
    clients: Arc<DashMap<String, Assignment>>,
    /// Each active or recent builder's images from before its builds began. Comparing with them reveals the built tags,
    /// which BuildKit reports only to its client.
    snapshots: Arc<DashMap<NodeId, Arc<Images>>>,
    /// Held while built tags are committed, so that waiters see the result.
    commit_lock: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Assignment {
    node: NodeId,
    connections: usize,
}

/// One open build connection.
pub(crate) struct BuildConnection {
    builders: Builders,
    client: String,
    pub(crate) host: Arc<Host>,
    manager: Arc<Manager>,
    caller: Caller,
    is_open: bool,
    _open: OpenGuard,
}

impl Builders {
    /// Snapshots a node's images before a build. Skips an unsynced node, all of whose tags would later seem to have
    /// moved.
    fn snapshot_images(&self, host: &Host) {
        if !host.is_synced() {
            return;
        }
        self.snapshots
            .entry(host.info.id)
            .or_insert_with(|| host.images());
    }

    fn is_building(&self, node: NodeId) -> bool {
        self.clients
            .iter()
            .any(|assignment| assignment.node == node)
    }

    /// Commits the tags that builds on this node have moved.
    pub(crate) async fn commit_tags_from(&self, host: &Host, manager: &Manager, caller: &Caller) {
        let _guard = self.commit_lock.lock().await;
        let node = host.info.id;
        if !self.snapshots.contains_key(&node) {
            return;
        }
        host.reread(ListKind::Images).await;
        let now = host.images();
        let before = if self.is_building(node) {
            self.snapshots.insert(node, Arc::clone(&now))
        } else {
            self.snapshots.remove(&node).map(|(_, before)| before)
        };
        let moved = before
            .map(|before| moved(&before, &now))
            .unwrap_or_default();
        for (tag, image) in moved {
            if let Err(error) = manager.images.move_tag(&tag, &image, caller).await {
                tracing::warn!(tag, %error, "failed to commit a built tag");
            }
        }
    }
}

/// Commits the tags of all builds so far, so that the next request finds the new images.
pub(crate) async fn commit_tags(proxy: &Proxy) {
    commit_tags_except(proxy, None).await;
}

/// Like [`commit_tags`], but skips the node that is about to build, which already has its own images.
pub(crate) async fn commit_other_nodes_tags(proxy: &Proxy, host: &Host) {
    host.wait_for_first_sync().await;
    proxy.builders.snapshot_images(host);
    commit_tags_except(proxy, Some(host.info.id)).await;
}

async fn commit_tags_except(proxy: &Proxy, except: Option<NodeId>) {
    let nodes = proxy
        .builders
        .snapshots
        .iter()
        .map(|snapshot| *snapshot.key());
    // Sorted, to keep the simulation deterministic.
    let nodes: BTreeSet<NodeId> = nodes.filter(|node| Some(*node) != except).collect();
    // A node's snapshot is removed before its tags are committed, so a commit may be in progress for a node that is not
    // in this set.
    let commit_lock = &proxy.builders.commit_lock;
    if commit_lock.try_lock().is_err() {
        drop(commit_lock.lock().await);
    }
    for node in nodes {
        match proxy.fleet.host(&node).filter(|host| host.is_up()) {
            Some(host) => {
                let caller = proxy.manager.core.as_caller();
                let builders = &proxy.builders;
                builders
                    .commit_tags_from(&host, &proxy.manager, &caller)
                    .await;
            }
            // The images that a lost node built exist nowhere else.
            None => drop(proxy.builders.snapshots.remove(&node)),
        }
    }
}

impl Drop for BuildConnection {
    fn drop(&mut self) {
        if self.close() {
            self.commit_tags_in_background();
        }
    }
}

impl BuildConnection {
    /// Closes the connection, and returns once the node's built tags are committed.
    pub(crate) async fn end(mut self) {
        self.close();
        let builders = self.builders.clone();
        builders
            .commit_tags_from(&self.host, &self.manager, &self.caller)
            .await;
    }

    /// Closes the connection if it is open. Returns true if it was the client's last one.
    fn close(&mut self) -> bool {
        if !std::mem::take(&mut self.is_open) {
            return false;
        }
        let removed = self
            .builders
            .clients
            .remove_if_mut(&self.client, |_, assignment| {
                assignment.connections -= 1;
                assignment.connections == 0
            });
        removed.is_some()
    }

    /// Fails over to a node that is not in `lost`, and returns true on success. A client with another connection to a
    /// live node stays there.
    pub(crate) fn fail_over(&mut self, proxy: &Proxy, lost: &BTreeSet<NodeId>) -> bool {
        let Some(mut entry) = self.builders.clients.get_mut(&self.client) else {
            return false;
        };
        let current = proxy.fleet.host(&entry.node).filter(|host| host.is_up());
        let next = match current {
            // Another connection of the client has already failed over.
            Some(host) if !lost.contains(&entry.node) => Some(host),
            Some(_) if entry.connections > 1 => None,
            _ => {
                let mut others = builders_for(proxy, self.caller.team.as_ref());
                others.retain(|host| !lost.contains(&host.info.id));
                nodes::choose(&others, &self.client)
            }
        };
        let Some(next) = next else { return false };
        entry.node = next.info.id;
        self.builders.snapshot_images(&next);
        drop(entry);
        self.commit_tags_in_background();
        self.host = next;
        true
    }

    /// Commits the built tags in the background, after the client's last connection has ended.
    fn commit_tags_in_background(&self) {
        let builders = self.builders.clone();
        let host = Arc::clone(&self.host);
        let manager = Arc::clone(&self.manager);
        let caller = self.caller.clone();
        spawn_detached(
            tracing::debug_span!("commit_tags", node = %host.info.name),
            async move {
                builders.commit_tags_from(&host, &manager, &caller).await;
            },
        );
    }
}

/// Assigns the client a builder for the lifetime of the returned value. `only` forces a specific node.
pub(crate) fn assign(
    proxy: &Proxy,
    exchange: &Exchange,
    only: Option<&Arc<Host>>,
) -> Result<BuildConnection, ApiError> {
    // A build that needs a certain node does not move the client's other builds.
    let client = match only {
        Some(host) => &*format!("{} on {}", exchange.peer.identity, host.info.id),
        None => &*exchange.peer.identity,
    };
    let assignment = proxy.builders.clients.entry(client.to_owned());
    let current = match &assignment {
        Entry::Occupied(assignment) => proxy
            .fleet
            .host(&assignment.get().node)
            .filter(|host| host.is_up()),
        Entry::Vacant(_) => None,
    };
    if let Some(host) = only.filter(|host| !may_build(host)) {
        return Err(ApiError::conflict(format!(
            "this build's network is on node {}, which is excluded from builds: its engine has the label \
             {BUILDER_LABEL}=false",
            host.info.name
        )));
    }
    let host = match current.or_else(|| only.cloned()) {
        Some(host) => host,
        None => nodes::choose(&builders_for(proxy, exchange.peer.caller.team.as_ref()), client).ok_or_else(|| {
            if nodes::up(proxy).is_empty() {
                return nodes::no_node_error(proxy);
            }
            ApiError::unavailable(format!(
                "no node can build: each is down, is dedicated to another team, or has the engine label {BUILDER_LABEL}=false"
            ))
        })?,
    };
    let mut entry = assignment.or_insert(Assignment {
        node: host.info.id,
        connections: 0,
    });
    entry.node = host.info.id;
    entry.connections += 1;
    proxy.builders.snapshot_images(&host);
    Ok(BuildConnection {
        builders: proxy.builders.clone(),
        client: client.to_owned(),
        host,
        manager: Arc::clone(&proxy.manager),
        caller: exchange.peer.caller.clone(),
        is_open: true,
        _open: proxy.open.enter(),
    })
}

/// Returns the nodes that may build.
pub(crate) fn builders(proxy: &Proxy) -> Vec<Arc<Host>> {
    let mut hosts = proxy.fleet.by_name();
    hosts.retain(may_build);
    hosts
}

/// Returns those that may see an owner's files and secrets.
pub(crate) fn builders_for(proxy: &Proxy, owner: Option<&TeamName>) -> Vec<Arc<Host>> {
    nodes::trusted_by(proxy, owner, builders(proxy))
}

pub(crate) fn may_build(host: &Arc<Host>) -> bool {
    let facts = host.facts();
    facts
        .labels
        .get(BUILDER_LABEL)
        .is_none_or(|value| api_compat::extensions::values::boolean(value) != Some(false))
}
