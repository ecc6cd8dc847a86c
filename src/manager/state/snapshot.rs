//! Encodes and decodes the snapshots used for log compaction.
//!
//! The index is not stored, but rebuilt on restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_model::deploy::FailedDeploy;
use flotilla_model::files::{Origin, Upload};
use flotilla_model::{
    BackupRepository, BlobId, ClientCertificate, Digest, FileId, ManagerId, Network, NetworkId,
    Node, NodeId, Placement, ServiceId, Tag, User, Volume, VolumeMove,
};
use imbl::OrdMap;
use jiff::Timestamp;
use raft_store::RestoreError;
use serde::{Deserialize, Serialize};

use crate::credentials::Credentials;
use crate::envelope::FEATURE_LEVEL;
use crate::forwarded_ports;
use crate::index::Index;
use crate::monitoring::StoredMonitoring;
use crate::projects::StoredProjects;
use crate::services::{self, ServiceRecords};
use crate::teams::TeamRecord;
use crate::tombstones::Tombstones;
use crate::{
    AuditMark, Authority, Cluster, DeferredJob, Initialisation, KeyRotation, Replaced, Retired,
    Tombstone, VolumeWatch, volumes,
};

/// The layout of snapshots that this binary writes.
const FORMAT: u32 = 1;

#[derive(Serialize)]
struct SnapshotRef<'a> {
    format: u32,
    #[serde(rename = "founding")]
    initialisation: &'a Option<Initialisation>,
    now: Timestamp,
    nodes: Vec<&'a Node>,
    placements: Vec<&'a Placement>,
    networks: Vec<&'a Network>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed_networks: Vec<(&'a NetworkId, &'a Timestamp)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed_services: Vec<(&'a ServiceId, &'a Timestamp)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed_files: Vec<(&'a FileId, &'a Timestamp)>,
    tags: Vec<&'a Tag>,
    volumes: Vec<&'a Volume>,
    volume_moves: Vec<&'a VolumeMove>,
    #[serde(skip_serializing_if = "Option::is_none")]
    repository: Option<&'a BackupRepository>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    uploads: Vec<&'a Upload>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    written_files: Vec<(&'a (String, NodeId), &'a Origin)>,
    deferred: Vec<&'a (NodeId, DeferredJob)>,
    superseded_volumes: Vec<&'a (NodeId, String)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    retained_volumes: Vec<(&'a (NodeId, String), &'a Timestamp)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recovered_volumes: Option<Vec<&'a String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pairings_since_recovery: Vec<&'a u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replaced: Vec<&'a Replaced>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    failed_deploys: &'a [FailedDeploy],
    #[serde(skip_serializing_if = "Option::is_none")]
    projects: Option<StoredProjects>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    watched_volumes: Vec<(&'a (NodeId, String), &'a VolumeWatch)>,
    retired: BTreeMap<&'a str, &'a Retired>,
    tombstones: Vec<&'a Tombstone>,
    authority: Option<&'a Authority>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    key_rotations: &'a [KeyRotation],
    certificates: Vec<&'a ClientCertificate>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    teams: Vec<&'a TeamRecord>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    users: Vec<&'a User>,
    #[serde(skip_serializing_if = "Credentials::is_default")]
    credentials: &'a Credentials,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    signed_out: Vec<(&'a Digest, &'a Timestamp)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    audit_marks: Vec<(&'a ManagerId, &'a AuditMark)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    listeners: Vec<(&'a ManagerId, &'a BTreeSet<u16>)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    forwarded_ports: Vec<(&'a forwarded_ports::Port, &'a forwarded_ports::Owner)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    monitoring: Option<StoredMonitoring>,
    join_generation: u64,
    #[serde(skip_serializing_if = "jiff::SignedDuration::is_zero")]
    rewound: jiff::SignedDuration,
    #[serde(skip_serializing_if = "jiff::SignedDuration::is_zero")]
    shifted: jiff::SignedDuration,
    services: ServiceRecords,
}

