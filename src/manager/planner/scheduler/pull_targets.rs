//! Chooses the nodes that receive an image after a pull or load.
//!
//! **Invariant**: the same name goes to the same nodes as long as they exist. Different images spread over the
//! cluster.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use flotilla_model::{Availability, NodeId, Platform};

/// The largest number of nodes that all get an image. In larger clusters, many nodes would never use it.
const SMALL_CLUSTER_NODES: usize = 16;
/// The number of nodes that get an image in larger clusters. Two of them can be lost.
const LARGE_CLUSTER_COPIES: usize = 3;

/// The number of nodes that get an image before a container there needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PullTo {
    /// All nodes of a small cluster, a few of a large one.
    #[default]
    Auto,
    /// All nodes.
    All,
    /// This many nodes.
    Nodes(usize),
}

/// A node that is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receiver {
    /// The node.
    pub node: NodeId,
    /// The availability that an operator has set.
    pub availability: Availability,
    /// True if one of its disks is nearly full.
    pub is_full: bool,
    /// The node's platform, if known.
    pub platform: Option<Platform>,
}

/// Returns the nodes that receive the image `name`, in the order of `all`. `platforms` lists the image's platforms, if
/// known. Inactive nodes, full nodes and nodes of other platforms are used only if there are no others; the engine then reports a
/// platform mismatch.
pub fn receivers(
    pull_to: PullTo,
    name: &str,
    platforms: &[Platform],
    all: &[Receiver],
) -> Vec<NodeId> {
    let runs_it = |receiver: &&Receiver| {
        let runs = |has: &Platform| platforms.iter().any(|platform| has.runs(platform));
        platforms.is_empty() || receiver.platform.as_ref().is_none_or(runs)
    };
    let is_active = |receiver: &&Receiver| receiver.availability == Availability::Active;
    let has_space = |receiver: &&Receiver| !receiver.is_full;
    let mut fit: Vec<&Receiver> = all.iter().collect();
    for preference in [
        &runs_it as &dyn Fn(&&Receiver) -> bool,
        &is_active,
        &has_space,
    ] {
        if fit.iter().any(preference) {
            fit.retain(preference);
        }
    }
    let count = match pull_to {
        PullTo::Auto if fit.len() > SMALL_CLUSTER_NODES => LARGE_CLUSTER_COPIES,
        PullTo::Auto | PullTo::All => fit.len(),
        PullTo::Nodes(count) => count,
    };
    let mut ranked: Vec<NodeId> = fit.iter().map(|receiver| receiver.node).collect();
    ranked.sort_by_cached_key(|node| {
        let mut hasher = DefaultHasher::new();
        (name, node).hash(&mut hasher);
        hasher.finish()
    });
    ranked.truncate(count.max(1));
    let chosen = all.iter().map(|receiver| receiver.node);
    chosen.filter(|node| ranked.contains(node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One word per node. Nodes are active unless marked `p` (paused), and amd64 unless marked `r` (arm64).
    fn nodes(marks: &str) -> Vec<Receiver> {
        let read = |(number, marks): (usize, &str)| Receiver {
            node: NodeId::from_bytes([u8::try_from(number).expect("a small number"); 16]),
            is_full: marks.contains('f'),
            availability: if marks.contains('p') {
                Availability::Pause
            } else {
                Availability::Active
            },
            platform: Some(platform(if marks.contains('r') {
                "arm64"
            } else {
                "amd64"
            })),
        };
        marks.split_whitespace().enumerate().map(read).collect()
    }

    fn platform(arch: &str) -> Platform {
        Platform {
            os: "linux".to_owned(),
            arch: arch.to_owned(),
        }
    }

    fn chosen(pull_to: PullTo, platforms: &[&str], all: &[Receiver]) -> Vec<u8> {
        let platforms: Vec<_> = platforms.iter().map(|arch| platform(arch)).collect();
        let nodes = receivers(pull_to, "it:1", &platforms, all);
        nodes.iter().map(|node| node.as_bytes()[0]).collect()
    }

    #[test]
    fn image_goes_to_nodes_that_can_run_it() {
        let check = |marks: &str, platforms: &[&str], expected: &[u8]| {
            let found = chosen(PullTo::Auto, platforms, &nodes(marks));
            assert_eq!(found, expected, "{marks} {platforms:?}");
        };
        check("x x x", &[], &[0, 1, 2]);
        check("x p x", &[], &[0, 2]);
        check("p p", &[], &[0, 1]);
        check("x r p", &["amd64"], &[0]);
        check("x r", &["amd64", "arm64"], &[0, 1]);
        check("x r", &["arm"], &[1]);
        // No node can run the image. All nodes are tried, and their engines report the error.
        check("x x", &["arm64"], &[0, 1]);
        check("", &[], &[]);
    }

    #[test]
    fn large_cluster_gets_few_copies() {
        let sixteen = nodes(&"x ".repeat(16));
        let seventeen = nodes(&"x ".repeat(17));
        let check = |pull_to, all: &[Receiver], count: usize| {
            assert_eq!(chosen(pull_to, &[], all).len(), count, "{pull_to:?}");
        };
        check(PullTo::Auto, &sixteen, 16);
        check(PullTo::Auto, &seventeen, 3);
        check(PullTo::All, &seventeen, 17);
        check(PullTo::Nodes(5), &seventeen, 5);
        check(PullTo::Nodes(5), &nodes("x x"), 2);
        // The same nodes are chosen again as long as they exist.
        let few = chosen(PullTo::Auto, &[], &seventeen);
        let without: Vec<_> = seventeen
            .iter()
            .filter(|receiver| !few.contains(&receiver.node.as_bytes()[0]))
            .take(10)
            .chain(
                seventeen
                    .iter()
                    .filter(|r| few.contains(&r.node.as_bytes()[0])),
            )
            .cloned()
            .collect();
        let mut again = chosen(PullTo::Nodes(3), &[], &without);
        again.sort_unstable();
        assert_eq!(again, few);
    }
}
