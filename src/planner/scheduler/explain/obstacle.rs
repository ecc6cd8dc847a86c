//! What keeps a container from all nodes, and what a person can do about it on each.

use std::fmt;
use std::sync::Arc;

use flotilla_model::Shortfall;

use crate::scheduler::{Grouped, Incompatible, Reason};

/// The reason why something gets no node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// All of it, in the words of a refused create.
    pub why: String,
    /// The same for each node. Empty if the nodes are not the reason.
    pub nodes: Arc<[Incompatible]>,
}

impl Incompatible {
    /// What would get a container past the filter that this node has failed.
    pub fn remedy(&self) -> String {
        let node = &self.node;
        match &self.reason {
            Reason::Joining | Reason::Uncounted => "wait until it has joined".to_owned(),
            Reason::Down { .. } => "bring it back".to_owned(),
            Reason::Paused | Reason::Drained => {
                format!("flotilla node update {node} --availability active")
            }
            Reason::Platform { has, .. } => format!("use an image for {has}"),
            Reason::Constraint { key, .. } => {
                format!("drop the constraint, or change {key} of the node")
            }
            Reason::Affinity { affinity, .. } => format!("drop the affinity {affinity}"),
            Reason::Slots { .. } => "remove a container there, or give it more slots".to_owned(),
            Reason::Feature { .. } => "upgrade its Docker Engine".to_owned(),
            Reason::Pinned { why } => format!("do without {why}"),
            Reason::Port { by, .. } => format!("publish another port, or stop {by}"),
            Reason::Lacks(short) => more_room(short),
            Reason::Scarce(scarcity) => {
                format!("ask for less {}, or add some there", scarcity.name)
            }
            Reason::Image { image } => format!("docker pull {image}"),
        }
    }
}

impl fmt::Display for Incompatible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Grouped(std::slice::from_ref(self)).fmt(f)
    }
}

fn more_room(
    &Shortfall {
        kind,
        need,
        free,
        of,
    }: &Shortfall,
) -> String {
    let less = format!("reserve at most {} {kind}", kind.amount(free));
    match need <= of {
        true => format!(
            "free {} there, or {less}",
            kind.need(need.saturating_sub(free))
        ),
        false => format!("{less}, or add a larger node"),
    }
}
