//! Describes why no node fits a container, and suggests a remedy for each node.

use std::fmt;
use std::sync::Arc;

use flotilla_model::Shortfall;

use crate::scheduler::{Grouped, Incompatible, Reason};

/// The reason why a workload cannot be placed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// The full message, as returned for a refused create.
    pub why: String,
    /// The reason for each node. Empty if the cause is not specific to nodes.
    pub nodes: Arc<[Incompatible]>,
    /// True if it waits for another service, or for its pre-deploy command.
    pub is_dependency: bool,
}

impl Incompatible {
    /// Suggests how to pass the filter that this node failed.
    pub fn remedy(&self) -> String {
        let node = &self.node;
        match &self.reason {
            Reason::Joining | Reason::Unsynced => "wait until it has joined".to_owned(),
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
            Reason::Pinned { why } => format!("remove the dependency on {why}"),
            Reason::Port { by, .. } => format!("publish another port, or stop {by}"),
            Reason::Lacks(short) => capacity_remedy(short),
            Reason::MemoryInUse(_) => "stop other containers there, or add a node".to_owned(),
            Reason::LacksGeneric(shortfall) => {
                format!("request less {}, or add some there", shortfall.name)
            }
            Reason::DiskFull(_) | Reason::ImageTooLarge { .. } => {
                format!("free space there; see flotilla gc --all --dry-run {node}")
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

fn capacity_remedy(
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
