//! The users: accounts on the managers' hosts that have a role.
//!
//! **Invariant**: an entry is never deleted, because all accounts are admins in a cluster without entries.

use flotilla_model::{ClientName, TeamName, User};

use crate::{Change, Cluster, Refusal, credentials};

impl Cluster {
    /// Returns all users by name, including removed ones.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.users.values()
    }

    /// Returns the entry of an account.
    pub fn user(&self, name: &ClientName) -> Option<&User> {
        self.users.get(name)
    }
}

pub(super) fn set(cluster: &mut Cluster, user: User) -> Result<Change, Refusal> {
    if let Some(team) = &user.team {
        cluster.team(team)?;
    }
    credentials::confirm_user(cluster, &user.name);
    put(cluster, user);
    Ok(Change::Team)
}

fn put(cluster: &mut Cluster, user: User) {
    if cluster.user(&user.name) != Some(&user) {
        credentials::end_sessions(cluster, &user.name);
    }
    cluster.users.insert(user.name.clone(), user);
}

/// Removes the members of a team, so that they do not join a later team of that name.
pub(super) fn remove_members(cluster: &mut Cluster, team: &TeamName) {
    let members = cluster
        .users()
        .filter(|user| user.team.as_ref() == Some(team));
    for name in members.map(|user| user.name.clone()).collect::<Vec<_>>() {
        let role = None;
        let team = None;
        put(cluster, User { name, role, team });
    }
}
