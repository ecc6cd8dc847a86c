//! Commands for placements, from reservation to removal.

use std::collections::BTreeMap;

use flotilla_model::generic::Counts;
use flotilla_model::{
    Availability, BlobId, ContainerId, Name, NameHolder, NameKind, NodeId, Placement, PortClaim,
    PublishedPort, Realm, RequestId, Resources, Restarts,
};

use crate::command::{Keep, Reservation};
use crate::ports::is_held;
use crate::refusal::{Change, Refusal};
use crate::tombstones::{Cause, Tombstone};
use crate::{Cluster, DeferredJob};

impl Cluster {
    pub(super) fn reserve(
        &mut self,
        realm: Realm,
        reservation: Reservation,
    ) -> Result<Change, Refusal> {
        let request = reservation.request;
        self.check_no_tombstone(request)?;
        if let Some(before) = self.placements.get(&request) {
            self.check_same(before, &reservation)?;
            return Ok(Change::Placement(request));
        }
        self.check_schedulable(reservation.node)?;
        self.check_reservation(realm, &reservation)?;
        self.check_chosen_unique(request, &reservation.ports)?;
        self.check_ports_free(reservation.node, request, reservation.ports.iter())?;
        let Some(predecessor) = self.predecessor(&reservation).cloned() else {
            self.check_capacity(reservation.node, reservation.claim)?;
            self.check_generic(reservation.node, &reservation.generic)?;
            self.hold(realm, reservation, None, true);
            return Ok(Change::Placement(request));
        };
        let more = reservation.claim.saturating_sub(predecessor.claim);
        self.check_capacity(reservation.node, more)?;
        let more = reservation.generic.beyond(&predecessor.generic);
        self.check_generic(reservation.node, &more)?;
        self.hold(realm, reservation, None, false);
        self.put(Placement {
            successor: Some(request),
            ..predecessor
        });
        Ok(Change::Placement(request))
    }

    /// Returns an error if the node accepts no new containers.
    pub(super) fn check_schedulable(&self, node: NodeId) -> Result<(), Refusal> {
        let node = self.expect_node(node)?;
        if !node.is_ready() {
            let status = node.status.clone();
            return Err(Refusal::NodeNotReady {
                node: node.name.clone(),
                status,
            });
        }
        if node.availability != Availability::Active {
            let availability = node.availability;
            return Err(Refusal::NodeNotActive {
                node: node.name.clone(),
                availability,
            });
        }
        Ok(())
    }

    /// Returns the placement that the new one replaces, if it still holds resources on the same node.
    fn predecessor(&self, reservation: &Reservation) -> Option<&Placement> {
        let replaced = self.placements.get(&reservation.replaces?)?;
        (replaced.holds_resources && replaced.node == reservation.node).then_some(replaced)
    }

    /// Gives the resources of an ended placement to its successor. Does nothing if the successor was started before, or
    /// if the node lacks capacity for it: then its start will be rejected.
    pub(super) fn transfer_to_successor(&mut self, ended: &Placement) {
        let successor = ended.successor.filter(|_| ended.holds_resources);
        let Some(next) = successor.and_then(|request| self.placements.get(&request)) else {
            return;
        };
        let never_claimed = !next.holds_resources && next.run == 1;
        let fits = self.check_capacity(next.node, next.claim).is_ok()
            && self.check_generic(next.node, &next.generic).is_ok()
            && self
                .check_ports_free(next.node, next.request, next.ports.iter())
                .is_ok();
        if never_claimed && fits {
            let next = Placement {
                holds_resources: true,
                run: next.run.saturating_add(1),
                ..Placement::clone(next)
            };
            self.put(next);
        }
    }

    /// Records an existing container. Capacity is not checked, because the container uses its resources anyway. Name,
    /// port and volume conflicts are rejected.
    pub(super) fn adopt(
        &mut self,
        realm: Realm,
        reservation: Reservation,
        container: ContainerId,
        holds_resources: bool,
    ) -> Result<Change, Refusal> {
        let request = reservation.request;
        self.check_no_tombstone(request)?;
        if let Some(before) = self.placements.get(&request) {
            self.check_same(before, &reservation)?;
            return self.bind(request, container);
        }
        self.expect_node(reservation.node)?;
        self.check_container_free(container, request)?;
        self.check_reservation(realm, &reservation)?;
        let held = reservation
            .ports
            .iter()
            .filter(|claim| is_held(claim, holds_resources));
        self.check_ports_free(reservation.node, request, held)?;
        self.take_back_replaced(reservation.node, request, container);
        self.hold(realm, reservation, Some(container), holds_resources);
        if !self.removed_networks.is_empty() {
            self.put(Placement {
                predates_removals: true,
                ..self.expect_placement(request)?.clone()
            });
        }
        Ok(Change::Placement(request))
    }

