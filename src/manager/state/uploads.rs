//! Uploads from clients, and the uploaded files that containers have written to.
//!
//! **Invariant**: every chunk that a command carries is either recorded or released.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_model::files::{DATA_PREFIX, Origin, Totals, Upload};
use flotilla_model::{BlobId, Digest, Name, NodeId, RequestId, TeamName, Volume};
use serde::{Deserialize, Serialize};

use crate::index::Index;
use crate::{Change, Cluster, Refusal};

/// A change to an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UploadStep {
    /// Starts the upload, and discards an incomplete attempt.
    Begin {
        /// The path on the client's machine.
        source: String,
        /// The size.
        totals: Totals,
    },
    /// Adds the chunk with this index.
    Append(usize, BlobId),
    /// Completes the upload, or changes the nodes that store it.
    Store {
        /// The number of its chunks.
        chunks: usize,
        /// See [`Upload::nodes`].
        nodes: BTreeSet<NodeId>,
    },
    /// Removes the upload.
    Remove,
}

/// Returns all uploads, including incomplete ones.
pub fn all(cluster: &Cluster) -> impl Iterator<Item = &Arc<Upload>> {
    cluster.uploads.values()
}

/// Like [`all`], for one team.
pub fn of_team<'a>(
    cluster: &'a Cluster,
    team: &'a TeamName,
) -> impl Iterator<Item = &'a Arc<Upload>> {
    let first = (team.clone(), Digest::from_bytes([0; 32]));
    let from = cluster.index.uploads.range(first..);
    from.take_while(move |(owner, _)| owner == team)
        .filter_map(|(_, id)| cluster.uploads.get(id))
}

/// Returns a complete upload.
pub fn get(cluster: &Cluster, id: Digest) -> Option<&Arc<Upload>> {
    cluster.uploads.get(&id).filter(|upload| upload.is_complete)
}

/// Returns the volume, node and origin of each writable file that a container has written to.
pub fn written_files(cluster: &Cluster) -> impl Iterator<Item = (&str, NodeId, &Origin)> {
    let all = cluster.written_files.iter();
    all.map(|((volume, node), origin)| (volume.as_str(), *node, origin))
}

/// Like [`written_files`], for one team.
pub fn written_files_of<'a>(
    cluster: &'a Cluster,
    team: &'a TeamName,
) -> impl Iterator<Item = (&'a str, NodeId, &'a Origin)> {
    let first = (team.clone(), String::new(), NodeId::from_bytes([0; 16]));
    let from = cluster.index.written_files.range(first..);
    from.take_while(move |(owner, ..)| owner == team)
        .filter_map(|(_, volume, node)| {
            let origin = cluster.written_files.get(&(volume.clone(), *node))?;
            Some((volume.as_str(), *node, origin))
        })
}

/// Returns true if a container has written to the file in this volume.
pub fn is_written(cluster: &Cluster, volume: &str, node: NodeId) -> bool {
    cluster
        .written_files
        .contains_key(&(volume.to_owned(), node))
}

/// Returns the volumes that are named like data volumes.
pub fn data_volumes(cluster: &Cluster) -> impl Iterator<Item = &Arc<Volume>> {
    let volumes = cluster.volumes.range(Name::volume(DATA_PREFIX)..);
    volumes
        .map(|(_, volume)| volume)
        .take_while(|volume| volume.spec.name.starts_with(DATA_PREFIX))
}

/// Adds all uploads and written files to an index.
pub(super) fn add_to_index(cluster: &Cluster, index: &mut Index) {
    for upload in all(cluster) {
        index.add_upload(upload);
    }
    for (volume, node, origin) in written_files(cluster) {
        index.add_written_file(volume, node, origin);
    }
}

