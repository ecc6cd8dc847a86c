//! Explanations of scheduling decisions.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::nodes::Resources;
use crate::Strategy;
use crate::parse::pluralize;

/// A scheduling decision: the response to `GET /flotilla/v1/decisions/{container}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Decision {
    /// The container's name at that time.
    pub container: String,
    /// The time of the decision.
    pub at: Timestamp,
    /// The chosen node; absent if the container was rejected.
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
    /// The constraints.
    pub constraints: Vec<String>,
    /// The affinities.
    pub affinities: Vec<String>,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of nodes that fit.
    pub fit: usize,
    /// Up to 16 nodes that fit, best first.
    pub best: Vec<Standing>,
    /// The reasons why other nodes do not fit, one sentence each.
    pub unfit: Vec<String>,
    /// What happened after the decision: the container was rescheduled, or is waiting for its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

/// The rank of a node that fits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Standing {
    /// The node.
    pub node: String,
    /// True if the node missed the last probe.
    pub suspect: bool,
    /// True if the node went down more than once recently.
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
    /// Describes the factors that lower the node's rank.
    pub fn drawbacks(&self) -> Vec<String> {
        let unmet = pluralize(self.soft_unmet, "soft constraint");
        let all = [
            (!self.has_image, "lacks the image"),
            (self.soft_unmet > 0, &format!("violates {unmet}")),
            (self.suspect, "missed the last probe"),
            (self.unsteady, "went down more than once recently"),
        ];
        all.iter()
            .filter(|one| one.0)
            .map(|one| one.1.to_owned())
            .collect()
    }
}