#[derive(Deserialize)]
struct Snapshot {
    #[serde(rename = "founding")]
    initialisation: Option<Initialisation>,
    now: Timestamp,
    nodes: Vec<Node>,
    placements: Vec<Placement>,
    networks: Vec<Network>,
    #[serde(default)]
    removed_networks: Vec<(NetworkId, Timestamp)>,
    #[serde(default)]
    removed_services: Vec<(ServiceId, Timestamp)>,
    #[serde(default)]
    removed_files: Vec<(FileId, Timestamp)>,
    tags: Vec<Tag>,
    volumes: Vec<Volume>,
    #[serde(default)]
    volume_moves: Vec<VolumeMove>,
    #[serde(default)]
    repository: Option<BackupRepository>,
    #[serde(default)]
    uploads: Vec<Upload>,
    #[serde(default)]
    written_files: Vec<((String, NodeId), Origin)>,
    deferred: Vec<(NodeId, DeferredJob)>,
    superseded_volumes: Vec<(NodeId, String)>,
    #[serde(default)]
    retained_volumes: Vec<((NodeId, String), Timestamp)>,
    #[serde(default)]
    recovered_volumes: Option<Vec<String>>,
    #[serde(default)]
    pairings_since_recovery: Vec<u64>,
    #[serde(default)]
    replaced: Vec<Replaced>,
    #[serde(default)]
    failed_deploys: Vec<FailedDeploy>,
    #[serde(default)]
    projects: StoredProjects,
    #[serde(default)]
    watched_volumes: Vec<((NodeId, String), VolumeWatch)>,
    retired: BTreeMap<String, Retired>,
    tombstones: Vec<Tombstone>,
    #[serde(default)]
    authority: Option<Authority>,
    #[serde(default)]
    key_rotations: Vec<KeyRotation>,
    #[serde(default)]
    certificates: Vec<ClientCertificate>,
    #[serde(default)]
    teams: Vec<TeamRecord>,
    #[serde(default)]
    users: Vec<User>,
    #[serde(default)]
    credentials: Credentials,
    #[serde(default)]
    signed_out: Vec<(Digest, Timestamp)>,
    #[serde(default)]
    audit_marks: Vec<(ManagerId, AuditMark)>,
    #[serde(default)]
    listeners: Vec<(ManagerId, BTreeSet<u16>)>,
    #[serde(default)]
    forwarded_ports: Vec<(forwarded_ports::Port, forwarded_ports::Owner)>,
    #[serde(default)]
    monitoring: StoredMonitoring,
    #[serde(default)]
    join_generation: u64,
    #[serde(default)]
    rewound: jiff::SignedDuration,
    #[serde(default)]
    shifted: jiff::SignedDuration,
    #[serde(default)]
    services: ServiceRecords,
}

/// The part that is read first. Its layout never changes.
#[derive(Deserialize)]
struct Header {
    format: u32,
}

impl Cluster {
    /// Sets the start time of the log. Older objects that are missing from the state are recovered from the engines.
    pub fn begin_log_at(&mut self, at: Timestamp) {
        if let Some(initialisation) = &mut self.initialisation {
            initialisation.at = at;
        }
    }

    /// Returns the blobs that the cluster needs: create specs, uploads, histories, and the data of secrets and configs. They are
    /// stored beside the log.
    pub fn blobs(&self) -> impl Iterator<Item = BlobId> {
        let create_specs = self.placements.values().flat_map(|it| it.create_specs());
        let chunks = self
            .uploads
            .values()
            .flat_map(|upload| upload.chunks.iter().copied());
        create_specs
            .chain(self.files().map(|file| file.data))
            .chain(chunks)
            .chain(self.projects.blobs())
    }

    /// Restores the cluster from a snapshot. Refuses a snapshot of a newer binary.
    pub(super) fn from_snapshot(snapshot: &[u8]) -> Result<Self, RestoreError> {
        let header: Header = serde_json::from_slice(snapshot)?;
        if header.format > FORMAT {
            return Err(newer("format", header.format, FORMAT));
        }
        let read: Snapshot = serde_json::from_slice(snapshot)?;
        let level = read.initialisation.as_ref().map_or(0, |f| f.feature_level);
        if level > FEATURE_LEVEL {
            return Err(newer("feature level", level, FEATURE_LEVEL));
        }
        let mut index = Index::default();
        read.nodes.iter().for_each(|node| index.add_node(node));
        let networks = read.networks.iter();
        networks.for_each(|network| index.add_network(network));
        let placements = read.placements.iter();
        placements.for_each(|placement| index.add_placement(placement));
        read.tags.iter().for_each(|tag| index.add_tag(tag));
        let mut cluster = Self {
            key: Default::default(),
            initialisation: read.initialisation,
            now: read.now,
            rewound: read.rewound,
            shifted: read.shifted,
            nodes: read
                .nodes
                .into_iter()
                .map(|n| (n.id, Arc::new(n)))
                .collect(),
            placements: read
                .placements
                .into_iter()
                .map(|p| (p.request, Arc::new(p)))
                .collect(),
            networks: read
                .networks
                .into_iter()
                .map(|n| (n.id, Arc::new(n)))
                .collect(),
            removed_networks: read.removed_networks.into_iter().collect(),
            removed_services: read.removed_services.into_iter().collect(),
            removed_files: read.removed_files.into_iter().collect(),
            tags: read
                .tags
                .into_iter()
                .map(|tag| (tag.name.clone(), Arc::new(tag)))
                .collect(),
            volumes: OrdMap::new(),
            volume_moves: read
                .volume_moves
                .into_iter()
                .map(|one| (one.id, Arc::new(one)))
                .collect(),
            repository: read.repository.map(Arc::new),
            deferred: read.deferred.into_iter().collect(),
            superseded_volumes: read.superseded_volumes.into_iter().collect(),
            retained_volumes: read.retained_volumes.into_iter().collect(),
            recovered_volumes: read.recovered_volumes.map(FromIterator::from_iter),
            pairings_since_recovery: read.pairings_since_recovery.into_iter().collect(),
            replaced: read
                .replaced
                .into_iter()
                .map(|one| ((one.node, one.request), one))
                .collect(),
            failed_deploys: Arc::new(read.failed_deploys),
            projects: Arc::new(read.projects.into()),
            watched_volumes: read.watched_volumes.into_iter().collect(),
            retired: read.retired.into_iter().collect(),
            tombstones: Tombstones::restored(read.tombstones),
            authority: read.authority.map(Arc::new),
            key_rotations: Arc::new(read.key_rotations),
            certificates: read
                .certificates
                .into_iter()
                .map(|certificate| (certificate.serial, Arc::new(certificate)))
                .collect(),
            teams: read
                .teams
                .into_iter()
                .map(|it| (it.team.name.clone(), it))
                .collect(),
            users: read
                .users
                .into_iter()
                .map(|it| (it.name.clone(), it))
                .collect(),
            credentials: Arc::new(read.credentials),
            signed_out: read.signed_out.into_iter().collect(),
            audit_marks: read.audit_marks.into_iter().collect(),
            listeners: read.listeners.into_iter().collect(),
            forwarded_ports: read.forwarded_ports.into_iter().collect(),
            unsettled_ports: BTreeSet::new(),
            monitoring: Arc::new(read.monitoring.into()),
            join_generation: read.join_generation,
            swarm: None,
            services: OrdMap::new(),
            tasks: OrdMap::new(),
            task_ports: OrdMap::new(),
            old_specs: OrdMap::new(),
            files: OrdMap::new(),
            uploads: read
                .uploads
                .into_iter()
                .map(|it| (it.id, Arc::new(it)))
                .collect(),
            written_files: read.written_files.into_iter().collect(),
            changes: 0,
            index,
            released: Vec::new(),
        };
        let mut index = std::mem::take(&mut cluster.index);
        crate::uploads::add_to_index(&cluster, &mut index);
        cluster.index = index;
        for volume in read.volumes {
            cluster.put_volume(volume);
        }
        volumes::record_mounted_volumes(&mut cluster);
        services::restore_services(&mut cluster, read.services);
        Ok(cluster)
    }
}

