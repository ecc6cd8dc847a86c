//! The rows of a volume list and their names: the volumes that nodes list, and the records that no node has a volume
//! for.
//!
//! **Invariant**: no name is shown twice, and a recorded volume is never confused with another one of the same name.

use std::collections::{BTreeMap, BTreeSet};

/// A volume's recorded location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// On no node so far.
    Unbound,
    /// On one node, by its index among the listed nodes. `None` if that node is not listed.
    On(Option<usize>),
    /// The same volume on every node.
    Shared,
    /// One volume on each node.
    PerNode,
}

/// One row of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Row {
    /// The data that the row shows.
    pub(super) source: Source,
    /// The name that the row shows.
    pub(super) display_name: String,
}

/// The data that a row shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// A volume that a node lists, by its index in the list.
    Listed(usize),
    /// The record of that name.
    Record,
}

/// Builds the rows of a list. `listed` are volumes as nodes list them, each with the index of its node in `nodes`.
/// Volumes of healthy nodes come first. Volumes that are `deferred` for a deferred removal are left out. A name gets its
/// node in front if the volume is `superseded`, or if several nodes have an unrecorded volume of that name.
pub(super) fn rows(
    listed: &[(usize, &str)],
    deferred: &BTreeSet<(usize, &str)>,
    superseded: &BTreeSet<(usize, &str)>,
    nodes: &[&str],
    records: &BTreeMap<&str, Place>,
) -> Vec<Row> {
    let mut holders: BTreeMap<&str, usize> = BTreeMap::new();
    let is_there =
        |volume: &&(usize, &str)| !deferred.contains(*volume) && !superseded.contains(*volume);
    for (_, name) in listed.iter().filter(is_there) {
        *holders.entry(name).or_default() += 1;
    }
    let qualified = |node: usize, name: &str| match nodes.get(node) {
        Some(node) => format!("{node}/{name}"),
        None => name.to_owned(),
    };
    let mut shown = BTreeSet::new();
    let mut rows = Vec::new();
    for (at, volume) in listed.iter().enumerate() {
        if deferred.contains(volume) {
            continue;
        }
        let (node, name) = volume;
        if superseded.contains(volume) {
            rows.push(Row {
                source: Source::Listed(at),
                display_name: qualified(*node, name),
            });
            continue;
        }
        let is_one_of_several = holders.get(name).is_some_and(|count| *count > 1);
        let is_the_record = match records.get(name) {
            Some(Place::On(home)) => *home == Some(*node),
            Some(Place::Shared) if shown.contains(name) => continue,
            Some(Place::Shared) => true,
            Some(Place::PerNode) => {
                shown.insert(*name);
                false
            }
            Some(Place::Unbound) | None => {
                shown.insert(*name);
                !is_one_of_several
            }
        };
        let display_name = if is_the_record {
            shown.insert(*name);
            (*name).to_owned()
        } else {
            qualified(*node, name)
        };
        let source = Source::Listed(at);
        rows.push(Row {
            source,
            display_name,
        });
    }
    let missing = records.keys().filter(|name| !shown.contains(*name));
    rows.extend(missing.map(|name| Row {
        source: Source::Record,
        display_name: (*name).to_owned(),
    }));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    /// `listed` are `node/name`, with `!` if due for removal and `~` if superseded. A row from a record ends with a
    /// star.
    #[track_caller]
    fn check(listed: &'static str, records: &[(&'static str, Place)], expected: &str) {
        let read = |text: &'static str| {
            let (node, name) = text.split_once('/').expect("node/name");
            let node = NODES.iter().position(|known| *known == node);
            (node.expect("a node"), name.trim_end_matches(['!', '~']))
        };
        let marked = |mark: char| {
            let marked = listed.split_whitespace();
            let marked = marked.filter(move |text| text.ends_with(mark));
            marked.map(read).collect()
        };
        let deferred = marked('!');
        let superseded = marked('~');
        let listed: Vec<_> = listed.split_whitespace().map(read).collect();
        let records = records.iter().copied().collect();
        let shown: Vec<_> = rows(&listed, &deferred, &superseded, &NODES, &records)
            .into_iter()
            .map(|row| match row.source {
                Source::Listed(_) => row.display_name,
                Source::Record => format!("{}*", row.display_name),
            })
            .collect();
        assert_eq!(shown.join(" "), expected);
    }

    #[test]
    fn each_volume_is_shown_once() {
        use Place::{On, PerNode, Shared, Unbound};
        check("n1/a n2/b", &[], "a b");
        check("n1/a n2/a n3/b", &[], "n1/a n2/a b");
        check("", &[("a", Unbound)], "a*");
        // A volume created on the engine itself takes the place of the record.
        check("n2/a", &[("a", Unbound)], "a");
        check("n1/a n2/a", &[("a", Unbound)], "n1/a n2/a");
        check("n1/a", &[("a", On(Some(0)))], "a");
        // An unmanaged volume of the same name neither hides the recorded one nor takes its name.
        check("n1/a n2/a", &[("a", On(Some(0)))], "a n2/a");
        check("n2/a", &[("a", On(Some(0)))], "n2/a a*");
        check("n2/a", &[("a", On(None))], "n2/a a*");
        check("", &[("a", On(Some(0)))], "a*");
        check("n2/a n3/a", &[("a", Shared)], "a");
        check("", &[("a", Shared), ("b", PerNode)], "a* b*");
        check("n2/b", &[("b", PerNode)], "n2/b");
        check("n1/b n3/b", &[("b", PerNode)], "n1/b n3/b");
        // A volume removed while its node was down: any other volume of the name is the only one.
        check("n1/a!", &[], "");
        check("n1/a! n2/a", &[], "a");
        check("n1/a!", &[("a", On(Some(1)))], "a*");
        // A volume replaced while its node was down: it never gets the bare name back, even if the new one is gone.
        check("n1/a~ n2/a", &[("a", On(Some(1)))], "n1/a a");
        check("n1/a~ n2/a", &[], "n1/a a");
        check("n1/a~", &[], "n1/a");
        check("n1/a~", &[("a", Unbound)], "n1/a a*");
    }
}
