//! Explains to the user why a container cannot be placed, node by node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api_compat::ApiVersion;
use flotilla_model::admin_api::Disk;
use flotilla_model::generic::GenericShortfall;
use flotilla_model::resources::Memory;
use flotilla_model::{NO_NODES, NodeName, Platform, PublishedPort, Shortfall};

/// The reason why a container cannot be placed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// A missing image is the only obstacle. The client can pull it and retry.
    NoImage {
        /// The image, as the user wrote it.
        image: String,
    },
    /// Every node fails a filter. Ordered by the nodes' names.
    NoNodeFits(Vec<Incompatible>),
}

impl std::error::Error for Refusal {}

impl Refusal {
    /// Returns true if a node would fit if other containers left it.
    pub fn is_for_other_containers(&self) -> bool {
        let Self::NoNodeFits(unfit) = self else {
            return false;
        };
        unfit.iter().any(|unfit| {
            matches!(
                unfit.reason,
                Reason::Lacks(_)
                    | Reason::MemoryInUse(_)
                    | Reason::LacksGeneric(_)
                    | Reason::Port { .. }
                    | Reason::Slots { .. }
            )
        })
    }

    /// Returns true if measured usage has excluded a node.
    pub fn is_for_usage(&self) -> bool {
        matches!(self, Self::NoNodeFits(unfit) if unfit.iter().any(|it| matches!(it.reason, Reason::MemoryInUse(_))))
    }

    /// Returns the nodes that fail only because of a port, with the containers that hold it. Returns `None` if there
    /// are no such nodes.
    pub fn ports_taken(&self) -> Option<String> {
        let Self::NoNodeFits(unfit) = self else {
            return None;
        };
        let is_port = |unfit: &&Incompatible| matches!(unfit.reason, Reason::Port { .. });
        let unfit: Vec<_> = unfit.iter().filter(is_port).cloned().collect();
        (!unfit.is_empty()).then(|| Grouped(&unfit).to_string())
    }
}

/// A node and the first filter that it failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incompatible {
    /// The node.
    pub node: NodeName,
    /// The reason.
    pub reason: Reason,
}

/// The filter that a node failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// The node's engine was never reached.
    Joining,
    /// The node is down.
    Down {
        /// The reason that the leader recorded.
        reason: String,
    },
    /// The node keeps its containers and takes no new ones.
    Paused,
    /// The node is being drained.
    Drained,
    /// The resource usage of the node's containers is not known yet.
    Unsynced,
    /// The node has another platform.
    Platform {
        /// The requested platform.
        requested: Platform,
        /// The node's platform.
        has: Platform,
    },
    /// The node does not meet a constraint.
    Constraint {
        /// The constraint as it was written.
        constraint: String,
        /// The key of the constraint.
        key: String,
        /// The node's value for the key, or `None` if the key is the node's name.
        value: Option<String>,
    },
    /// The node does not meet an affinity.
    Affinity {
        /// The affinity as it was written.
        affinity: String,
        /// The affinity keeps containers apart.
        negated: bool,
    },
    /// The node has reached its limit of containers.
    Slots {
        /// The limit.
        slots: u32,
    },
    /// The node's engine is too old for a field of the request.
    Feature {
        /// The field.
        field: &'static str,
        /// The API version that introduced the field.
        since: ApiVersion,
        /// The newest API version that the engine supports.
        max_api: ApiVersion,
    },
    /// The node lacks something that the container depends on.
    Pinned {
        /// The end of the sentence `host3 excluded by …`.
        why: String,
    },
    /// A host port is taken.
    Port {
        /// The port.
        port: PublishedPort,
        /// The name of the container that has it.
        by: String,
    },
    /// The node has too little free CPU or memory.
    Lacks(Shortfall),
    /// The node's containers use the memory that is not reserved.
    MemoryInUse(Shortfall),
    /// The node has too little of a generic resource, or none.
    LacksGeneric(GenericShortfall),
    /// A disk of the node is nearly full.
    DiskFull(Disk),
    /// The image does not fit on the node's disk.
    ImageTooLarge {
        /// The image's size in bytes.
        need: u64,
        /// The free bytes.
        free: u64,
    },
    /// The node lacks the image.
    Image {
        /// The image.
        image: String,
    },
}

