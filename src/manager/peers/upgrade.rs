//! Raises an old log to [`BASE_LEVEL`] at startup, and keeps managers of versions before 0.4.0 out.
//!
//! The handshake shows only whether a peer is newer than 0.4.0. For other peers, the log decides: once it has the base level,
//! a peer's stored contact shows whether it has that level too. Before that, they all count as too old.
//!
//! **Invariant**: no Raft message is exchanged with a manager that is too old, so it never receives an entry that it cannot read.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flotilla_model::{Caller, ManagerId, RequestId};
use flotilla_runtime::clock;
use flotilla_state::{BASE_LEVEL, Cluster, Envelope};
use raft_store::{MemberId, ProposeError, Store};

use crate::Managers;
use crate::contact::Contact;
use crate::membership_loop::CHANGE_TIMEOUT;
use crate::purpose::LOG_V1;

/// The interval for checking the log and the links while the log is old.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay after the log could not be raised.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The cluster has an old log, and the manager at this address still runs an older version.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the manager at {0} runs an older version, and a rolling upgrade works only from version 0.4.0: stop all managers, \
     upgrade each, and start them again. Containers keep running meanwhile"
)]
pub struct MixedCluster(pub(super) String);

/// Decides which peers may exchange Raft messages with this manager.
#[derive(Debug, Default)]
pub(super) struct Guard {
    /// Whether the log was old at startup. A manager that joins passes through old levels too, while it replays the log.
    was_old: AtomicBool,
    /// The first member that was refused while the log was old.
    mixed: OnceLock<MixedCluster>,
}

impl Guard {
    /// Records the state with which this manager starts.
    pub(super) fn begin(&self, cluster: &Cluster) {
        let is_old = cluster.feature_level() < BASE_LEVEL;
        self.was_old.store(is_old, Ordering::Release);
    }

    /// Fails with [`io::ErrorKind::Unsupported`] if `member`, which has negotiated `protocol`, is too old.
    pub(super) fn check(
        &self,
        store: &Store<Cluster>,
        member: ManagerId,
        protocol: Option<&[u8]>,
    ) -> io::Result<()> {
        let level = store.view().feature_level();
        let status = store.status().borrow().clone();
        let peer = status.members.get(&MemberId(*member.as_bytes()));
        let contact = peer.and_then(|peer| Contact::read(&peer.context));
        let was_old = self.was_old.load(Ordering::Acquire);
        let reported = contact.as_ref().map(|contact| contact.level);
        if protocol != Some(LOG_V1) || admits_v1(level, was_old, reported) {
            return Ok(());
        }
        let why = match contact.filter(|_| level < BASE_LEVEL) {
            Some(contact) => {
                let mixed = MixedCluster(contact.address);
                self.mixed.get_or_init(|| mixed.clone());
                mixed.to_string()
            }
            None => "it runs a version before 0.4.0, which cannot take part in this cluster: stop it, upgrade it, and \
                     start it again"
                .to_owned(),
        };
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }
}

/// Returns true if a peer that runs at most version 0.4.0 is known to be no older. `reported` is the level in its contact.
/// A peer without one has joined recently, or is yet to learn of its removal.
fn admits_v1(cluster_level: u32, was_old: bool, reported: Option<u32>) -> bool {
    match cluster_level < BASE_LEVEL {
        true => !was_old,
        false => reported.is_none_or(|level| level >= BASE_LEVEL),
    }
}

impl Managers {
    /// Waits until the log has the base level. The leader raises it, unless it reaches a member that is too old. Members that
    /// are down do not count, because they cannot report a new version, and may never return.
    pub async fn upgrade_log(&self) -> Result<(), MixedCluster> {
        while self.store.view().feature_level() < BASE_LEVEL {
            // An attempt records its refusal before it ends, so this is read first.
            let has_tried_all = self.links.has_tried_all(&self.store.status().borrow());
            if let Some(mixed) = self.links.guard().mixed.get() {
                return Err(mixed.clone());
            }
            if !has_tried_all || !self.leads() {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else if let Err(error) = self.raise_log().await {
                tracing::warn!(%error, "failed to raise the feature level");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    async fn raise_log(&self) -> Result<(), ProposeError> {
        let deadline = clock::deadline(CHANGE_TIMEOUT);
        let index = self.store.read_index(deadline).await?;
        let cluster = self.store.at_least(index, deadline).await;
        let cluster = cluster.map_err(|_| ProposeError::Unknown)?;
        for command in cluster.upgrade() {
            let request = RequestId::from_bytes(clock::random_bytes());
            let envelope =
                Envelope::new(request, Caller::manager(self.me()), clock::now(), command);
            let entry = cluster.encode(&envelope);
            self.store
                .propose(*request.as_bytes(), entry, deadline)
                .await?;
        }
        tracing::info!(level = BASE_LEVEL, "feature level raised");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_tells_version_0_4_from_older_ones() {
        for (case, level, was_old, reported, expected) in [
            ("a rolling upgrade", 13, false, Some(13), true),
            ("a mixed cluster", 9, true, Some(9), false),
            ("0.4.0 beside an older member", 9, true, Some(13), false),
            ("a stranger to an old log", 9, true, None, false),
            ("an old manager returns", 13, true, Some(9), false),
            ("the same after a restart", 13, false, Some(2), false),
            ("0.4.0 joins after the upgrade", 13, true, Some(13), true),
            ("a new or removed manager", 13, false, None, true),
            ("this manager replays old entries", 9, false, Some(9), true),
        ] {
            assert_eq!(admits_v1(level, was_old, reported), expected, "{case}");
        }
    }
}
