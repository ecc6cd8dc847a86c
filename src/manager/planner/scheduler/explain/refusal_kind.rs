//! Classifies refusals for metrics.
//!
//! **Invariant**: the kind is always one of [`REFUSAL_KINDS`], regardless of the request.

use flotilla_model::resources::Kind;

use crate::scheduler::{Reason, Refusal, Unplaceable};

/// All kinds. A node rejected for a later kind came closer to fitting.
pub const REFUSAL_KINDS: [&str; 14] = [
    "conflict",
    "unavailable",
    "platform",
    "constraint",
    "affinity",
    "engine_version",
    "dependency",
    "slots",
    "port",
    "cpu",
    "memory",
    "generic",
    "disk",
    "image",
];

impl Unplaceable {
    /// Returns the obstacle on the node that came closest.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Ambiguous(_) | Self::Conflict(_) => "conflict",
            Self::SplitDependencies { .. } => "dependency",
            Self::NoImage { .. } | Self::NoNode(Refusal::NoImage { .. }) => "image",
            Self::NoNode(Refusal::NoNodeFits(nodes)) => {
                let is_met = |word: &&str| nodes.iter().any(|node| kind(&node.reason) == *word);
                REFUSAL_KINDS
                    .into_iter()
                    .rfind(is_met)
                    .unwrap_or("unavailable")
            }
        }
    }
}

fn kind(reason: &Reason) -> &'static str {
    match reason {
        Reason::Joining
        | Reason::Down { .. }
        | Reason::Paused
        | Reason::Drained
        | Reason::Unsynced => "unavailable",
        Reason::Platform { .. } => "platform",
        Reason::Constraint { .. } => "constraint",
        Reason::Affinity { .. } => "affinity",
        Reason::Feature { .. } => "engine_version",
        Reason::Pinned { .. } => "dependency",
        Reason::Slots { .. } => "slots",
        Reason::Port { .. } => "port",
        Reason::Lacks(lack) if lack.kind == Kind::Cpu => "cpu",
        Reason::Lacks(_) | Reason::MemoryInUse(_) => "memory",
        Reason::LacksGeneric(_) => "generic",
        Reason::DiskFull(_) | Reason::ImageTooLarge { .. } => "disk",
        Reason::Image { .. } => "image",
    }
}