impl Reason {
    /// Returns true if one sentence can cover both reasons. They must come from the same filter and differ only in
    /// the numbers and names that the sentence lists.
    fn joins(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Lacks(one), Self::Lacks(other)) => {
                (one.kind, one.need, one.of) == (other.kind, other.need, other.of)
            }
            (Self::LacksGeneric(one), Self::LacksGeneric(other)) => {
                let of = |shortfall: &GenericShortfall| shortfall.left.map(|left| left.of);
                (&one.name, one.need, of(one)) == (&other.name, other.need, of(other))
            }
            (Self::Port { port, .. }, Self::Port { port: other, .. }) => port == other,
            (
                Self::Constraint { constraint, .. },
                Self::Constraint {
                    constraint: other, ..
                },
            ) => constraint == other,
            (one, other) => one == other,
        }
    }
}

impl Refusal {
    /// Returns the message without "no node fits", for a sentence that already says so.
    pub(crate) fn reasons(&self) -> String {
        match self {
            Self::NoNodeFits(unfit) if !unfit.is_empty() => Grouped(unfit).to_string(),
            Self::NoNodeFits(_) | Self::NoImage { .. } => self.to_string(),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unfit = match self {
            Self::NoImage { image } => return write!(f, "no such image: {image}"),
            Self::NoNodeFits(unfit) => unfit,
        };
        if unfit.is_empty() {
            return f.write_str(NO_NODES);
        }
        f.write_str("no node fits: ")?;
        Grouped(unfit).fmt(f)
    }
}

/// Groups nodes that do not fit. Nodes with the same reason share a sentence.
#[derive(Debug, derive_more::Display)]
#[display("{}", self.sentences().join("; "))]
pub struct Grouped<'a>(pub &'a [Incompatible]);

impl Grouped<'_> {
    /// Returns the sentences, in the order of their first nodes.
    pub fn sentences(&self) -> Vec<String> {
        self.groups()
            .iter()
            .map(|group| Sentence(group).to_string())
            .collect()
    }

    fn groups(&self) -> Vec<Vec<&Incompatible>> {
        let mut groups: Vec<Vec<&Incompatible>> = Vec::new();
        // In an outage, each node is down with a text of its own. Comparing all pairs would be slow.
        let mut by_text: BTreeMap<Option<&str>, Vec<usize>> = BTreeMap::new();
        for unfit in self.0 {
            let text = if let Reason::Down { reason } = &unfit.reason {
                Some(reason.as_str())
            } else {
                None
            };
            let similar = by_text.entry(text).or_default();
            let joins = |at: &&usize| groups[**at][0].reason.joins(&unfit.reason);
            match similar.iter().find(joins) {
                Some(at) => groups[*at].push(unfit),
                None => {
                    similar.push(groups.len());
                    groups.push(vec![unfit]);
                }
            }
        }
        groups
    }
}

/// One sentence about nodes that share a reason.
struct Sentence<'a>(&'a [&'a Incompatible]);

impl fmt::Display for Sentence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_group(f, self.0)
    }
}

