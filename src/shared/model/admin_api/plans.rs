//! Dry runs: where a container would go, and what the loss of a node would do.

use serde::{Deserialize, Serialize};

use super::decisions::Decision;

/// The body of `POST /flotilla/v1/plan`, a dry run. It must have `Create`, `Lose` or both.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct PlanRequest {
    /// The body of a `POST /containers/create` that is not carried out. Without `Image`, every node counts as having
    /// the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create: Option<serde_json::Value>,
    /// The number of containers to place, from 1 to 10,000. Defaults to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// The name or ID of a node whose loss is simulated, after the creates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lose: Option<String>,
    /// Simulate a drain instead of a loss. Containers that are leaving the node are included until they have stopped
    /// there.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drain: bool,
    /// With `Drain`: also move volumes, with their containers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_volumes: bool,
}

/// The result of a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Plan {
    /// The nodes of the containers, in the order of their placement.
    pub placed: Vec<String>,
    /// The decision about the last container. It may be a refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decision: Option<Decision>,
    /// The warning that the last successful create would return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The effect of losing the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
}

/// The effect of losing a node on its containers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Loss {
    /// The node.
    pub node: String,
    /// Containers that fit on another node.
    pub movable: Vec<Moved>,
    /// Containers that could no longer run.
    pub stranded: Vec<Stranded>,
    /// Set if the managers would lose their majority with the node's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A container that fits on another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Moved {
    /// The name.
    pub container: String,
    /// The destination node.
    pub node: String,
    /// The volumes that move with the container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// Describes a volume whose data stays behind, so that the container starts with an empty one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without: Option<String>,
}

/// A container that could no longer run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Stranded {
    /// The name.
    pub container: String,
    /// The reason.
    pub why: String,
    /// True if the container is running without a restart policy, like a one-off job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_job: bool,
}

impl Stranded {
    /// Returns true if some node would take the container if that node had more free resources.
    pub fn lacks_capacity(&self) -> bool {
        let phrases = [" (need ", " slots taken", " low on disk "];
        phrases.iter().any(|it| self.why.contains(it))
    }
}
