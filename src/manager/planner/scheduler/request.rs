//! The request that filters and strategies work on.

use std::collections::BTreeSet;

use api_compat::containers::features::Feature;
use api_compat::extensions::constraint::Constraint;
use flotilla_model::generic::GenericRequests;
use flotilla_model::{Measured, NodeId, Platform, PublishedPort, Resources, Strategy};

/// The requirements of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Request {
    /// The CPU and memory that the container needs.
    pub claim: Resources,
    /// The memory that it is expected to use. The default for one that will not run.
    pub measured: Measured,
    /// A node is excluded if measured usage leaves too little memory. Otherwise it only ranks last. This is for work that
    /// Flotilla moves or adds by itself, or that can wait.
    pub needs_room: bool,
    /// The generic resources that the container needs. Resources that no node reports are left out.
    pub generic: GenericRequests,
    /// Host ports that must be free on the node.
    pub ports: Vec<PublishedPort>,
    /// The image, as the user wrote it.
    pub image: String,
    /// The image's size in bytes, or 0 if it is unknown.
    pub image_bytes: u64,
    /// A node with a full disk is the last resort, instead of being excluded. This is for work that already exists, or
    /// that can run nowhere else.
    pub tolerates_full_disk: bool,
    /// A node without the image is allowed if another node has the image.
    pub can_transfer_image: bool,
    /// The platform that the user requested.
    pub platform: Option<Platform>,
    /// The user's constraints. All hard ones must hold.
    pub constraints: Vec<Constraint>,
    /// Node restrictions. All must hold.
    pub pins: Vec<Pin>,
    /// The user's affinities. All hard ones must hold.
    pub affinities: Vec<AffinityMatches>,
    /// Fields of the request that older engines do not know.
    pub features: Vec<Feature>,
    /// The strategy that chooses among the nodes that fit.
    pub strategy: Strategy,
    /// The caller's seed for the random strategy.
    pub seed: u64,
}

impl Request {
    /// Returns the larger of the reservation and the estimate.
    pub fn demand(&self) -> Resources {
        self.measured.demand(self.claim)
    }
}

/// An affinity, with the nodes that have a match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AffinityMatches {
    /// The affinity as the user wrote it.
    pub text: String,
    /// The affinity keeps containers apart.
    pub negated: bool,
    /// The affinity is soft: the scheduler ignores it if no node meets it.
    pub soft: bool,
    /// The nodes that have a match.
    pub nodes: BTreeSet<NodeId>,
}

/// Restricts a container to the nodes that have one of its dependencies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    /// The allowed nodes.
    pub nodes: BTreeSet<NodeId>,
    /// The end of the sentence `host3 excluded by …`: `volume data, which is on host1`.
    pub why: String,
}
