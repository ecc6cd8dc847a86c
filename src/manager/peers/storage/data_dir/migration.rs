//! Migrates the log of a data directory from format 1.
//!
//! **Invariant**: nothing is written until the whole log has been replayed.

use std::path::Path;

use flotilla_state::{Cluster, Format1Replay};
use raft_store::{BlobId, DurableDisk, Format1Log, Machine as _, OpenError, RestoreError};

use super::Error;

/// Returns true if the log was refused because it is in format 1.
pub(crate) fn needs_migration(error: &OpenError) -> bool {
    matches!(error, OpenError::Older { format, .. } if *format == Format1Log::FORMAT)
}

/// Replaces the log of `cluster` in the locked directory by one in today's format, and keeps a backup of it.
pub(super) fn migrate(directory: &Path, cluster: raft_store::ClusterId) -> Result<(), Error> {
    let path = DurableDisk::path(directory);
    let log = Format1Log::open(directory).map_err(Error::Log)?;
    let found = log.identity().cluster;
    if found != cluster {
        return Err(Error::Log(OpenError::OtherCluster {
            file: path.display().to_string(),
            found,
            expected: cluster,
        }));
    }
    let failed = |cause: RestoreError| Error::Migration {
        path: path.clone(),
        cause,
    };
    let state = replay(&log).map_err(failed)?;
    let blobs = state.blobs().map(|id| BlobId(*id.as_bytes())).collect();
    let backup = log.migrate(Cluster::snapshot(&state), &blobs);
    let backup = backup.map_err(|error| match error {
        OpenError::Io { source, .. } => failed(source.into()),
        other => failed(other.into()),
    })?;
    tracing::info!(
        backup = %backup.display(),
        nodes = state.nodes().count(),
        containers = state.placements().count(),
        "migrated the log from format 1; `flotilla settings on-node-loss=move` turns on rescheduling"
    );
    Ok(())
}

fn replay(log: &Format1Log) -> Result<Cluster, RestoreError> {
    let mut replay = match log.snapshot() {
        Some(snapshot) => Format1Replay::from_snapshot(snapshot)
            .map_err(|error| format!("invalid snapshot: {error}"))?,
        None => Format1Replay::default(),
    };
    for (index, command) in log.commands() {
        let applied = replay.apply(command);
        applied.map_err(|error| format!("invalid entry {index}: {error}"))?;
    }
    Ok(replay.finish())
}
