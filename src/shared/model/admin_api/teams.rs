//! Teams.

use serde::{Deserialize, Serialize};

/// Path of the teams. A POST creates one, a POST to `…/{team}/update` changes it, and a DELETE of `…/{team}` removes it.
pub const TEAMS: &str = "/flotilla/v1/teams";

/// The body of a request that creates or changes a team. Absent fields keep their value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct TeamRequest {
    /// The name of a new team.
    pub name: String,
    /// The CPU quota, in billionths of a CPU. 0 removes it.
    #[serde(rename = "NanoCPUs")]
    pub cpu_nanos: Option<u64>,
    /// The memory quota in bytes. 0 removes it.
    pub memory_bytes: Option<u64>,
    /// The CPU limit of a container that sets none, if the team has a CPU quota.
    #[serde(rename = "DefaultNanoCPUs")]
    pub default_cpu_nanos: Option<u64>,
    /// The memory limit of a container that sets none.
    pub default_memory_bytes: Option<u64>,
    /// The default and the highest process limit of a container.
    pub pids_limit: Option<u64>,
    /// Placement constraints to add, such as `node.labels.team==shop`.
    pub add_constraints: Vec<String>,
    /// Placement constraints to remove.
    pub remove_constraints: Vec<String>,
    /// Grants to add, such as `ports:80`.
    pub add_grants: Vec<String>,
    /// Grants to remove.
    pub remove_grants: Vec<String>,
}

/// A team and what it uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Team {
    /// The name.
    pub name: String,
    /// The CPU quota, in billionths of a CPU. 0 if there is none.
    #[serde(rename = "NanoCPUs")]
    pub cpu_nanos: u64,
    /// The memory quota in bytes. 0 if there is none.
    pub memory_bytes: u64,
    /// The sum of the CPU limits of its containers that have not exited.
    #[serde(rename = "UsedNanoCPUs")]
    pub used_cpu_nanos: u64,
    /// The sum of their memory limits.
    pub used_memory_bytes: u64,
    /// The CPU limit of a container that sets none, if the team has a CPU quota.
    #[serde(rename = "DefaultNanoCPUs")]
    pub default_cpu_nanos: u64,
    /// The memory limit of a container that sets none.
    pub default_memory_bytes: u64,
    /// The default and the highest process limit of a container.
    pub pids_limit: u64,
    /// The placement constraints that all its containers get.
    pub constraints: Vec<String>,
    /// Its exceptions from the rules for deployers.
    pub grants: Vec<String>,
    /// The properties of nodes that let its containers reach a host, and the objects that still use a withdrawn grant.
    /// Only admins get them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