/// Encodes the whole cluster.
pub(super) fn to_snapshot(cluster: &Cluster) -> Bytes {
    let written = SnapshotRef {
        format: FORMAT,
        initialisation: &cluster.initialisation,
        now: cluster.now,
        rewound: cluster.rewound,
        shifted: cluster.shifted,
        nodes: cluster.nodes.values().map(Arc::as_ref).collect(),
        placements: cluster.placements.values().map(Arc::as_ref).collect(),
        networks: cluster.networks.values().map(Arc::as_ref).collect(),
        removed_networks: cluster.removed_networks.iter().collect(),
        removed_services: cluster.removed_services.iter().collect(),
        removed_files: cluster.removed_files.iter().collect(),
        tags: cluster.tags.values().map(Arc::as_ref).collect(),
        volumes: cluster.volumes.values().map(Arc::as_ref).collect(),
        volume_moves: cluster.volume_moves.values().map(Arc::as_ref).collect(),
        repository: cluster.repository.as_deref(),
        uploads: cluster.uploads.values().map(Arc::as_ref).collect(),
        written_files: cluster.written_files.iter().collect(),
        deferred: cluster.deferred.iter().collect(),
        superseded_volumes: cluster.superseded_volumes.iter().collect(),
        retained_volumes: cluster.retained_volumes.iter().collect(),
        recovered_volumes: cluster.recovered_volumes.as_ref().map(Vec::from_iter),
        pairings_since_recovery: cluster.pairings_since_recovery.iter().collect(),
        replaced: cluster.replaced.values().collect(),
        failed_deploys: &cluster.failed_deploys,
        projects: cluster.projects.stored(),
        watched_volumes: cluster.watched_volumes.iter().collect(),
        retired: cluster
            .retired
            .iter()
            .map(|(endpoint, retired)| (endpoint.as_str(), retired))
            .collect(),
        tombstones: cluster.tombstones.all().collect(),
        authority: cluster.authority.as_deref(),
        key_rotations: &cluster.key_rotations,
        certificates: cluster.certificates.values().map(Arc::as_ref).collect(),
        teams: cluster.teams.values().collect(),
        users: cluster.users.values().collect(),
        credentials: &cluster.credentials,
        signed_out: cluster.signed_out.iter().collect(),
        audit_marks: cluster.audit_marks.iter().collect(),
        listeners: cluster.listeners.iter().collect(),
        forwarded_ports: cluster.forwarded_ports.iter().collect(),
        monitoring: cluster.monitoring.stored(),
        join_generation: cluster.join_generation,
        services: services::service_records(cluster),
    };
    Bytes::from(serde_json::to_vec(&written).expect("a cluster is plain data"))
}

fn newer(what: &str, found: u32, known: u32) -> RestoreError {
    format!(
        "the snapshot has {what} {found}, this binary knows {known} at most: upgrade this manager"
    )
    .into()
}
