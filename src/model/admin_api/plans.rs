//! Dry runs: where a container would go, and what the loss of a node would do.

use serde::{Deserialize, Serialize};

use super::decisions::Decision;

/// The body of `POST /flotilla/v1/plan`, a dry run. It must have `create`, `lose` or both.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub struct AskPlan {
    /// The body of a `POST /containers/create` that is not carried out. Without `Image`, every node counts as having
    /// the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create: Option<serde_json::Value>,
    /// The number of such containers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// The node that is assumed to be lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lose: Option<String>,
    /// The node is drained and not lost. Containers that are leaving it count as its own until they have stopped there.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drain: bool,
    /// Volumes leave the drained node with their containers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_volumes: bool,
}

/// The result of a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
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
#[serde(rename_all = "PascalCase")]
pub struct Loss {
    /// The node.
    pub node: String,
    /// Containers that fit on another node.
    pub movable: Vec<Moved>,
    /// Containers that could no longer run.
    pub stranded: Vec<Stranded>,
}

/// A container that fits on another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Moved {
    /// Its name.
    pub container: String,
    /// The node that has room for it.
    pub node: String,
    /// The volumes that go along.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
}

/// A container that could no longer run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Stranded {
    /// Its name.
    pub container: String,
    /// The reason.
    pub why: String,
    /// It runs and has no restart policy, as a job that comes to its end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_job: bool,
}
