//! The keepers' part in the move of protected volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_model::VolumeMove;
use flotilla_protocol::keeper::Job;
use flotilla_state::protection::{self, ProtectionStep};
use flotilla_state::{Cluster, Command};

use super::Rescheduler;
use crate::Error;
use crate::agents::jobs::KeeperJob;
use crate::leader::term::Term;

/// How long the stopped containers wait for the keeper of the target node.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(10);

impl Rescheduler {
    /// Has the target's keeper record the directories of the protected volumes before they are used, so that it notices
    /// if one is replaced. A keeper that fails does not prevent the move.
    pub(super) async fn record_directories(&self, term: &Term, moving: &VolumeMove) {
        let protected = protected(&self.core.cluster(), moving.volumes.clone());
        if protected.is_empty() {
            return;
        }
        let job = KeeperJob::run(&self.core, term, moving.to, Job::Settle(protected));
        let outcome = tokio::time::timeout(KEEPER_TIMEOUT, job).await;
        if !matches!(outcome, Ok(Ok(_))) {
            tracing::warn!(
                ?outcome,
                "the new node's keeper has not checked the moved volumes"
            );
        }
    }

    /// Sends the last changes of the volumes whose standby is the destination, and verifies their copies. Returns those
    /// volumes.
    pub(super) async fn flush(
        &self,
        term: &Term,
        moving: &VolumeMove,
    ) -> Result<BTreeSet<String>, Error> {
        let cluster = self.core.cluster();
        let pairing = |name: &String| {
            let standby =
                protection::standby_of(&cluster, name).filter(|it| it.node == moving.to)?;
            Some((name.clone(), standby.pairing))
        };
        let pairings: BTreeMap<_, _> = moving.volumes.iter().filter_map(pairing).collect();
        let volumes: BTreeSet<_> = pairings.keys().cloned().collect();
        if !volumes.is_empty() {
            let flush =
                || KeeperJob::run(&self.core, term, moving.from, Job::Flush(volumes.clone()));
            let scrub = || KeeperJob::run(&self.core, term, moving.to, Job::Scrub(volumes.clone()));
            flush().await?;
            if let Err(error) = scrub().await {
                tracing::warn!(%error, "repairing a standby copy before a move");
                flush().await?;
                scrub().await?;
            }
        }
        for (name, pairing) in pairings {
            let step = ProtectionStep::Flushed {
                pairing,
                id: moving.id,
            };
            self.core
                .commit_in(term, Command::ProtectVolume { name, step })
                .await?;
        }
        Ok(volumes)
    }
}

/// Returns those of the volumes that have a standby or backups.
pub(super) fn protected(cluster: &Cluster, mut names: BTreeSet<String>) -> BTreeSet<String> {
    names.retain(|name| (cluster.volume(name)).is_some_and(|it| it.is_protected()));
    names
}