    pub(super) fn bind(
        &mut self,
        request: RequestId,
        container: ContainerId,
    ) -> Result<Change, Refusal> {
        self.check_no_tombstone(request)?;
        let placement = self.expect_placement(request)?;
        match placement.container {
            Some(before) if before == container => return Ok(Change::Placement(request)),
            Some(before) => {
                let node = self.node_label(placement.node);
                return Err(Refusal::Bound {
                    request,
                    container: before,
                    node,
                });
            }
            None => {}
        }
        self.check_container_free(container, request)?;
        let container = Some(container);
        let placement = Placement {
            container,
            ..placement.clone()
        };
        self.mark_volumes_created(&placement);
        self.put(placement);
        Ok(Change::Placement(request))
    }

    pub(super) fn release(&mut self, request: RequestId) -> Result<Change, Refusal> {
        let Some(placement) = self.placements.get(&request) else {
            return Ok(self.removed(request));
        };
        if let Some(container) = placement.container {
            let node = self.node_label(placement.node);
            return Err(Refusal::Bound {
                request,
                container,
                node,
            });
        }
        self.end(request, Cause::Released);
        Ok(self.removed(request))
    }

    pub(super) fn remove(&mut self, request: RequestId) -> Result<Change, Refusal> {
        let Some(placement) = self.placements.get(&request) else {
            return Ok(self.removed(request));
        };
        let (node, placement) = (placement.node, placement.clone());
        self.keep_volumes_of_replacement(&placement);
        let is_down = self.nodes.get(&node).is_some_and(|node| node.is_down());
        if is_down {
            self.end(request, Cause::RemovalDeferred);
            self.defer(node, DeferredJob::RemoveContainer { request });
        } else {
            self.end(request, Cause::Removed);
        }
        Ok(self.removed(request))
    }

    pub(super) fn begin_rename(
        &mut self,
        request: RequestId,
        new_name: String,
    ) -> Result<Change, Refusal> {
        let placement = self.expect_placement(request)?;
        match &placement.renaming {
            Some(pending) if *pending == new_name => return Ok(Change::Placement(request)),
            Some(pending) => {
                return Err(Refusal::RenamePending {
                    name: placement.name.clone(),
                    new_name: pending.clone(),
                    node: self.node_label(placement.node),
                });
            }
            None => {}
        }
        // A rename to the container's own name is rejected too, as engines do.
        self.check_name_free(placement.realm, &new_name)?;
        let renaming = Some(new_name);
        self.put(Placement {
            renaming,
            ..placement.clone()
        });
        Ok(Change::Placement(request))
    }

    pub(super) fn end_rename(&mut self, request: RequestId, keep: Keep) -> Result<Change, Refusal> {
        let placement = self.expect_placement(request)?;
        let Some(new_name) = &placement.renaming else {
            return Ok(Change::Placement(request));
        };
        let name = match keep {
            Keep::Old => &placement.name,
            Keep::New => new_name,
        };
        let name = name.clone();
        self.put(Placement {
            name,
            renaming: None,
            ..placement.clone()
        });
        Ok(Change::Placement(request))
    }

    pub(super) fn set_claim(
        &mut self,
        request: RequestId,
        claim: Resources,
        observed: bool,
    ) -> Result<Change, Refusal> {
        let placement = self.expect_placement(request)?;
        if placement.holds_resources && !observed {
            // Only the increase needs capacity. A decrease is always granted, even on an overcommitted node.
            let more = Resources::new(
                claim.cpu_nanos.saturating_sub(placement.claim.cpu_nanos),
                claim
                    .memory_bytes
                    .saturating_sub(placement.claim.memory_bytes),
            );
            self.check_capacity(placement.node, more)?;
        }
        let changed = Placement {
            claim,
            ..placement.clone()
        };
        self.put_changed(changed);
        Ok(Change::Placement(request))
    }

    pub(super) fn set_generic(
        &mut self,
        request: RequestId,
        generic: Counts,
    ) -> Result<Change, Refusal> {
        let placement = self.expect_placement(request)?;
        if !placement.holds_resources {
            self.put(Placement {
                generic,
                ..placement.clone()
            });
        }
        Ok(Change::Placement(request))
    }

