//! Spreads the tasks of a service: over the values of labels if it has placement preferences, then over nodes.
//!
//! **Invariant**: a fuller branch gets a task only if no node of an emptier one has capacity.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::constraint::Key;
use api_compat::swarm::task_spec::Placement;
use flotilla_model::NodeId;

use crate::scheduler::filters::constraints;
use crate::scheduler::nodes::cache;
use crate::view::View;

/// The values of a node's labels, in the order of the preferences. A missing label is a branch of its own.
type Branch = Vec<String>;

impl View<'_> {
    /// Returns the nodes to exclude in each placement attempt: first all but the emptiest, finally none. `counts` has
    /// the service's tasks per node of the cluster. The node `last` is tried last.
    pub fn fuller_nodes(
        &self,
        placement: &Placement,
        counts: &BTreeMap<NodeId, u64>,
        last: Option<NodeId>,
    ) -> Vec<BTreeSet<NodeId>> {
        let keys: Vec<_> = placement.spread_keys().collect();
        let mut all = self.cluster.nodes().map(|node| node.id);
        if keys.is_empty() {
            let last = last.filter(|node| self.cluster.node(*node).is_some());
            let unused = last.filter(|node| !counts.contains_key(node));
            let used = counts
                .iter()
                .map(|(node, count)| (*node, (last == Some(*node), *count)));
            let loads: Vec<_> = used.chain(unused.map(|node| (node, (true, 0)))).collect();
            // Nodes without a task are never excluded, so it only matters whether there is one.
            let of_others = all.nth(loads.len()).map(|_| &(false, 0));
            return above_each_level(&loads, of_others);
        }
        let branches = all.map(|node| (node, branch(self, node, &keys)));
        fuller(&branches.collect(), counts, last)
    }
}

fn branch(view: &View<'_>, node: NodeId, keys: &[Key]) -> Branch {
    if keys.is_empty() {
        return Branch::new();
    }
    let candidate = cache::candidate(view, node);
    let label = |key| {
        let node = candidate.as_ref()?;
        constraints::label(key, node).cloned()
    };
    keys.iter()
        .map(|key| label(key).unwrap_or_default())
        .collect()
}

/// The number of a service's tasks in each branch and on each node, by which moves are rated.
#[derive(Debug)]
pub struct Distribution<'a> {
    view: &'a View<'a>,
    keys: Vec<Key>,
    in_branch: BTreeMap<Branch, u64>,
    on_node: BTreeMap<NodeId, u64>,
}

impl<'a> Distribution<'a> {
    /// Returns a distribution without tasks, for a service with these placement preferences.
    pub fn new(view: &'a View<'a>, placement: &Placement) -> Self {
        Self {
            view,
            keys: placement.spread_keys().collect(),
            in_branch: BTreeMap::new(),
            on_node: BTreeMap::new(),
        }
    }

    /// Counts a task on this node.
    pub fn add(&mut self, node: NodeId) {
        self.change(node, 1);
    }

    /// Moves a task from one node to another.
    pub fn shift(&mut self, from: NodeId, to: NodeId) {
        self.change(from, -1);
        self.change(to, 1);
    }

    /// Returns the number of tasks on this node.
    pub fn count_on(&self, node: NodeId) -> u64 {
        self.on_node.get(&node).copied().unwrap_or_default()
    }

    /// Returns true if the scheduler would strictly prefer `to` for a task that is on `from`.
    pub fn is_improved_by(&mut self, from: NodeId, to: NodeId) -> bool {
        self.change(from, -1);
        let is_better = self.load(to) < self.load(from);
        self.change(from, 1);
        is_better
    }

    /// Returns the counts from the outermost branch to the node itself.
    fn load(&self, node: NodeId) -> Vec<u64> {
        let branch = branch(self.view, node, &self.keys);
        let counts = (1..=branch.len()).map(|depth| self.in_branch.get(&branch[..depth]));
        let counts = counts.map(|count| count.copied().unwrap_or_default());
        counts.chain([self.count_on(node)]).collect()
    }

    fn change(&mut self, node: NodeId, by: i64) {
        let branch = branch(self.view, node, &self.keys);
        for depth in 1..=branch.len() {
            let count = self.in_branch.entry(branch[..depth].to_vec()).or_default();
            *count = count.saturating_add_signed(by);
        }
        let count = self.on_node.entry(node).or_default();
        *count = count.saturating_add_signed(by);
    }
}

