//! Keeps withdrawn credentials from returning.
//!
//! A restored state lacks the revocations that followed its backup, so its credentials are *suspended* until an admin
//! confirms them. Those that are cheap to replace, the join token and dashboard sessions, end instead.
//!
//! **Invariant**: a [stamp](Cluster::session_stamp) that has changed never gets an earlier value again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::{ClientName, Serial, TeamName};
use serde::{Deserialize, Serialize};

use crate::envelope::CREDENTIALS;
use crate::{Change, Cluster};

/// More rotations of the join token than can have followed a backup.
const LOST_TOKENS: u64 = 1 << 16;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Credentials {
    /// Identifies the last restore or recovery. 0 without one.
    recovery: u64,
    suspension: Option<Suspension>,
    /// The last generation of keys that someone other than the managers may have.
    exposed_generation: Option<usize>,
    /// The number of changes to the rights of accounts.
    account_changes: u64,
    /// That number after each user's last change.
    user_changes: BTreeMap<ClientName, u64>,
}

/// The credentials that wait for an admin's confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspension {
    /// The certificates from before the restore.
    pub certificates: BTreeSet<Serial>,
    /// The teams that had grants. Their deployers are refused, which includes the sockets in their containers.
    pub teams: BTreeSet<TeamName>,
    /// The users that an admin has changed since. All other accounts are suspended.
    pub confirmed_users: BTreeSet<ClientName>,
}

impl Credentials {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Cluster {
    /// Suspends the credentials of a state that was restored or recovered.
    pub fn suspend_credentials(&mut self, random: u64) {
        let with_grants = self.teams().filter(|team| !team.grants.is_empty());
        let suspension = Suspension {
            certificates: self.certificates().map(|it| it.serial).collect(),
            teams: with_grants.map(|team| team.name.clone()).collect(),
            confirmed_users: BTreeSet::new(),
        };
        // The same backup may be restored twice.
        let skipped = LOST_TOKENS + (random >> 32);
        self.join_generation = self.join_generation.saturating_add(skipped);
        let credentials = Arc::make_mut(&mut self.credentials);
        credentials.recovery = random.max(1);
        credentials.suspension = Some(suspension);
        // The former managers have the keys, and so may some that a lost rotation had locked out.
        expose_keys(self, self.key_rotations.len());
    }

    /// Returns what waits for an admin's confirmation after a restore.
    pub fn suspension(&self) -> Option<&Suspension> {
        self.credentials.suspension.as_ref()
    }

    /// Returns true if a certificate waits for that confirmation.
    pub fn is_suspended(&self, serial: Serial) -> bool {
        self.suspension()
            .is_some_and(|it| it.certificates.contains(&serial))
    }

    /// Returns true if the current keys must be rotated, because a former manager or a node may have them.
    pub fn are_keys_exposed(&self) -> bool {
        self.credentials.exposed_generation == Some(self.key_rotations.len())
    }

    /// Returns true if [`Self::are_keys_exposed`] is recorded. It is not while a manager has version 0.4.0.
    pub fn tracks_credentials(&self) -> bool {
        self.feature_level() >= CREDENTIALS
    }

    /// Returns a value that a dashboard session gets when it begins. The session ends when the value changes: with a
    /// restore, or with the rights of the account that has created it.
    pub fn session_stamp(&self, account: Option<&str>) -> [u64; 2] {
        let own = &self.credentials;
        let of_account = |name: &str| match name.parse().ok().and_then(|it| self.user(&it)) {
            Some(user) => own.user_changes.get(&user.name).copied().unwrap_or(0),
            // The rights of an unlisted account depend on all users.
            None => own.account_changes,
        };
        [own.recovery, account.map_or(0, of_account)]
    }
}

pub(super) fn confirm_restore(cluster: &mut Cluster) -> Change {
    Arc::make_mut(&mut cluster.credentials).suspension = None;
    Change::Authority
}

pub(super) fn expose_keys(cluster: &mut Cluster, generation: usize) -> Change {
    if generation == cluster.key_rotations.len() {
        Arc::make_mut(&mut cluster.credentials).exposed_generation = Some(generation);
    }
    Change::Authority
}

/// Ends the suspension of a user whose rights an admin has set.
pub(super) fn confirm_user(cluster: &mut Cluster, name: &ClientName) {
    if cluster.suspension().is_some()
        && let Some(suspension) = &mut Arc::make_mut(&mut cluster.credentials).suspension
    {
        suspension.confirmed_users.insert(name.clone());
    }
}

/// Ends the dashboard sessions of a user, and those of unlisted accounts.
pub(super) fn end_sessions(cluster: &mut Cluster, user: &ClientName) {
    if cluster.tracks_credentials() {
        let own = Arc::make_mut(&mut cluster.credentials);
        own.account_changes += 1;
        own.user_changes.insert(user.clone(), own.account_changes);
    }
}
