//! The resources that a container needs, and checks that its node has them: CPU, memory and generic resources.
//!
//! **Invariant**: every check subtracts what unmanaged containers use.

use api_compat::containers::create::Create;
use flotilla_model::generic::{self, Counts, GenericCapacity, GenericRequests};
use flotilla_model::{NodeId, NodeName, Placement, Resources, Shortfall};
use flotilla_state::Refusal;

use crate::view::View;

/// A change of the CPU and memory that a container holds.
#[derive(Debug, Clone, Copy)]
pub struct Growth {
    /// The amounts before.
    pub from: Resources,
    /// The amounts after.
    pub to: Resources,
}

impl Growth {
    /// Returns the resource that the node lacks for the increase. As in a create, no container may hold more than the
    /// machine has, even on an overcommitted node.
    fn shortfall(
        self,
        free: Resources,
        capacity: Resources,
        machine: Resources,
    ) -> Option<Shortfall> {
        let more = self.to.saturating_sub(self.from);
        // An amount that does not grow is already granted.
        let grown = |to: u64, more: u64| if more > 0 { to } else { 0 };
        let grown = Resources::new(
            grown(self.to.cpu_nanos, more.cpu_nanos),
            grown(self.to.memory_bytes, more.memory_bytes),
        );
        let lacking = more.shortfall(free, capacity);
        lacking.or_else(|| grown.shortfall(machine, machine))
    }
}

impl View<'_> {
    /// Returns the CPU and memory that the container needs, with the defaults of the settings.
    pub fn claim(&self, wanted: &Create<'_>) -> Resources {
        if crate::scheduler::act::is_step(self, wanted) {
            return Resources::ZERO;
        }
        let stated = Resources::new(wanted.claim.cpu_nanos, wanted.claim.memory_bytes);
        self.policy().claim(stated)
    }

    /// Returns the node's generic resources, and how much of them is in use.
    pub fn generic_capacity(&self, node: NodeId) -> GenericCapacity {
        let committed = self.cluster.generic_capacity(node);
        if committed.is_empty() {
            return committed;
        }
        committed.less(&self.inventory.unmanaged_generic(&node))
    }

    /// Returns the CPU and memory that are free on a node.
    pub fn free(&self, node: NodeId) -> Resources {
        let unmanaged = self.inventory.counts(&node).unmanaged_claims;
        self.cluster.free(node).saturating_sub(unmanaged)
    }
}

/// Resolves a generic resource request to amounts on this node.
pub fn generic_claim(view: &View<'_>, requested: &GenericRequests, node: NodeId) -> Counts {
    let has = view.cluster.node(node).map(|node| node.generic());
    generic::on_node(requested, &has.unwrap_or_default())
}

/// Returns a warning for each label that requests a resource which no node reports, so the cluster does not track it.
pub(crate) fn untracked_warnings(view: &View<'_>, wanted: &Create<'_>) -> Vec<String> {
    let counted = view.cluster.tracked_resources(wanted.generic.clone());
    let is_uncounted = |name| wanted.generic.has(name) && !counted.has(name);
    let labels = wanted.labels.iter().map(|(label, _)| label);
    labels
        .filter(|label| generic::resource(label).is_some_and(is_uncounted))
        .map(|label| format!(
            "the label {label} reserves nothing, because no node declares that resource: declare it with `flotilla \
             node update NODE --label-add {label}=COUNT`"
        ))
        .collect()
}

/// Returns an error if the node lacks generic resources for a container that starts again. The replicated state
/// alone cannot tell, since it does not know unmanaged containers.
pub fn check_generic(view: &View<'_>, placement: &Placement) -> Result<(), Refusal> {
    let requested = view.cluster.tracked_resources((&placement.generic).into());
    let node = view.cluster.node(placement.node);
    let Some(node) = node.filter(|_| !requested.is_empty()) else {
        return Ok(());
    };
    match view.generic_capacity(placement.node).shortfall(&requested) {
        Some(shortfall) => Err(Refusal::LacksGeneric {
            node: node.name.clone(),
            shortfall,
        }),
        None => Ok(()),
    }
}

/// Returns the resource that a node lacks for an increase, with the node's name.
pub fn lacking(view: &View<'_>, node: NodeId, growth: Growth) -> Option<(NodeName, Shortfall)> {
    let known = view.cluster.node(node)?;
    let free = view.free(node);
    let machine = known.engine.as_ref().map(|engine| engine.capacity);
    let short = growth.shortfall(free, known.capacity(), machine.unwrap_or(Resources::ZERO))?;
    Some((known.name.clone(), short))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_limited_by_capacity_and_machine_size() {
        const CPU: u64 = 1_000_000_000;
        const GIB: u64 = 1 << 30;
        // The node may reserve twice what the machine has.
        let machine = Resources::new(4 * CPU, 24 * GIB);
        let capacity = Resources::new(8 * CPU, 48 * GIB);
        let check = |from: (u64, u64), to: (u64, u64), free: u64, expected: &str| {
            let read = |(cpus, gib)| Resources::new(cpus * CPU, gib * GIB);
            let growth = Growth {
                from: read(from),
                to: read(to),
            };
            let short = growth.shortfall(read((8, free)), capacity, machine);
            assert_eq!(
                short.map_or_else(String::new, |short| short.to_string()),
                expected
            );
        };
        check((1, 20), (1, 24), 4, "");
        check((1, 20), (1, 24), 3, "need 4GiB, 3GiB free of 48GiB");
        check((1, 23), (1, 30), 25, "need 30GiB, 24GiB free of 24GiB");
        check((1, 1), (5, 1), 25, "need 5 CPUs, 4 free of 4");
        check((0, 0), (0, 25), 48, "need 25GiB, 24GiB free of 24GiB");
        // The machine has shrunk: the container keeps what it holds and may give some back.
        check((1, 30), (2, 30), 0, "");
        check((6, 30), (5, 28), 0, "");
    }
}