    pub(super) fn exited(&mut self, request: RequestId, run: u32) -> Result<Change, Refusal> {
        let placement = self.expect_placement(request)?;
        if placement.run != run {
            let node = self.node_label(placement.node);
            return Err(Refusal::Stale {
                name: placement.name.clone(),
                node,
            });
        }
        let ended = placement.clone();
        self.put(Placement {
            holds_resources: false,
            successor: None,
            restarts: Restarts::default(),
            ..ended.clone()
        });
        self.transfer_to_successor(&ended);
        Ok(Change::Placement(request))
    }

    pub(super) fn acquire_resources(
        &mut self,
        request: RequestId,
        running: bool,
    ) -> Result<Change, Refusal> {
        let placement = self.expect_placement(request)?;
        if !placement.holds_resources {
            self.check_ports_free(placement.node, request, placement.ports.iter())?;
            // A running container uses its resources anyway.
            if !running {
                self.check_capacity(placement.node, placement.claim)?;
                self.check_generic(placement.node, &placement.generic)?;
            }
        }
        // Counts the run even if the placement holds resources: an exit that was seen before this start must not undo
        // it.
        let run = placement.run.saturating_add(1);
        self.put(Placement {
            holds_resources: true,
            run,
            restarts: Restarts::default(),
            ..placement.clone()
        });
        Ok(Change::Placement(request))
    }

    /// Releases a create spec that no placement uses: its reservation was rejected, or already had one.
    pub(super) fn release_if_unused(&mut self, request: RequestId, recipe: Option<BlobId>) {
        let kept = self.placements.get(&request).and_then(|p| p.recipe);
        self.released
            .extend(recipe.filter(|recipe| kept != Some(*recipe)));
    }

    pub(super) fn hold(
        &mut self,
        realm: Realm,
        reservation: Reservation,
        container: Option<ContainerId>,
        holds_resources: bool,
    ) {
        let Reservation {
            request,
            name,
            node,
            owner,
            claim,
            generic,
            ports,
            recipe,
            if_lost,
            ..
        } = reservation;
        let (mut networks, mut volumes) = (reservation.networks, reservation.volumes);
        networks.sort_unstable();
        networks.dedup();
        volumes.sort_unstable();
        volumes.dedup();
        for network in &networks {
            self.bind_network(*network, node);
        }
        for volume in &volumes {
            self.mount(realm, volume, node, &reservation.new_volumes);
        }
        let placement = Placement {
            request,
            realm,
            name,
            renaming: None,
            node,
            container,
            owner,
            generation: 1,
            past: Vec::new(),
            claim,
            generic,
            holds_resources,
            run: 1,
            ports,
            networks,
            former_networks: Vec::new(),
            predates_removals: false,
            former_aliases: Default::default(),
            aliases: BTreeMap::new(),
            volumes,
            successor: None,
            recipe,
            create_spec_outdated: 0,
            disconnected_from: Vec::new(),
            if_lost,
            restarts: Restarts::default(),
            original: None,
            at: self.now,
            version: 1,
        };
        if container.is_some() {
            self.mark_volumes_created(&placement);
        }
        self.put(placement);
    }

    pub(super) fn end(&mut self, request: RequestId, cause: Cause) {
        let Some(placement) = self.take(request) else {
            return;
        };
        self.release_volumes(&placement);
        self.watch_volumes_of(&placement);
        self.forget_disconnects(&placement);
        let tombstone = Tombstone {
            request,
            node: placement.node,
            container: placement.container,
            name: placement.name.clone(),
            cause,
            until: self.now,
        };
        self.tombstones.add(self.now, tombstone);
        self.transfer_to_successor(&placement);
    }

    fn removed(&self, request: RequestId) -> Change {
        let cause = self
            .tombstones
            .get(request)
            .map(|tombstone| tombstone.cause);
        Change::Removed {
            request,
            deferred: cause == Some(Cause::RemovalDeferred),
        }
    }

    pub(super) fn expect_placement(&self, request: RequestId) -> Result<&Placement, Refusal> {
        self.placements
            .get(&request)
            .map(AsRef::as_ref)
            .ok_or(Refusal::NoSuchPlacement { request })
    }

    pub(super) fn check_no_tombstone(&self, request: RequestId) -> Result<(), Refusal> {
        match self.tombstones.get(request) {
            Some(tombstone) => Err(Refusal::Tombstoned {
                request,
                name: tombstone.name.clone(),
                node: self.node_label(tombstone.node),
            }),
            None => Ok(()),
        }
    }

