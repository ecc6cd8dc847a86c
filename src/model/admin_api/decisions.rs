//! The reasons why a container is on its node, or was refused.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::nodes::Resources;
use crate::Strategy;

/// The reasons for a container's placement or refusal: the answer to `GET /flotilla/v1/decisions/{container}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Decision {
    /// The container's name at that time.
    pub container: String,
    /// The time of the decision.
    pub at: Timestamp,
    /// The chosen node; `None` if the container was refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The reason for the refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The nodes on which its host ports are taken, if that excluded every suitable node. The container was then
    /// placed as if it had no host ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports_taken: Option<String>,
    /// The nodes on which the ports that it exposes on the host's network are taken, if that concerns every suitable
    /// node. Such ports are only hints, so the container runs there all the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposed_taken: Option<String>,
    /// The strategy that chose among the nodes that fit.
    pub strategy: Strategy,
    /// The CPU and memory that the container requests.
    pub claim: Resources,
    /// The generic resources that it requests: numbers by name, or `all`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generic: BTreeMap<String, String>,
    /// Its constraints.
    pub constraints: Vec<String>,
    /// Its affinities.
    pub affinities: Vec<String>,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of nodes that fit.
    pub fit: usize,
    /// The best nodes that fit, best first. The list is limited.
    pub best: Vec<Standing>,
    /// The reasons why other nodes do not fit, one sentence each.
    pub unfit: Vec<String>,
    /// What has become of the container since: it moved, or it waits for its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

/// The rank of a node that fits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Standing {
    /// The node.
    pub node: String,
    /// True if it did not answer the last probe.
    pub suspect: bool,
    /// True if it was lost more than once lately.
    #[serde(default)]
    pub unsteady: bool,
    /// Number of soft constraints and affinities that it does not meet.
    pub soft_unmet: usize,
    /// The share of CPU or memory, whichever is scarcer, that would be free after placement, in thousandths.
    pub left_per_mille: u64,
    /// CPU and memory that were free before.
    pub free: Resources,
    /// The requested generic resources that were free before.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generic: BTreeMap<String, u64>,
    /// Number of its containers.
    pub containers: u32,
    /// True if it had the image.
    pub has_image: bool,
}

impl Standing {
    /// What speaks against the node, in words.
    pub fn drawbacks(&self) -> Vec<String> {
        let plural = if self.soft_unmet == 1 { "" } else { "es" };
        let all = [
            (!self.has_image, "lacks the image"),
            (
                self.soft_unmet > 0,
                &format!("breaks {} soft wish{plural}", self.soft_unmet),
            ),
            (self.suspect, "did not answer just now"),
            (self.unsteady, "was lost more than once lately"),
        ];
        all.iter()
            .filter(|one| one.0)
            .map(|one| one.1.to_owned())
            .collect()
    }
}
