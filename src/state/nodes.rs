//! Commands for nodes.

use std::collections::BTreeMap;

use flotilla_model::{
    Availability, Endpoint, EngineFacts, Node, NodeId, NodeName, NodeStatus, Sealed,
};
use jiff::Timestamp;

use crate::refusal::{Change, Refusal};
use crate::{Cluster, MOVES, Retired};

impl Cluster {
    pub(super) fn add_node(
        &mut self,
        id: NodeId,
        name: NodeName,
        endpoint: String,
        address: Option<String>,
        labels: BTreeMap<String, String>,
    ) -> Result<Change, Refusal> {
        if let Some(existing) = self.node_at(&endpoint) {
            return if existing.id == id {
                Ok(Change::Node(id))
            } else {
                Err(Refusal::EndpointTaken {
                    endpoint,
                    node: existing.name.clone(),
                })
            };
        }
        if let Some(before) = self.nodes.get(&id) {
            let endpoint = before.endpoint.clone();
            return Err(Refusal::EndpointTaken {
                endpoint,
                node: before.name.clone(),
            });
        }
        self.check_node_name(id, &name)?;
        let retired = self.retired.remove(&endpoint);
        let superseded = retired.into_iter().flat_map(|one| one.superseded_volumes);
        self.superseded_volumes
            .extend(superseded.map(|name| (id, name)));
        self.put_node(Node {
            losses: 0,
            maintained_until: None,
            confirmed_lost: false,
            id,
            name,
            endpoint,
            labels,
            availability: Availability::Active,
            status: NodeStatus::Joining,
            since: self.now,
            was_ready: false,
            tls_files: None,
            address,
            engine: None,
            drains_volumes: false,
            managers: BTreeMap::new(),
        });
        Ok(Change::Node(id))
    }

    pub(super) fn share_tls_files(&mut self, id: NodeId, files: Sealed) -> Result<Change, Refusal> {
        let mut node = self.expect_node(id)?.clone();
        node.tls_files = Some(files);
        self.put_node(node);
        Ok(Change::Node(id))
    }

    pub(super) fn update_node(
        &mut self,
        id: NodeId,
        name: Option<NodeName>,
        address: Option<String>,
        availability: Option<Availability>,
        labels: Option<BTreeMap<String, String>>,
    ) -> Result<Change, Refusal> {
        let mut node = self.expect_node(id)?.clone();
        if let Some(name) = name {
            self.check_node_name(id, &name)?;
            node.name = name;
        }
        node.address = address.or(node.address);
        node.availability = availability.unwrap_or(node.availability);
        node.labels = labels.unwrap_or(node.labels);
        self.put_node(node);
        Ok(Change::Node(id))
    }

    pub(super) fn set_node_endpoint(
        &mut self,
        id: NodeId,
        endpoint: String,
        address: Option<String>,
    ) -> Result<Change, Refusal> {
        let mut node = self.expect_node(id)?.clone();
        if let Some(other) = self.node_at(&endpoint).filter(|other| other.id != id) {
            let node = other.name.clone();
            return Err(Refusal::EndpointTaken { endpoint, node });
        }
        let tls_directory = |text: &str| match text.parse() {
            Ok(Endpoint::Tcp { tls, .. }) => tls,
            Ok(Endpoint::Unix(_) | Endpoint::Ssh { .. }) | Err(_) => None,
        };
        if tls_directory(&endpoint) != tls_directory(&node.endpoint) {
            node.tls_files = None;
        }
        let former = Retired {
            name: Some(node.name.clone()),
            at: self.now,
            superseded_volumes: Vec::new(),
            moved: Some(id),
        };
        self.retired.insert(node.endpoint.clone(), former);
        self.retired.remove(&endpoint);
        (node.endpoint, node.address) = (endpoint, address);
        self.put_node(node);
        Ok(Change::Node(id))
    }

    /// Records whether the node's drain also moves volumes.
    pub(super) fn drain_volumes(
        &mut self,
        id: NodeId,
        availability: Availability,
        with_volumes: bool,
    ) -> Result<(), Refusal> {
        let mut node = self.expect_node(id)?.clone();
        node.drains_volumes = with_volumes && availability == Availability::Drain;
        let is_drained = node.drains_volumes;
        self.put_node(node);
        self.reconsider_volume_moves(id, is_drained);
        Ok(())
    }

    pub(super) fn maintain(
        &mut self,
        id: NodeId,
        until: Option<Timestamp>,
    ) -> Result<Change, Refusal> {
        let mut node = self.expect_node(id)?.clone();
        node.maintained_until = until;
        self.put_node(node);
        Ok(Change::Node(id))
    }

