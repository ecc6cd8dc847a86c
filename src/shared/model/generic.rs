//! Generic resources: countable node resources other than CPU and memory, such as GPUs.
//!
//! Only amounts are reserved. The devices of a container with GPUs are chosen when it is created on its node.
//!
//! **Invariant**: reserving an amount and releasing it restores the previous state.

use std::collections::BTreeMap;
use std::fmt;

pub use api_compat::extensions::generic_resources::{Amount, GenericRequests, resource};
use serde::{Deserialize, Serialize};

/// Amounts by resource name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Counts(BTreeMap<String, u64>);

impl Counts {
    /// Returns the amount of a resource. `None` means undeclared, which differs from zero.
    pub fn get(&self, name: &str) -> Option<u64> {
        self.0.get(name).copied()
    }

    /// Sets the amount of a resource.
    pub fn set(&mut self, name: &str, count: u64) {
        self.0.insert(name.to_owned(), count);
    }

    /// Returns all names and amounts, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, count)| (name.as_str(), *count))
    }

    /// Returns true if no resource has an amount.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the amounts by which these exceed the others.
    pub fn beyond(&self, others: &Self) -> Self {
        let more = self.iter().map(|(name, count)| {
            let other = others.get(name).unwrap_or(0);
            (name, count.saturating_sub(other))
        });
        more.filter(|(_, count)| *count > 0).collect()
    }

    fn add(&mut self, name: &str, count: u64) {
        let sum = self.get(name).unwrap_or(0).saturating_add(count);
        self.set(name, sum);
    }

    /// Subtracts an amount. A resource that reaches zero is removed.
    fn sub(&mut self, name: &str, count: u64) {
        match self.get(name).unwrap_or(0).saturating_sub(count) {
            0 => drop(self.0.remove(name)),
            left => self.set(name, left),
        }
    }
}

impl<N: Into<String>> FromIterator<(N, u64)> for Counts {
    fn from_iter<I: IntoIterator<Item = (N, u64)>>(all: I) -> Self {
        let all = all.into_iter();
        Self(all.map(|(name, count)| (name.into(), count)).collect())
    }
}

impl From<&Counts> for GenericRequests {
    fn from(counts: &Counts) -> Self {
        let mut requests = Self::default();
        for (name, count) in counts.iter() {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            requests.add(name, Amount::Count(count));
        }
        requests
    }
}

/// The resources that containers use, added up without knowing the node's amounts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GenericUsage {
    counted: Counts,
    /// The number of containers that use all of a resource.
    exclusive: Counts,
}

impl GenericUsage {
    /// Creates a sum of fixed amounts.
    pub fn counted(counted: Counts) -> Self {
        Self {
            counted,
            exclusive: Counts::default(),
        }
    }

    /// Adds one container.
    pub fn add(&mut self, requests: &GenericRequests) {
        for (name, amount) in requests.iter() {
            match amount {
                Amount::Count(count) => self.counted.add(name, count.into()),
                Amount::All => self.exclusive.add(name, 1),
            }
        }
    }

    /// Removes one container.
    pub fn remove(&mut self, requests: &GenericRequests) {
        for (name, amount) in requests.iter() {
            match amount {
                Amount::Count(count) => self.counted.sub(name, count.into()),
                Amount::All => self.exclusive.sub(name, 1),
            }
        }
    }

    /// Returns the amount in use, on a node that `has` this much.
    fn of(&self, name: &str, has: u64) -> u64 {
        match self.exclusive.get(name) {
            Some(_) => has,
            None => self.counted.get(name).unwrap_or(0),
        }
    }
}

/// The resources of a node, and the part in use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GenericCapacity {
    has: Counts,
    taken: GenericUsage,
}

/// The free part of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreeAmount {
    /// The free amount.
    pub free: u64,
    /// The total amount.
    pub of: u64,
}

impl GenericCapacity {
    /// Creates the capacity of a node that declares `has`, with `taken` in use.
    pub fn new(has: Counts, taken: GenericUsage) -> Self {
        Self { has, taken }
    }

    /// Returns true if the node declares no resources.
    pub fn is_empty(&self) -> bool {
        self.has.is_empty()
    }

    /// Adds `taken` to the amounts in use.
    #[must_use]
    pub fn less(mut self, taken: &GenericUsage) -> Self {
        for (name, count) in taken.counted.iter() {
            self.taken.counted.add(name, count);
        }
        for (name, count) in taken.exclusive.iter() {
            self.taken.exclusive.add(name, count);
        }
        self
    }

    /// Returns the free part of a resource, or `None` if the node does not declare it.
    pub fn left(&self, name: &str) -> Option<FreeAmount> {
        let of = self.has.get(name)?;
        let free = of.saturating_sub(self.taken.of(name, of));
        Some(FreeAmount { free, of })
    }

    /// Returns true if more of a resource is in use than the node has.
    pub fn is_overcommitted(&self) -> bool {
        let mut names = self.has.iter();
        names.any(|(name, of)| self.taken.of(name, of) > of)
    }

    /// Returns the free part of each declared resource, sorted by name.
    pub fn all_left(&self) -> impl Iterator<Item = (&str, FreeAmount)> {
        let names = self.has.iter();
        names.filter_map(|(name, _)| Some((name, self.left(name)?)))
    }

    /// Adds one container.
    pub fn take(&mut self, requests: &GenericRequests) {
        self.taken.add(requests);
    }

    /// Removes one container.
    pub fn release(&mut self, requests: &GenericRequests) {
        self.taken.remove(requests);
    }

