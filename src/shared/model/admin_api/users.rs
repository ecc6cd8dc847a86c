//! Users.

use serde::{Deserialize, Serialize};

use super::ClientRole;

/// Path of the users. A POST adds or changes one, and a DELETE of `…/{user}` removes it.
pub const USERS: &str = "/flotilla/v1/users";

/// A Unix account on the managers' hosts, and its rights.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct UserRequest {
    /// The account's name.
    pub name: String,
    /// The role.
    pub role: ClientRole,
    /// The team to whose objects the user is limited. A deployer needs one, and an admin has none. Defaults to the user's
    /// current team. An empty text stands for no team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct User {
    /// The account's name.
    pub name: String,
    /// The role. A removed user has none, and is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<ClientRole>,
    /// The user's team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// What has changed for other accounts. Only the response that adds the first user has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
