//! Frees the name of a [retained](retention) volume for a new one.
//!
//! | step | after a crash |
//! | --- | --- |
//! | the keeper moves the data into a volume with another name | that volume is unmanaged, until the next create repeats all steps |
//! | commit: that volume is retained | both volumes expire |
//! | the engine removes the empty volume, and the commit forgets it | the node does not list it, so it is forgotten |

use std::time::Duration;

use flotilla_engine::ListKind;
use flotilla_planner::protection::retention::{self, Renaming};
use flotilla_protocol::keeper::Job;
use flotilla_state::{Command, retained_volumes};

use super::Volumes;
use crate::Error;
use crate::agents::jobs::KeeperJob;
use crate::engine_calls::DISK_TIMEOUT;
use crate::leader::term::Term;

/// How long `docker compose down` may take to remove a project's networks.
const DOWN_TIMEOUT: Duration = Duration::from_secs(10);

impl Volumes {
    /// Returns true if Compose removes a volume only to create it again.
    pub(super) async fn is_recreated(&self, name: &str) -> bool {
        let is_down = self.core.until_view(
            |_| Vec::new(),
            |view| !retention::may_be_recreated(view, name),
        );
        tokio::time::timeout(DOWN_TIMEOUT, is_down).await.is_err()
    }

    /// Renames the retained volumes that keep new ones with these names off their nodes. Returns true if that has freed a node.
    pub(crate) async fn free_names(&self, term: &Term, names: &[&str]) -> bool {
        let renamings = self.core.view(|view| retention::renamings(view, names));
        let renamed = renamings.iter().map(|it| async move {
            let result = self.rename(term, it).await;
            if let Err(error) = &result {
                tracing::warn!(%error, volume = it.name, "failed to rename a removed volume");
            }
            result.is_ok()
        });
        let renamed = Box::pin(futures_util::future::join_all(renamed)).await;
        renamed.contains(&true)
    }

    async fn rename(&self, term: &Term, renaming: &Renaming) -> Result<(), Error> {
        let Renaming { node, name, to } = renaming.clone();
        let Some(host) = self.core.fleet.host(&node) else {
            return Ok(());
        };
        let _renaming = self.renamings.lock(node).await;
        // Another create may have done it, or a user may have brought the volume back.
        let is_retained = || retained_volumes::is_retained(&self.core.cluster(), node, &name);
        if !is_retained() {
            return Ok(());
        }
        let job = Job::SetAside {
            volume: name.clone(),
            to: to.clone(),
        };
        KeeperJob::run(&self.core, term, node, job).await?;
        let _guard = self.locks.for_removal(node).await;
        let retain = Command::RetainVolume { node, name: to };
        self.core.commit_in(term, retain).await?;
        if is_retained() {
            host.within(DISK_TIMEOUT, host.remove_volume(&name)).await?;
            let forget = Command::RemoveVolume {
                name: name.clone(),
                on: Some(node),
                due: Vec::new(),
            };
            host.reread(ListKind::Volumes).await;
            self.core.commit_in(term, forget).await?;
        }
        Ok(())
    }
}