    pub(super) fn remove_node(&mut self, id: NodeId, force: bool) -> Result<Change, Refusal> {
        let Some(node) = self.nodes.get(&id).cloned() else {
            return Ok(Change::NodeRemoved(id));
        };
        let placements = self.totals(id).placements;
        if placements > 0 && !force {
            return Err(Refusal::NodeInUse {
                node: node.name.clone(),
                placements,
            });
        }
        self.check_no_waiting_replacement(id)?;
        let requests: Vec<_> = self.index.requests_on(id).collect();
        for request in requests {
            self.take(request);
        }
        self.unbind_networks_of(id);
        self.end_volume_moves_of(id);
        let superseded = self
            .superseded_volumes_on(id)
            .chain(self.deferred_volumes_on(id));
        let superseded_volumes = superseded.map(str::to_owned).collect();
        self.forget_volumes_of(id);
        self.forget_superseded_volumes_of(id);
        self.unwatch_volumes_on(id);
        let due = self.deferred_removals_on(id).cloned().collect();
        self.tombstones.supersede(self.now, due);
        self.forget_deferred_on(id);
        self.forget_replaced_on(id);
        self.index.remove_node(&node);
        self.nodes.remove(&id);
        let retired = Retired {
            name: Some(node.name.clone()),
            at: self.now,
            superseded_volumes,
            moved: None,
        };
        self.retired.insert(node.endpoint.clone(), retired);
        Ok(Change::NodeRemoved(id))
    }

    pub(super) fn retire_engine(&mut self, endpoint: String) -> Result<Change, Refusal> {
        if let Some(node) = self.node_at(&endpoint) {
            return Err(Refusal::EndpointTaken {
                node: node.name.clone(),
                endpoint,
            });
        }
        // A second removal keeps the name that the engine had as a node.
        self.retired.entry(endpoint.clone()).or_insert(Retired {
            name: None,
            at: self.now,
            superseded_volumes: Vec::new(),
            moved: None,
        });
        Ok(Change::EngineRetired(endpoint))
    }

    pub(super) fn report_node(
        &mut self,
        id: NodeId,
        engine: EngineFacts,
    ) -> Result<Change, Refusal> {
        let mut node = self.expect_node(id)?.clone();
        node.engine = Some(engine);
        self.put_node(node);
        Ok(Change::Node(id))
    }

    pub(super) fn mark_ready(&mut self, id: NodeId) -> Result<Change, Refusal> {
        self.set_status(id, NodeStatus::Ready)
    }

    pub(super) fn mark_down(&mut self, id: NodeId, reason: String) -> Result<Change, Refusal> {
        self.set_status(id, NodeStatus::Down { reason })
    }

    fn set_status(&mut self, id: NodeId, status: NodeStatus) -> Result<Change, Refusal> {
        let mut node = self.expect_node(id)?.clone();
        let is_lost = node.is_ready() && matches!(status, NodeStatus::Down { .. });
        let is_expected = node.maintained_until.is_some_and(|until| until > self.now);
        if is_lost && !is_expected && self.feature_level() >= MOVES {
            let before = match node.has_stabilised(self.now) {
                true => 0,
                false => node.losses,
            };
            node.losses = before.saturating_add(1);
        }
        // A new reason for the same status keeps the time of the change.
        if std::mem::discriminant(&node.status) != std::mem::discriminant(&status) {
            node.since = self.now;
        }
        node.status = status;
        node.was_ready |= node.is_ready();
        node.confirmed_lost &= !node.is_ready();
        self.put_node(node);
        Ok(Change::Node(id))
    }

    /// Resets a node's loss count.
    pub(super) fn reset_losses(&mut self, id: NodeId) -> Result<Change, Refusal> {
        let mut node = self.expect_node(id)?.clone();
        node.losses = 0;
        self.put_node(node);
        Ok(Change::Node(id))
    }

    pub(super) fn expect_node(&self, id: NodeId) -> Result<&Node, Refusal> {
        self.nodes
            .get(&id)
            .map(AsRef::as_ref)
            .ok_or(Refusal::NoSuchNode { node: id })
    }

    fn check_node_name(&self, id: NodeId, name: &NodeName) -> Result<(), Refusal> {
        match self.node_named(name) {
            Some(node) if node.id != id => Err(Refusal::NodeNameTaken { name: name.clone() }),
            Some(_) | None => Ok(()),
        }
    }
}
