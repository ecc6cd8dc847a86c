//! Lists what the repository has, and finds volumes by the names that users know.

use api_compat::protocol::error::ApiError;
use api_compat::volumes::create::check_local_name;
use flotilla_model::admin_api::{BackedUpVolume, Snapshot};
use flotilla_model::files::Origin;
use flotilla_planner::protection::job_nodes::Credential;
use flotilla_planner::protection::names;
use flotilla_protocol::keeper::{Job, Outcome, Repository};

use super::Protector;
use super::backups::{describe, snapshots_in};
use super::repository::unexpected;
use crate::Error;
use crate::agents::jobs::KeeperJob;

impl Protector {
    /// Lists the snapshots of a volume, oldest first.
    pub async fn snapshots(&self, name: String) -> Result<Vec<Snapshot>, Error> {
        let listed = self.list_with(|it| Job::List(it, name)).await?;
        Ok(snapshots_in(listed)?.into_iter().map(describe).collect())
    }

    /// Lists the volumes that have snapshots.
    pub async fn backed_up_volumes(&self) -> Result<Vec<BackedUpVolume>, Error> {
        let entry = |(latest, origin): (Snapshot, Option<Origin>)| BackedUpVolume {
            name: latest.volume.clone(),
            path: origin.as_ref().map(names::reference_to),
            latest,
        };
        Ok(self
            .latest_snapshots()
            .await?
            .into_iter()
            .map(entry)
            .collect())
    }

    /// Resolves a volume's name, or the path of one of the cluster's data directories.
    pub fn volume_name(&self, reference: String) -> Result<String, Error> {
        if names::is_path(&reference) {
            let recorded = names::recorded(&self.core.cluster());
            return names::resolve(&recorded, &reference, false).map_err(not_found);
        }
        check_local_name(&reference)
            .map_err(|it| Error::Rejected(ApiError::bad_parameter(it.message)))?;
        Ok(reference)
    }

    /// The same for a volume that may exist only in the repository. See [`names::resolve`] for `may_guess`.
    pub async fn backed_up_name(
        &self,
        reference: String,
        may_guess: bool,
    ) -> Result<String, Error> {
        let known = self.volume_name(reference.clone());
        if known.is_ok() || !names::is_path(&reference) {
            return known;
        }
        let mut all = names::recorded(&self.core.cluster());
        let stored = self.latest_snapshots().await?.into_iter();
        all.extend(stored.filter_map(|(it, origin)| Some((it.volume, origin?))));
        names::resolve(&all, &reference, may_guess).map_err(not_found)
    }

    async fn latest_snapshots(&self) -> Result<Vec<(Snapshot, Option<Origin>)>, Error> {
        let Outcome::Volumes(all) = self.list_with(Job::ListVolumes).await? else {
            return Err(unexpected());
        };
        let all = all.into_iter();
        Ok(all
            .map(|(it, labels)| (describe(it), names::origin(&labels)))
            .collect())
    }

    async fn list_with(&self, job: impl FnOnce(Repository) -> Job) -> Result<Outcome, Error> {
        let repository = self.open_repository()?;
        let node = self.node_for(&repository.location, Credential::Key)?;
        let term = self.core.term();
        KeeperJob::run(&self.core, &term, node, job(repository)).await
    }
}

fn not_found(why: names::PathError) -> Error {
    Error::Rejected(ApiError::not_found(why.to_string()))
}
