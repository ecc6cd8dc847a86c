//! Finds where the state and the inventory disagree about a container name.
//!
//! Either may be behind. The container's engine decides; while its node is down, the state does.

use std::sync::Arc;

use flotilla_model::inventory::{Container, superseded};
use flotilla_model::{ContainerId, NodeId, Placement};
use flotilla_state::{Cause, deferred};

use super::View;

impl View<'_> {
    /// Returns the containers that are listed with a name that they do not have in the state.
    pub fn former_holders(&self, name: &str) -> Vec<Arc<Container>> {
        let mut named = self.inventory.named(name);
        named.retain(|container| self.is_former_holder(container, name));
        named
    }

    /// Returns true if a container is listed with this name, while the state records that it was removed or has another
    /// name.
    pub fn is_former_holder(&self, container: &Container, name: &str) -> bool {
        is_listed_as(container, name)
            && match self.placement_of(container) {
                Some(placement) => !reserves_name(placement, name),
                None => self.is_removed(container),
            }
    }

    /// Returns true if the state records that a container was removed, or that nothing replaces it and its removal is
    /// deferred.
    pub fn is_removed(&self, container: &Container) -> bool {
        let tombstone = container.request.and_then(|id| self.cluster.tombstone(id));
        tombstone.is_some_and(|tombstone| match tombstone.cause {
            Cause::Removed => tombstone.container.is_none_or(|id| id == container.id),
            Cause::RemovalDeferred => {
                tombstone.container == Some(container.id)
                    && self.cluster.replacement_of(container.id).is_none()
            }
            Cause::Released | Cause::Superseded => false,
        })
    }

    /// Returns the placement that a name or ID refers to, if the inventory lacks its container or lists it under
    /// another name. That includes a create or rename in progress, which another manager may have observed already.
    pub fn unobserved_holder(&self, reference: &str) -> Option<Arc<Placement>> {
        let placement = self.recorded(reference)?;
        let name = reference.rsplit('/').next().unwrap_or(reference);
        let is_unobserved = match placement.container {
            Some(id) => match self.inventory.get(&id) {
                Some(listed) => reserves_name(&placement, name) && !is_listed_as(listed, name),
                // A name takes precedence over an ID prefix.
                None if !reserves_name(&placement, name)
                    && !self.inventory.named(name).is_empty() =>
                {
                    false
                }
                None => !self.inventory.was_destroyed(&id),
            },
            None => {
                let named = self.inventory.named(name);
                let is_listed = named.iter().any(|it| it.request == Some(placement.request));
                !is_listed && !placement.is_rescheduled()
            }
        };
        is_unobserved.then_some(placement)
    }

    /// Returns true if a node's engine may still use a name for a container, other than `except`, that has lost it in
    /// the cluster. The job that removes or renames that container has not finished.
    pub fn is_name_retained(&self, node: NodeId, name: &str, except: Option<ContainerId>) -> bool {
        let is_other = |id: Option<ContainerId>| except.is_none() || id != except;
        let mut removals = deferred::deferred_removals_on(self.cluster, node);
        let has_old_name = |it: &Arc<Container>| {
            let is_renamed = it.superseded.as_ref().is_none_or(|it| it.is_renamed);
            !is_renamed && it.host.id == node && is_other(Some(it.id))
        };
        let superseded = self.inventory.named(&superseded::name(name, 1));
        removals.any(|tombstone| tombstone.name == name && is_other(tombstone.container))
            || superseded.iter().any(has_old_name)
    }
}

/// Returns true if the name is reserved for the placement. During a rename, two names are.
fn reserves_name(placement: &Placement, name: &str) -> bool {
    placement.name == name || placement.renaming.as_deref() == Some(name)
}

fn is_listed_as(container: &Container, name: &str) -> bool {
    container.names.iter().any(|listed| **listed == *name)
}
