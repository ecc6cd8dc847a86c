//! The memory that nodes and new containers are expected to use, from the estimates in the state.

use api_compat::extensions::labels::{COMPOSE_PROJECT, COMPOSE_SERVICE};
use flotilla_model::{Measured, NodeId, Resources};

use crate::scheduler::CreateInput;
use crate::scheduler::project_members::Role;
use crate::view::View;

impl View<'_> {
    /// Returns the estimates of all containers on a node.
    pub fn measured_on(&self, node: NodeId) -> Measured {
        if !self.cluster.measures_usage() {
            return Measured::default();
        }
        let managed = self.cluster.totals(node).measured;
        managed.saturating_add(self.measured_unmanaged(node))
    }

    /// Returns the estimate of a node's containers that have no placement.
    pub(super) fn measured_unmanaged(&self, node: NodeId) -> Measured {
        let claims = self.inventory.counts(&node).unmanaged_claims;
        Measured {
            unknown: 0,
            ..self
                .cluster
                .measured(claims, self.cluster.unmanaged_memory(node))
        }
    }

    /// Returns the CPU and memory of a node that are neither reserved nor in use.
    pub fn available(&self, node: NodeId) -> Resources {
        self.measured_on(node).left_of(self.free(node))
    }

    /// Returns the larger of a new container's reservation and its estimate.
    pub(crate) fn demand(&self, input: &CreateInput<'_>) -> Resources {
        let claim = self.claim(input.wanted);
        self.cluster
            .measured(claim, self.estimate(input))
            .demand(claim)
    }

    /// Returns the estimate that a new container inherits: that of its predecessor, or the largest of its Compose service.
    pub(crate) fn estimate(&self, input: &CreateInput<'_>) -> u64 {
        let of_replicas = || {
            Role::of(input.wanted)?;
            let service = input.wanted.label(COMPOSE_SERVICE)?;
            let project = input.wanted.label(COMPOSE_PROJECT)?;
            let members = self.inventory.labelled(COMPOSE_PROJECT, Some(project));
            let estimates = members.iter().filter_map(|container| {
                let placement = self.cluster.placement_of(container.id)?;
                let is_alike = placement.estimate > 0
                    && placement.team == input.caller.team
                    && container.label(COMPOSE_SERVICE)? == service
                    && crate::deploys::is_replica(container);
                is_alike.then_some(placement.estimate)
            });
            estimates.max()
        };
        let replaced = || Some(self.replaced(input)?.estimate).filter(|it| *it > 0);
        (input.estimate.or_else(replaced).or_else(of_replicas)).unwrap_or_default()
    }
}
