//! Names the reason for a refusal in one word, so that refusals can be counted.
//!
//! **Invariant**: the word is one of [`REFUSAL_KINDS`], whatever a client has asked for.

use flotilla_model::resources::Kind;

use crate::scheduler::{Reason, Refusal, Unplaceable};

/// All words. A node that fails for a later one came closer to taking the container.
pub const REFUSAL_KINDS: [&str; 13] = [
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
    "image",
];

impl Unplaceable {
    /// The obstacle on the node that came closest.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Ambiguous(_) | Self::Conflict(_) => "conflict",
            Self::Apart { .. } => "dependency",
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
        | Reason::Uncounted => "unavailable",
        Reason::Platform { .. } => "platform",
        Reason::Constraint { .. } => "constraint",
        Reason::Affinity { .. } => "affinity",
        Reason::Feature { .. } => "engine_version",
        Reason::Pinned { .. } => "dependency",
        Reason::Slots { .. } => "slots",
        Reason::Port { .. } => "port",
        Reason::Lacks(lack) if lack.kind == Kind::Cpu => "cpu",
        Reason::Lacks(_) => "memory",
        Reason::Scarce(_) => "generic",
        Reason::Image { .. } => "image",
    }
}
