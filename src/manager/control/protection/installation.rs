//! Completes a [promotion](super::promotion): the keeper of the volume's new node installs its copy.

use flotilla_engine::ListKind;
use flotilla_protocol::keeper::{Content, Installation, Job};
use flotilla_state::protection::ProtectionStep;

use super::{Protector, record};
use crate::Error;
use crate::agents::jobs::KeeperJob;
use crate::leader::term::Term;

impl Protector {
    /// Makes a promoted copy the content of its volume.
    pub(super) async fn install(&self, term: &Term, name: &str, pairing: u64) -> Result<(), Error> {
        let volume = record(&self.core.cluster(), name)?;
        let Some(node) = volume.location.bound() else {
            return Ok(());
        };
        let installation = Installation {
            volume: name.to_owned(),
            labels: volume.spec.labels.clone().unwrap_or_default(),
            content: Content::Copy(pairing),
        };
        KeeperJob::run(&self.core, term, node, Job::Install(installation)).await?;
        self.rescheduler
            .host_of(node)?
            .reread(ListKind::Volumes)
            .await;
        self.commit_step(term, name, ProtectionStep::Installed(pairing))
            .await
    }
}
