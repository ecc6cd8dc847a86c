//! Permissions, and the roles that have them. [`Route`](crate::routes::Route) has the permission of each route.

use api_compat::protocol::error::ApiError;
use flotilla_model::{Caller, ClientRole};

/// A class of requests. For a member of a team, each applies to the team's objects only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// Find the addresses and labels of containers and tasks.
    Discover,
    /// List, inspect, and read logs.
    View,
    /// Scale, restart and roll back.
    Operate,
    /// Create, change, enter and remove.
    Deploy,
    /// Read the metrics of the whole cluster.
    Monitor,
    /// View what cannot be limited to a team.
    ViewCluster,
    /// Drain and activate nodes.
    Drain,
    /// Anything else.
    Administer,
}

impl Permission {
    /// Returns true if a role has this permission, with or without a team.
    pub const fn is_held_by(self, role: ClientRole, has_team: bool) -> bool {
        use ClientRole as R;
        match (self, role) {
            (_, R::Admin) | (Self::Discover, _) => true,
            (Self::View, R::Viewer | R::Operator) | (Self::Operate, R::Operator) => true,
            (Self::View | Self::Operate | Self::Deploy, R::Deployer) => has_team,
            (Self::Monitor, R::Discovery)
            | (Self::Monitor | Self::ViewCluster, R::Viewer | R::Operator)
            | (Self::Drain, R::Operator) => !has_team,
            _ => false,
        }
    }

    /// Fails unless the caller has this permission. `action` names the request in the error.
    pub fn check(self, caller: &Caller, action: &str) -> Result<(), ApiError> {
        if self.is_held_by(caller.role, caller.team.is_some()) {
            return Ok(());
        }
        let holders = ClientRole::ALL.into_iter();
        let holders = holders.filter(|role| self.is_held_by(*role, *role == ClientRole::Deployer));
        let holders: Vec<_> = holders.map(ClientRole::name).collect();
        let scope = if self.is_held_by(caller.role, false) {
            " without a team"
        } else {
            ""
        };
        Err(ApiError::forbidden(format!(
            "{action} is not allowed for the role {}: it needs the role {}{scope}",
            caller.role,
            holders.join(" or ")
        )))
    }
}