    /// Returns the first insufficient resource, or `None` if the request fits.
    pub fn shortfall(&self, requests: &GenericRequests) -> Option<GenericShortfall> {
        requests.iter().find_map(|(name, need)| {
            let left = self.left(name).filter(|left| left.of > 0);
            let enough = left.is_some_and(|FreeAmount { free, of }| match need {
                Amount::Count(count) => u64::from(count) <= free,
                Amount::All => free == of,
            });
            (!enough).then(|| GenericShortfall {
                name: name.to_owned(),
                need,
                left,
            })
        })
    }
}

/// Resolves a request to amounts on a node with the capacity `has`. `all` of a missing resource is zero.
pub fn on_node(requests: &GenericRequests, has: &Counts) -> Counts {
    let count = |name: &str, amount| match amount {
        Amount::Count(count) => count.into(),
        Amount::All => has.get(name).unwrap_or(0),
    };
    let counts = requests
        .iter()
        .map(|(name, amount)| (name, count(name, amount)));
    counts.filter(|(_, count)| *count > 0).collect()
}

/// A shortage on a node: prints as `lacks gpu (need 2, 1 free of 4)` or `has no gpu`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenericShortfall {
    /// The resource.
    pub name: String,
    /// The requested amount.
    pub need: Amount,
    /// The free part. `None` if the node has none at all.
    pub left: Option<FreeAmount>,
}

impl fmt::Display for GenericShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, need, left } = self;
        match left {
            Some(FreeAmount { free, of }) => {
                write!(f, "lacks {name} (need {need}, {free} free of {of})")
            }
            None => write!(f, "has no {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `gpu 2, fpga all`
    fn requests(text: &str) -> GenericRequests {
        let mut requests = GenericRequests::default();
        for part in text.split(", ").filter(|part| !part.is_empty()) {
            let (name, amount) = part.split_once(' ').expect("a name and an amount");
            let count = || Amount::Count(amount.parse().expect("a number"));
            let amount = if amount == "all" {
                Amount::All
            } else {
                count()
            };
            requests.add(name, amount);
        }
        requests
    }

    fn taken(all: &[&str]) -> GenericUsage {
        let mut taken = GenericUsage::default();
        for one in all {
            taken.add(&requests(one));
        }
        taken
    }

    fn node() -> Counts {
        [("gpu", 4), ("fpga", 1), ("ssd", 0)].into_iter().collect()
    }

    #[test]
    fn shortages_report_amounts() {
        let check = |used: &[&str], requested: &str, expected: &str| {
            let generic_capacity = GenericCapacity::new(node(), taken(used));
            let message = generic_capacity.shortfall(&requests(requested));
            let message = message.map_or_else(String::new, |short| short.to_string());
            assert_eq!(message, expected, "{used:?} {requested}");
        };
        check(&[], "", "");
        check(&[], "gpu 4", "");
        check(&[], "gpu all, fpga 1", "");
        check(&["gpu 2", "gpu 1"], "gpu 1", "");
        check(
            &["gpu 2", "gpu 1"],
            "gpu 2",
            "lacks gpu (need 2, 1 free of 4)",
        );
        check(&["gpu 1"], "gpu all", "lacks gpu (need all, 3 free of 4)");
        check(&["gpu all"], "gpu 1", "lacks gpu (need 1, 0 free of 4)");
        // Usage may exceed the declared amount.
        check(&["gpu 9"], "gpu 1", "lacks gpu (need 1, 0 free of 4)");
        check(&[], "ssd 1", "has no ssd");
        check(&[], "ssd all", "has no ssd");
        check(&[], "tpu 1", "has no tpu");
        check(&[], "gpu 5, fpga 2", "lacks fpga (need 2, 1 free of 1)");
    }

    #[test]
    fn release_undoes_reserve() {
        let mut generic_capacity = GenericCapacity::new(node(), taken(&["gpu 1"]));
        let before = generic_capacity.clone();
        for requested in ["gpu 2, fpga 1", "gpu all", "tpu 3"] {
            generic_capacity.take(&requests(requested));
            assert_ne!(generic_capacity, before);
            generic_capacity.release(&requests(requested));
            assert_eq!(generic_capacity, before, "{requested}");
        }
        assert!(!generic_capacity.is_overcommitted());
        generic_capacity.take(&requests("gpu 4"));
        assert!(generic_capacity.is_overcommitted());
        generic_capacity.release(&requests("gpu 4"));
        let left: Vec<_> = generic_capacity
            .all_left()
            .map(|(name, left)| (name, left.free))
            .collect();
        assert_eq!(left, [("fpga", 1), ("gpu", 3), ("ssd", 0)]);
    }

    #[test]
    fn all_resolves_to_node_capacity() {
        let counts = |requested| {
            on_node(&requests(requested), &node())
                .iter()
                .map(|(name, count)| format!("{name} {count}"))
                .collect::<Vec<_>>()
                .join(", ")
        };
        assert_eq!(counts("gpu all, tpu 2"), "gpu 4, tpu 2");
        assert_eq!(counts("tpu all, ssd all"), "");
        let used = GenericUsage::counted(on_node(&requests("gpu 2"), &node()));
        let generic_capacity =
            GenericCapacity::new(node(), used).less(&taken(&["gpu 1", "fpga all"]));
        assert_eq!(
            generic_capacity,
            GenericCapacity::new(node(), taken(&["gpu 3", "fpga all"]))
        );
    }
}