fn write_group(f: &mut fmt::Formatter<'_>, group: &[&Incompatible]) -> fmt::Result {
    let names: Vec<_> = group.iter().map(|unfit| unfit.node.as_str()).collect();
    f.write_str(&names.join(", "))?;
    let many = group.len() > 1;
    let are = if many { "are" } else { "is" };
    let lack = if many { "lack" } else { "lacks" };
    match &group[0].reason {
        Reason::Joining => write!(f, " {are} joining"),
        Reason::Down { reason } => write!(f, " {are} down ({reason})"),
        Reason::Paused => write!(f, " {are} paused"),
        Reason::Drained => write!(f, " {are} drained"),
        Reason::Unsynced => write!(f, " {are} still syncing"),
        Reason::Platform { requested, has } => write!(f, " {are} {has}, not {requested}"),
        Reason::Constraint {
            constraint, key, ..
        } => {
            write!(f, " excluded by constraint {constraint}")?;
            match values(group) {
                values if values.is_empty() => Ok(()),
                values => write!(f, " ({key} is {})", values.join(", ")),
            }
        }
        Reason::Affinity { affinity, negated } => {
            let (has, it) = match (negated, many) {
                (false, false) => ("has", "no match"),
                (false, true) => ("have", "no match"),
                (true, false) => ("has", "it"),
                (true, true) => ("have", "it"),
            };
            write!(f, " excluded by affinity {affinity} ({has} {it})")
        }
        Reason::Slots { slots } => {
            let (has, its) = if many {
                ("have", "their")
            } else {
                ("has", "its")
            };
            write!(f, " {has} all of {its} {slots} slots taken")
        }
        Reason::Feature {
            field,
            since,
            max_api,
        } => {
            let speak = if many { "speak" } else { "speaks" };
            write!(
                f,
                " {speak} API {max_api} at most, and {field} needs {since}"
            )
        }
        Reason::Pinned { why } => write!(f, " excluded by {why}"),
        Reason::Port { port, .. } => {
            let have = if many { "have" } else { "has" };
            write!(f, " {have} port {port} taken (by {})", holders(group))
        }
        Reason::Lacks(short) if many => {
            let Shortfall { kind, need, of, .. } = *short;
            let need = kind.need(need);
            let of = kind.amount(of);
            write!(
                f,
                " {lack} {kind} (need {need}; {} free of {of})",
                amounts(group)
            )
        }
        Reason::Lacks(short) => write!(f, " {lack} {} ({short})", short.kind),
        Reason::MemoryInUse(short) => write!(f, " {lack} memory by measured usage ({short})"),
        Reason::LacksGeneric(shortfall) if many => {
            let GenericShortfall { name, need, left } = shortfall;
            match left {
                Some(left) => write!(
                    f,
                    " lack {name} (need {need}; {} free of {})",
                    amounts(group),
                    left.of
                ),
                None => write!(f, " have no {name}"),
            }
        }
        Reason::LacksGeneric(shortfall) => write!(f, " {shortfall}"),
        Reason::DiskFull(disk) => write!(f, " {are} low on disk ({disk})"),
        Reason::ImageTooLarge { need, free } => {
            let need = Memory(*need);
            let free = Memory(*free);
            write!(
                f,
                " {lack} disk space for the image (need {need}; {free} free)"
            )
        }
        Reason::Image { image } => write!(f, " {lack} image {image}"),
    }
}

/// Returns the free amounts on the nodes, in the order of the nodes.
fn amounts(group: &[&Incompatible]) -> String {
    let amount = |unfit: &&Incompatible| {
        if let Reason::LacksGeneric(shortfall) = &unfit.reason {
            return Some(shortfall.left?.free.to_string());
        }
        let Reason::Lacks(short) = unfit.reason else {
            return None;
        };
        Some(short.kind.amount(short.free))
    };
    group
        .iter()
        .filter_map(amount)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns the nodes' values for a constraint, in the order of the nodes. Has one entry if all values are equal.
fn values<'a>(group: &[&'a Incompatible]) -> Vec<&'a str> {
    let value = |unfit: &&'a Incompatible| {
        let Reason::Constraint { value, .. } = &unfit.reason else {
            return None;
        };
        value.as_deref()
    };
    let mut values: Vec<_> = group.iter().filter_map(value).collect();
    if values.iter().all(|value| *value == values[0]) {
        values.truncate(1);
    }
    values
}

/// Returns the containers that hold a port, deduplicated.
fn holders(group: &[&Incompatible]) -> String {
    let mut names = BTreeSet::new();
    for unfit in group {
        if let Reason::Port { by, .. } = &unfit.reason {
            names.insert(by.as_str());
        }
    }
    names.into_iter().collect::<Vec<_>>().join(", ")
}
