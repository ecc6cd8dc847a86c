//! The rights of the accounts that connect to a manager on its own host, as over ssh.
//!
//! **Invariant**: an account that cannot be identified is an admin only while every account is one.

use api_compat::protocol::error::ApiError;
use flotilla_model::{Caller, ClientRole, User};
use flotilla_state::Cluster;

/// The owner of a local process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Account {
    /// Root, or the account that runs the manager. Both can read its keys anyway.
    Privileged,
    /// An account with this name.
    Named(String),
    /// A user ID that the host has no name for.
    Nameless(u32),
    /// The process's owner or its name could not be looked up.
    Unknown,
}

impl Account {
    /// Returns the name for errors and for the audit log.
    pub fn name(&self) -> String {
        match self {
            Self::Named(name) => name.clone(),
            Self::Nameless(uid) => format!("uid {uid}"),
            Self::Privileged | Self::Unknown => Caller::local().identity,
        }
    }
}

/// Returns true if some account is not an admin.
pub fn are_restricted(cluster: &Cluster) -> bool {
    cluster.policy().refuses_unlisted_users || cluster.users().next().is_some()
}

/// Returns the rights of an account.
pub fn caller_of(cluster: &Cluster, account: &Account) -> Result<Caller, ApiError> {
    let user = match account {
        Account::Privileged => return Ok(Caller::local()),
        Account::Unknown if are_restricted(cluster) => {
            return Err(ApiError::unavailable(
                "the manager cannot find out which account has connected: see its log",
            ));
        }
        Account::Named(name) => name.parse().ok().and_then(|name| cluster.user(&name)),
        Account::Nameless(_) | Account::Unknown => None,
    };
    match user {
        Some(User {
            name,
            role: Some(role),
            team,
        }) => Ok(Caller {
            role: *role,
            team: team.clone(),
            ..Caller::client(name)
        }),
        None if !cluster.policy().refuses_unlisted_users => Ok(Caller::local()),
        Some(_) | None => Err(ApiError::forbidden(format!(
            "the account {} has no role in this cluster: an admin can give it one with `flotilla user add`",
            account.name()
        ))),
    }
}

/// Returns the role of the account with this [name](Account::name), if it covers the whole cluster.
pub fn cluster_wide_role(cluster: &Cluster, name: &str) -> Option<ClientRole> {
    let caller = caller_of(cluster, &Account::Named(name.to_owned())).ok()?;
    caller.team.is_none().then_some(caller.role)
}

#[cfg(test)]
mod tests {
    use flotilla_model::{ClientRole, Policy};
    use flotilla_state::Command;

    use super::*;
    use crate::view::testing::World;

    fn rights(world: &World) -> Vec<String> {
        let named = |name: &str| Account::Named(name.to_owned());
        let accounts = [
            Account::Privileged,
            named("ann"),
            named("bob"),
            Account::Nameless(7),
            Account::Unknown,
        ];
        let describe = |account: &Account| match world.view(|view| caller_of(view.cluster, account))
        {
            Ok(caller) => format!("{caller} {}", caller.role),
            Err(error) => error.status.as_u16().to_string(),
        };
        accounts.iter().map(describe).collect()
    }

    #[test]
    fn only_unlisted_accounts_are_admins_by_default() {
        let mut world = World::new(1);
        let admin = "local admin";
        let ann = |role| Command::SetUser {
            user: User {
                name: "ann".parse().unwrap(),
                role,
                team: None,
            },
        };
        let role_of_ann = |world: &World| world.view(|view| cluster_wide_role(view.cluster, "ann"));
        assert_eq!(rights(&world), [admin; 5]);
        assert_eq!(role_of_ann(&world), Some(ClientRole::Admin));
        world.apply(ann(Some(ClientRole::Viewer)));
        assert_eq!(role_of_ann(&world), Some(ClientRole::Viewer));
        assert_eq!(rights(&world), [admin, "ann viewer", admin, admin, "503"]);
        world.apply(ann(None));
        assert_eq!(role_of_ann(&world), None);
        assert_eq!(rights(&world), [admin, "403", admin, admin, "503"]);
        world.apply(Command::SetPolicy(Policy {
            refuses_unlisted_users: true,
            ..Policy::default()
        }));
        assert_eq!(rights(&world), [admin, "403", "403", "403", "503"]);
    }
}
