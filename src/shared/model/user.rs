//! Users: the accounts on the managers' hosts that have a role.

use serde::{Deserialize, Serialize};

use crate::{ClientName, ClientRole, TeamName};

/// The rights of a Unix account, on every manager's host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The account's name.
    pub name: ClientName,
    /// The role. A removed user has none, and is refused. The entry stays, because all accounts are admins in a
    /// cluster without entries.
    pub role: Option<ClientRole>,
    /// The team to whose objects the user is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<TeamName>,
}
