//! Keeps a restored state from taking running work back to older images, specs or secrets.
//!
//! The engines know which image a tag has, so [their tags win](crate::resolve_image). They do not know a service's spec, so a
//! service whose tasks have changed since the backup is paused until a user deploys it.

use flotilla_model::{ServiceId, ServiceRecovery};

use crate::services::edit_service;
use crate::{Change, Cluster, ServiceChange, images};

/// More tasks than a service can have created since a backup.
const LOST_TASKS: u64 = 1 << 32;

impl Cluster {
    /// Marks the tags and services of a state that was restored or recovered as possibly outdated.
    pub fn distrust_workloads(&mut self, random: u64) {
        for name in Vec::from_iter(self.tags.keys().cloned()) {
            images::set_restored(self, &name, true);
        }
        // New tasks must not get the IDs and names of those that followed the backup, or an earlier restore of it.
        let skipped = LOST_TASKS + (random >> 32);
        for id in Vec::from_iter(self.services.keys().copied()) {
            edit_service(self, id, |service| {
                service.tasks_created = service.tasks_created.saturating_add(skipped);
                if service.recovery != Some(ServiceRecovery::Paused) {
                    service.recovery = Some(ServiceRecovery::Unchecked);
                }
            });
        }
    }
}

/// Returns true if a user has chosen the spec that new tasks get. Scaling does not count.
pub(super) const fn confirms_spec(change: &ServiceChange) -> bool {
    match change {
        ServiceChange::Unchanged(_)
        | ServiceChange::Tasks(_)
        | ServiceChange::JobRun(_)
        | ServiceChange::NextJobRun(_) => true,
        ServiceChange::Rollback { is_automatic, .. } => !*is_automatic,
        ServiceChange::Settings(_) => false,
    }
}

pub(super) fn resume(cluster: &mut Cluster, id: ServiceId) {
    if let Some(from) = cluster.service(id).and_then(|service| service.recovery) {
        step(cluster, id, from, Some(ServiceRecovery::Resuming));
    }
}

pub(super) fn step(
    cluster: &mut Cluster,
    id: ServiceId,
    from: ServiceRecovery,
    to: Option<ServiceRecovery>,
) -> Change {
    if cluster.service(id).and_then(|service| service.recovery) == Some(from) {
        edit_service(cluster, id, |service| service.recovery = to);
    }
    Change::Service(id)
}
