//! The last `flotilla files push` into each volume, by which `up` tells whether a client has edits.

use flotilla_model::files::Version;
use jiff::Timestamp;

use crate::Cluster;

/// The number of volumes whose last push is known.
const MAX_PUSHES: usize = 1000;

impl Cluster {
    /// Returns the time and the version of the last push into a volume.
    pub fn last_push(&self, volume: &str) -> Option<(Timestamp, Version)> {
        self.projects.pushes.get(volume).copied()
    }
}

pub(super) fn record(cluster: &mut Cluster, volume: String, version: Version) {
    let now = cluster.now;
    let pushes = &mut cluster.projects_mut().pushes;
    pushes.insert(volume, (now, version));
    if pushes.len() > MAX_PUSHES
        && let Some(oldest) = pushes
            .iter()
            .min_by_key(|(_, (at, _))| *at)
            .map(|(volume, _)| volume.clone())
    {
        pushes.remove(&oldest);
    }
}