pub(super) fn step(
    cluster: &mut Cluster,
    id: Digest,
    team: Option<TeamName>,
    step: UploadStep,
) -> Result<Change, Refusal> {
    let before = cluster.uploads.get(&id).map(|upload| Upload::clone(upload));
    let after = match (step, before) {
        (UploadStep::Begin { .. }, Some(upload)) if upload.is_complete => upload,
        (UploadStep::Begin { source, totals }, before) => {
            cluster
                .released
                .extend(before.into_iter().flat_map(|it| it.chunks));
            Upload {
                id,
                source,
                totals,
                at: cluster.now,
                chunks: Vec::new(),
                nodes: BTreeSet::new(),
                is_complete: false,
                team,
            }
        }
        (UploadStep::Append(_, chunk), Some(upload)) if upload.chunks.contains(&chunk) => upload,
        (UploadStep::Append(index, chunk), Some(mut upload))
            if !upload.is_complete && index == upload.chunks.len() =>
        {
            upload.chunks.push(chunk);
            upload
        }
        (UploadStep::Append(_, chunk), _) => {
            cluster.released.push(chunk);
            return Err(Refusal::UploadInterrupted);
        }
        (UploadStep::Store { chunks, nodes }, Some(upload)) if chunks == upload.chunks.len() => {
            Upload {
                nodes,
                is_complete: true,
                ..upload
            }
        }
        (UploadStep::Store { .. }, _) => return Err(Refusal::UploadInterrupted),
        (UploadStep::Remove, before) => {
            cluster
                .released
                .extend(before.into_iter().flat_map(|it| it.chunks));
            if let Some(removed) = cluster.uploads.remove(&id) {
                cluster.index.remove_upload(&removed);
            }
            return Ok(Change::Upload(id));
        }
    };
    let after = Arc::new(after);
    if let Some(replaced) = cluster.uploads.insert(id, Arc::clone(&after)) {
        cluster.index.remove_upload(&replaced);
    }
    cluster.index.add_upload(&after);
    Ok(Change::Upload(id))
}

pub(super) fn set_written(
    cluster: &mut Cluster,
    volume: String,
    node: NodeId,
    origin: Option<Origin>,
) -> Change {
    let key = (volume.clone(), node);
    if let Some(before) = cluster.written_files.remove(&key) {
        cluster.index.remove_written_file(&volume, node, &before);
    }
    if let Some(origin) = origin {
        cluster.index.add_written_file(&volume, node, &origin);
        cluster.written_files.insert(key, origin);
    }
    Change::Volume(volume)
}

pub(super) fn note_check(
    cluster: &mut Cluster,
    request: RequestId,
    run: u32,
) -> Result<Change, Refusal> {
    let mut placement = crate::placements::expect_placement(cluster, request)?.clone();
    placement.if_lost.checked_run = Some(run);
    cluster.put(placement);
    Ok(Change::Placement(request))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_kept_or_released_and_survive_a_snapshot() {
        let mut cluster = Cluster::new();
        let id = Digest::from_bytes([7; 32]);
        let blob = |number| BlobId::from_bytes([number; 32]);
        let begin = || UploadStep::Begin {
            source: "/p".to_owned(),
            totals: Totals::default(),
        };
        let store = |chunks| UploadStep::Store {
            chunks,
            nodes: BTreeSet::new(),
        };
        for (next, is_accepted, released, is_complete) in [
            (UploadStep::Append(0, blob(1)), false, Some(1), false),
            (begin(), true, None, false),
            (UploadStep::Append(0, blob(2)), true, None, false),
            (begin(), true, Some(2), false),
            (UploadStep::Append(1, blob(3)), false, Some(3), false),
            (UploadStep::Append(0, blob(4)), true, None, false),
            (UploadStep::Append(0, blob(4)), true, None, false),
            (store(2), false, None, false),
            (store(1), true, None, true),
            (begin(), true, None, true),
            (UploadStep::Append(1, blob(5)), false, Some(5), true),
            (UploadStep::Remove, true, Some(4), false),
        ] {
            assert_eq!(
                step(&mut cluster, id, None, next.clone()).is_ok(),
                is_accepted,
                "{next:?}"
            );
            assert_eq!(
                std::mem::take(&mut cluster.released),
                Vec::from_iter(released.map(blob)),
                "{next:?}"
            );
            assert_eq!(get(&cluster, id).is_some(), is_complete, "{next:?}");
            assert!(!is_complete || cluster.blobs().eq([blob(4)]));
            let restored = Cluster::from_snapshot(&crate::snapshot::to_snapshot(&cluster));
            assert_eq!(restored.unwrap().uploads, cluster.uploads);
        }
    }
}
