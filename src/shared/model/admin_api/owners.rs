//! Owners, and changes of them.

use serde::{Deserialize, Serialize};

/// Path of the request that gives objects another owner.
pub const OWNERS: &str = "/flotilla/v1/owners";

/// The body of `POST /flotilla/v1/owners`. Either all objects change, or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct OwnerRequest {
    /// The new owner. Without one, the objects belong to the admins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The objects, each as `KIND/NAME`. The kinds are `container`, `service`, `network`, `volume`, `secret` and `config`,
    /// and `project` and `stack` for all objects of one.
    pub objects: Vec<String>,
}

/// The result of a change of owners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Assignment {
    /// The new owner; absent if that is the admins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The objects that the request has named, such as `volume data`.
    pub objects: Vec<String>,
    /// The team's rules that apply only once a container is recreated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A response about an object, with the object's owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "{T}WithTeam"))]
#[serde(rename_all = "PascalCase")]
pub struct WithTeam<T> {
    /// The response.
    #[serde(flatten)]
    pub value: T,
    /// The team that owns the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}
