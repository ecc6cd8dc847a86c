//! Watches the engines of all nodes in the state, whichever manager added them.
//!
//! **Invariant**: the fleet's nodes and node timeout converge to those in the state.

use std::sync::Arc;

use flotilla_engine::Host;
use flotilla_model::{ContainerId, Endpoint, Node, NodeId, Placement};
use flotilla_planner::requests::nodes::admission::DesiredNode;
use flotilla_state::{Cause, Cluster, Tombstone, cancelled_moves, changes, deferred};

use super::Nodes;
use super::claims::Obstacle;
use crate::nodes::registration::start_timeout;

impl Nodes {
    /// Keeps the fleet in sync with the state, until the manager stops.
    pub(crate) async fn follow_nodes(self: Arc<Self>) {
        let mut applied = self.core.store.watch();
        let mut seen = Arc::<Cluster>::default();
        loop {
            let now = self.core.cluster();
            self.core.fleet.set_node_timeout(now.policy().node_timeout);
            let updated = changes::updated_nodes(&now, &seen);
            for node in &updated {
                self.follow_node(*node, seen.node(*node)).await;
            }
            // Whether a node that was never reached is part of an outage depends on its status in the state.
            let is_missing = |host: Arc<Host>| !host.is_synced() && !host.is_up();
            if updated
                .iter()
                .filter_map(|node| self.core.fleet.host(node))
                .any(is_missing)
            {
                self.update_outage();
            }
            let changed: Vec<_> = changes::placements(&now, &seen).collect();
            self.hide_removed(&seen, &now, &changed);
            self.hide_outdated(&seen, &now, &changed);
            self.show_restored(&seen, &changed);
            self.reclassify(&seen, &now, &changed);
            seen = now;
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Hides removed or rescheduled containers of down nodes, whichever manager handled the change.
    fn hide_removed(&self, before: &Cluster, now: &Cluster, changed: &[&Arc<Placement>]) {
        let ended = changed
            .iter()
            .filter_map(|placement| now.tombstone(placement.request));
        // A node can also fail before it has removed the containers that moved away.
        let nodes = changes::updated_nodes(now, before).into_iter();
        let left = nodes.flat_map(|node| deferred::deferred_removals_on(now, node));
        let hidden = ended
            .chain(left)
            .filter(|tombstone| is_hidden(now, tombstone));
        // The original of an unconfirmed move stays listed once its node responds again.
        let hidden = hidden.filter(|tombstone| {
            cancelled_moves::unconfirmed_replacement(now, tombstone.request).is_none()
                || !self.core.view(|view| view.is_observable(tombstone.node))
        });
        // A container that its engine has just renamed stays listed too: no later event would bring it back.
        let is_kept = |id: &ContainerId| {
            let seen = self.core.fleet.inventory.get(id);
            seen.is_some_and(|seen| self.core.view(|view| view.kept(&seen).is_some()))
        };
        let hidden = hidden.filter_map(|tombstone| tombstone.container);
        for container in hidden.filter(|id| !is_kept(id)) {
            self.hide_lost(container);
        }
        for placement in changed {
            if placement.if_lost.exclusive.is_some() && placement.container.is_some() {
                for replaced in &placement.past {
                    self.hide_lost(*replaced);
                }
            }
        }
    }

    /// Hides containers that their engines have removed, if this manager has missed the event and can no longer reach the node.
    fn hide_outdated(&self, before: &Cluster, now: &Cluster, changed: &[&Arc<Placement>]) {
        let outdated: Vec<_> = self.core.view(|view| {
            let ended = changed
                .iter()
                .filter_map(|placement| now.tombstone(placement.request));
            let ended = ended.filter(|tombstone| !view.is_up(tombstone.node));
            let ended = ended.filter_map(|tombstone| view.inventory.get(&tombstone.container?));
            let nodes = changes::updated_nodes(now, before);
            let down = nodes.iter().filter(|node| !view.is_up(**node));
            let listed = ended.chain(down.flat_map(|node| view.inventory.on_node(node)));
            let removed = listed.filter(|container| view.is_removed(container));
            removed.map(|container| container.id).collect()
        });
        for container in outdated {
            self.hide_lost(container);
        }
    }

    /// Lists the containers again whose moves were cancelled, and announces them to clients that follow events.
    fn show_restored(&self, before: &Cluster, changed: &[&Arc<Placement>]) {
        for placement in changed {
            let request = placement.request;
            if cancelled_moves::unconfirmed_replacement(before, request).is_none() {
                continue;
            }
            let (Some(id), Some(host)) =
                (placement.container, self.core.fleet.host(&placement.node))
            else {
                continue;
            };
            tracing::info!(name = placement.name, node = %host.info.name, "move cancelled: the node returned before the replacement started");
            let fleet = Arc::clone(&self.core.fleet);
            let span = tracing::info_span!(parent: None, "restore", container = %id);
            self.core.tasks.spawn(span, async move {
                if fleet.inventory.get(&id).is_none() {
                    host.change(id).await.finish(None).await;
                }
                fleet.announce_restored(&id);
            });
        }
    }

    /// Reads containers again that were listed before this manager had applied the commits about them. Otherwise a kept
    /// container would stay listed under its engine's ID, which refers to its replacement, or stay hidden.
    fn reclassify(&self, before: &Cluster, now: &Cluster, changed: &[&Arc<Placement>]) {
        let placed = changed.iter().filter_map(|placement| placement.container);
        let replaced = changes::replaced(now, before);
        let changed = placed.chain(replaced.map(|record| record.container));
        let misclassified = changed.filter_map(|id| {
            let seen = self.core.fleet.inventory.get(&id)?;
            let is_wrong = self.core.view(|view| view.is_misclassified(&seen));
            is_wrong.then_some((seen.host.id, id))
        });
        let missing = changes::replaced(now, before).filter_map(|record| {
            let record = now.replaced(record.node, record.request)?;
            let is_listed = self.core.fleet.inventory.get(&record.container).is_some();
            (record.since.is_some() && !is_listed).then_some((record.node, record.container))
        });
        for (node, id) in misclassified.chain(missing) {
            let host = self.core.fleet.host(&node);
            // A node that is down is listed again when it is back.
            if let Some(host) = host.filter(|host| host.is_up()) {
                let span = tracing::info_span!(parent: None, "reclassify", container = %id);
                self.core.tasks.spawn(span, async move {
                    host.change(id).await.finish(None).await;
                });
            }
        }
    }

    /// Applies a node's addition, removal, confirmed loss, or new endpoint or address to the fleet.
    async fn follow_node(&self, id: NodeId, before: Option<&Arc<Node>>) {
        if let (Some(node), Some(host)) = (self.core.cluster().node(id), self.core.fleet.host(&id))
        {
            host.give_up(node.confirmed_lost);
        }
        let is_as_known = |cluster: &Cluster| match (cluster.node(id), self.core.fleet.host(&id)) {
            (Some(node), Some(host)) => {
                node.address == host.info.configured_address
                    && !has_moved(node, before, &host.info.endpoint)
            }
            (None, None) => true,
            _ => false,
        };
        if is_as_known(&self.core.cluster()) {
            return;
        }
        // Local node changes update the fleet before they release this lock.
        let _joining = self.membership_lock.lock().await;
        let cluster = self.core.cluster();
        if is_as_known(&cluster) {
            return;
        }
        match (cluster.node(id), self.core.fleet.host(&id)) {
            (Some(node), Some(host)) if !has_moved(node, before, &host.info.endpoint) => {
                let address = node.address.clone();
                self.apply_address(&host, address).await;
            }
            (Some(node), _) => self.watch_node(node).await,
            (None, _) => self.core.fleet.remove(&id).await,
        }
    }

    async fn watch_node(&self, node: &Node) {
        let endpoint = match node.endpoint.parse() {
            Ok(endpoint) => endpoint,
            Err(error) => {
                tracing::warn!(node = %node.name, %error, "node cannot be reached");
                return;
            }
        };
        let member = DesiredNode::at(endpoint);
        let (contacted, address) = tokio::join!(
            biased;
            tokio::time::timeout(start_timeout(&member), self.contact_engine(&member)),
            self.resolve_address(&member.endpoint, node.address.as_deref(), None),
        );
        let contacted = contacted.unwrap_or(Err(Obstacle::Silent));
        let contacted = contacted.map(|engine| engine.facts);
        self.core.fleet.remove(&node.id).await;
        self.resume(node.id, &member, contacted, address);
        self.core.fleet.set_join_error(&member.endpoint, None);
    }
}

/// Returns true if the node's endpoint is not the one that is `watched`. This manager's settings may name another directory of TLS
/// files than the state, so the directory counts only when the state's endpoint has just changed.
fn has_moved(node: &Node, before: Option<&Arc<Node>>, watched: &Endpoint) -> bool {
    match before.is_some_and(|before| before.endpoint != node.endpoint) {
        true => node.endpoint != watched.to_string(),
        false => Endpoint::display_text(&node.endpoint) != watched.shown(),
    }
}

/// Returns true if a tombstone's container is hidden from lists because its removal is deferred until its node returns.
fn is_hidden(cluster: &Cluster, over: &Tombstone) -> bool {
    let is_down = cluster.node(over.node).is_none_or(|node| node.is_down());
    // A container whose replacement waits for this node stays listed until it runs elsewhere.
    let is_awaited = over.container.is_some_and(|id| {
        let new = cluster.replacement_of(id);
        // The second check scans all deferred removals, so it comes last.
        new.is_some_and(|new| new.needs_fencing()) && cluster.node_to_remove_from(id).is_some()
    });
    over.cause == Cause::RemovalDeferred && is_down && !is_awaited
}