    /// Returns an error if a repeated request names another node. The name may differ, since the container may have
    /// been renamed.
    fn check_same(&self, before: &Placement, reservation: &Reservation) -> Result<(), Refusal> {
        if before.node == reservation.node {
            return Ok(());
        }
        Err(Refusal::RequestReused {
            request: before.request,
            name: before.name.clone(),
            node: self.node_label(before.node),
        })
    }

    /// Returns an error if the name, the networks or the volumes are not available.
    pub(super) fn check_reservation(
        &self,
        realm: Realm,
        reservation: &Reservation,
    ) -> Result<(), Refusal> {
        self.check_name_free(realm, &reservation.name)?;
        self.expect_node(reservation.node)?;
        for volume in &reservation.volumes {
            self.check_mountable(realm, volume, reservation.node)?;
        }
        for id in &reservation.networks {
            self.check_joinable(*id, reservation.node)?;
        }
        Ok(())
    }

    pub(super) fn check_name_free(&self, realm: Realm, name: &str) -> Result<(), Refusal> {
        let (holder, request, container) = match self.holder(&Name::container(realm, name)) {
            None => return Ok(()),
            Some(NameHolder::Network(id)) => (format!("network {id}"), None, None),
            Some(NameHolder::Placement(request)) => {
                let holder = self.expect_placement(request)?;
                let node = self.node_label(holder.node);
                let text = match holder.container {
                    Some(container) => format!("container {container} on node {node}"),
                    None => format!("request {request}, which is being created on node {node}"),
                };
                (text, Some(request), holder.container)
            }
        };
        let kind = NameKind::Container;
        Err(Refusal::NameTaken {
            kind,
            name: name.to_owned(),
            holder,
            request,
            container,
        })
    }

    pub(super) fn check_ports_free<'a>(
        &self,
        node: NodeId,
        request: RequestId,
        wanted: impl Iterator<Item = &'a PortClaim>,
    ) -> Result<(), Refusal> {
        // A claim that waits for a port holds nothing.
        for PortClaim { port, .. } in wanted.filter(|claim| is_held(claim, true)) {
            if let Some(holder) = self.ports().conflict_on(node, port, request) {
                return Err(self.port_taken(*port, node, holder)?);
            }
        }
        Ok(())
    }

    /// Returns an error if a cluster-assigned port is in use on any node. Such a port routes to the same container on
    /// every manager.
    pub(super) fn check_chosen_unique(
        &self,
        request: RequestId,
        ports: &[PortClaim],
    ) -> Result<(), Refusal> {
        for PortClaim { port, .. } in ports.iter().filter(|claim| is_held(claim, false)) {
            if let Some((node, holder)) = self.ports().conflict_in_cluster(port, request) {
                return Err(self.port_taken(*port, node, holder)?);
            }
        }
        Ok(())
    }

    fn port_taken(
        &self,
        port: PublishedPort,
        node: NodeId,
        request: RequestId,
    ) -> Result<Refusal, Refusal> {
        let node = self.expect_node(node)?.name.clone();
        let holder = self.expect_placement(request)?.name.clone();
        Ok(Refusal::PortTaken {
            port,
            node,
            holder,
            request,
        })
    }

    pub(super) fn check_capacity(&self, id: NodeId, claim: Resources) -> Result<(), Refusal> {
        let node = self.expect_node(id)?;
        match claim.shortfall(self.free(id), node.capacity()) {
            Some(short) => Err(Refusal::NoRoom {
                node: node.name.clone(),
                short,
            }),
            None => Ok(()),
        }
    }

    pub(super) fn check_generic(&self, id: NodeId, claim: &Counts) -> Result<(), Refusal> {
        let node = self.expect_node(id)?;
        let requests = self.tracked_resources(claim.into());
        if requests.is_empty() {
            return Ok(());
        }
        match self.stock(id).scarcity(&requests) {
            Some(scarcity) => Err(Refusal::Scarce {
                node: node.name.clone(),
                scarcity,
            }),
            None => Ok(()),
        }
    }

    fn check_container_free(
        &self,
        container: ContainerId,
        request: RequestId,
    ) -> Result<(), Refusal> {
        match self.index.containers.get(&container) {
            Some(other) if *other != request => Err(Refusal::ContainerTaken {
                container,
                request: *other,
            }),
            Some(_) | None => Ok(()),
        }
    }
}