fn fuller(
    branches: &BTreeMap<NodeId, Branch>,
    counts: &BTreeMap<NodeId, u64>,
    last: Option<NodeId>,
) -> Vec<BTreeSet<NodeId>> {
    let count = |node: &NodeId| counts.get(node).copied().unwrap_or_default();
    let mut in_branch: BTreeMap<&[String], u64> = BTreeMap::new();
    for (node, branch) in branches {
        for depth in 1..=branch.len() {
            *in_branch.entry(&branch[..depth]).or_default() += count(node);
        }
    }
    // Compared from left to right: the outermost branch first, the node itself in the end.
    let load = |node: NodeId, branch: &Branch| {
        let branches = (1..=branch.len()).map(|depth| in_branch[&branch[..depth]]);
        (
            last == Some(node),
            branches.collect::<Vec<_>>(),
            count(&node),
        )
    };
    let loads: Vec<_> = branches
        .iter()
        .map(|(node, branch)| (*node, load(*node, branch)))
        .collect();
    above_each_level(&loads, None)
}

/// Returns the nodes with a higher load, for each load that occurs, lowest first. `of_others` is that of unlisted nodes.
fn above_each_level<L: Ord>(loads: &[(NodeId, L)], of_others: Option<&L>) -> Vec<BTreeSet<NodeId>> {
    let mut levels = BTreeSet::from_iter(of_others);
    levels.extend(loads.iter().map(|(_, load)| load));
    let above = |level| {
        let above = loads.iter().filter(|(_, load)| load > level);
        above.map(|(node, _)| *node).collect()
    };
    levels.into_iter().map(above).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    /// Returns the order in which nodes get tasks, each with its branch and its tasks so far.
    fn order(nodes: &[(&str, u64)], last: Option<u8>, tasks: usize) -> Vec<u8> {
        let numbered = (1..).zip(nodes);
        let branches = numbered.clone().map(|(number, (branch, _))| {
            let branch = branch.split_terminator('/').map(str::to_owned).collect();
            (node(number), branch)
        });
        let branches = branches.collect();
        let mut counts: BTreeMap<_, _> = numbered
            .map(|(number, (_, count))| (node(number), *count))
            .collect();
        let mut order = Vec::new();
        for _ in 0..tasks {
            let excluded = fuller(&branches, &counts, last.map(node)).remove(0);
            let next = (1..).find(|number| !excluded.contains(&node(*number)));
            let next = next.expect("the emptiest node");
            *counts.entry(node(next)).or_default() += 1;
            order.push(next);
        }
        order
    }

    #[test]
    fn tasks_go_where_the_service_has_the_fewest() {
        assert_eq!(order(&[("", 0), ("", 0), ("", 0)], None, 4), [1, 2, 3, 1]);
        assert_eq!(order(&[("", 2), ("", 0), ("", 1)], None, 3), [2, 2, 3]);
        // The node that refused the last one gets the next one only if there is no other.
        assert_eq!(order(&[("", 0), ("", 5)], Some(1), 2), [2, 2]);
        assert_eq!(order(&[("", 0)], Some(1), 1), [1]);
    }

    #[test]
    fn preferences_even_out_branches_before_nodes() {
        let zones = [("a", 0), ("a", 0), ("a", 0), ("b", 0)];
        assert_eq!(order(&zones, None, 6), [1, 4, 2, 4, 3, 4]);
        let racks = [("a/1", 0), ("a/1", 0), ("a/2", 0), ("b/1", 0)];
        assert_eq!(order(&racks, None, 6), [1, 4, 3, 4, 2, 4]);
    }

    #[test]
    fn last_attempt_excludes_no_node() {
        let branches = [(node(1), vec![]), (node(2), vec![])].into();
        let counts = [(node(1), 1)].into();
        let excluded = fuller(&branches, &counts, None);
        assert_eq!(excluded, [BTreeSet::from([node(1)]), BTreeSet::new()]);
    }

    #[test]
    fn attempts_without_preferences_equal_those_over_all_nodes() {
        let world = crate::view::testing::World::new(3);
        let branches = (1..=3)
            .map(|number| (node(number), Branch::new()))
            .collect();
        // Two bits for each node: no entry, or up to two tasks.
        for bits in 0..64_u64 {
            let count = |number: u8| {
                Some((
                    node(number),
                    (bits >> (2 * (number - 1)) & 3).checked_sub(1)?,
                ))
            };
            let counts = (1..=3).filter_map(count).collect();
            for last in [None, Some(node(2)), Some(node(9))] {
                let attempts =
                    world.view(|view| view.fuller_nodes(&Placement::default(), &counts, last));
                assert_eq!(
                    attempts,
                    fuller(&branches, &counts, last),
                    "{counts:?} {last:?}"
                );
            }
        }
    }
}
