//! Disaster recovery: builds a single-manager data directory from a backup or from a surviving manager.
//!
//! Objects that the recovered state lacks are later adopted from the engines by their labels.
//!
//! **Invariant**: no data is overwritten without a copy, and no engine is contacted.

mod error;

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_backup::{self as backup, Part, Reader};
use flotilla_model::encryption::Seal;
use flotilla_model::keyring::Keyring;
use flotilla_model::{ClusterId, ManagerId};
use flotilla_runtime::clock;
use flotilla_state::{Cluster, volume_holds};
use jiff::Timestamp;
use raft_store::{DurableDisk, Machine as _, Seeding, Survivor};

use crate::address_in;
use crate::storage::data_dir::{self, DataDir};

pub use error::Error;

/// A summary of a cluster state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contents {
    /// The time of the last commit.
    pub until: Timestamp,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of containers.
    pub containers: usize,
    /// The number of networks.
    pub networks: usize,
    /// The number of volumes.
    pub volumes: usize,
}

impl Contents {
    fn of(cluster: &Cluster) -> Self {
        Self {
            until: cluster.now(),
            nodes: cluster.nodes().count(),
            containers: cluster.placements().count(),
            networks: cluster.networks().count(),
            volumes: cluster.volumes().count(),
        }
    }
}

/// Creates a data directory from a backup.
pub fn restore(file: &Path, data: &Path) -> Result<Contents, Error> {
    restore_with_password(file, data, None)
}

/// The same for a backup that may be from a repository, and then needs its password.
pub fn restore_with_password(
    file: &Path,
    data: &Path,
    password: Option<&str>,
) -> Result<Contents, Error> {
    let open =
        |file| Ok::<_, backup::Error>(Reader::new(File::open(file)?)?.with_password(password));
    let unusable = |cause| Error::Backup {
        file: file.to_owned(),
        cause,
    };
    if DurableDisk::exists(data) {
        return Err(Error::HasLog(data.to_owned()));
    }
    // Verify the whole backup before writing anything.
    let Backup {
        id,
        key,
        mut cluster,
    } = open(file).and_then(read_state).map_err(unusable)?;
    let contents = Contents::of(&cluster);
    distrust(&mut cluster, clock::now());
    let needed: BTreeSet<_> = cluster.blobs().map(|id| *id.as_bytes()).collect();
    let directory = DataDir::lock(data)?;
    directory.restore(id, &key, |disk| {
        let member = disk.identity().member;
        let mut seeding = Seeding::new(disk, member);
        let mut backup = open(file).map_err(io::Error::other)?;
        while let Some(part) = backup.next_part().map_err(io::Error::other)? {
            if let Part::CreateSpec(create_spec_id) = part
                && needed.contains(&create_spec_id.id.0)
            {
                seeding.put(create_spec_id)?;
            }
        }
        seeding.finish(Cluster::snapshot(&cluster))
    })?;
    Ok(contents)
}

/// Prepares a state that may lack the cluster's last changes.
fn distrust(cluster: &mut Cluster, now: Timestamp) {
    cluster.begin_log_at(now);
    volume_holds::hold_recovered(cluster);
    cluster.suspend_credentials(u64::from_be_bytes(clock::random_bytes()));
    cluster.distrust_workloads(u64::from_be_bytes(clock::random_bytes()));
}

/// A backup without its create specs.
struct Backup {
    id: ClusterId,
    key: Keyring,
    cluster: Cluster,
}

fn read_state(mut backup: Reader<impl io::Read>) -> Result<Backup, backup::Error> {
    let mut key = None;
    let mut state = Vec::new();
    while let Some(part) = backup.next_part()? {
        match part {
            Part::Key(found) => key = Some(found),
            Part::State(piece) => state.extend_from_slice(&piece),
            Part::CreateSpec(_) => {}
        }
    }
    let mut key = key.ok_or(backup::Error::Damaged)?;
    let seal = Arc::new(Seal::from(key.clone()));
    let mut cluster = Cluster::with_key(Arc::clone(&seal));
    let restored = cluster.restore(&state);
    restored.map_err(|error| backup::Error::State(error.to_string()))?;
    // A rotation during the backup leaves the keys ahead of the state, or the other way round.
    key.follow(cluster.key_rotations().iter().map(|it| it.key));
    let key = key
        .until(cluster.key_rotations().len())
        .ok_or(backup::Error::Damaged)?;
    seal.set_keyring(key.clone());
    Ok(Backup {
        id: backup.head.cluster,
        key,
        cluster,
    })
}

/// A surviving manager, and the peers that recovery would remove.
#[derive(Debug)]
pub struct RecoveryPlan {
    directory: DataDir,
    /// Its ID.
    pub manager: ManagerId,
    /// The other managers, with their addresses.
    pub others: Vec<(ManagerId, Option<String>)>,
    /// The index of its last log entry.
    pub last: u64,
    /// A summary of its state.
    pub contents: Contents,
}

/// Inspects the data directory of a surviving manager without changing it.
pub fn inspect(data: &Path) -> Result<RecoveryPlan, Error> {
    if !DurableDisk::exists(data) {
        return Err(Error::NoLog(data.to_owned()));
    }
    let directory = DataDir::lock(data)?;
    let (_, survivor) = read_log(&directory)?;
    let others = survivor.others().map(|(id, member)| {
        let id = ManagerId::from_bytes(id.0);
        (id, address_in(&member.context))
    });
    let others: Vec<_> = others.collect();
    if others.is_empty() {
        return Err(Error::Alone(data.to_owned()));
    }
    Ok(RecoveryPlan {
        manager: ManagerId::from_bytes(survivor.member.0),
        others,
        last: survivor.last,
        contents: Contents::of(&survivor.machine),
        directory,
    })
}

impl RecoveryPlan {
    /// Makes this the cluster's only manager. Returns the path of a copy of the previous log.
    pub fn force_new_cluster(self) -> Result<PathBuf, Error> {
        let data = self.directory.path();
        let failed = |cause| Error::Log {
            path: data.to_owned(),
            cause,
        };
        let now = clock::now();
        let copy = back_up_log(data, now).map_err(failed)?;
        let (mut disk, mut survivor) = read_log(&self.directory)?;
        distrust(&mut survivor.machine, now);
        survivor.force_new_cluster(&mut disk).map_err(failed)?;
        Ok(copy)
    }
}

fn read_log(directory: &DataDir) -> Result<(DurableDisk, Survivor<Cluster>), Error> {
    let data = directory.path();
    let mut disk =
        DurableDisk::open(data).map_err(|error| match data_dir::needs_migration(&error) {
            // A log in format 1 has one member, which migrates it when it starts.
            true => Error::Alone(data.to_owned()),
            false => data_dir::Error::Log(error).into(),
        })?;
    let member = disk.identity().member;
    let (_, key) = directory
        .belongs_to()?
        .ok_or_else(|| Error::NoState(data.to_owned()))?;
    let survivor = Survivor::read(&mut disk, member, Cluster::with_key(Seal::from(key).into()));
    let survivor = survivor.map_err(|cause| Error::Log {
        path: data.to_owned(),
        cause,
    })?;
    // A new member's log has no cluster until it receives the state.
    match survivor.filter(|it| it.machine.id().is_some()) {
        Some(survivor) => Ok((disk, survivor)),
        None => Err(Error::NoState(data.to_owned())),
    }
}

/// Copies the log to a timestamped file in the same directory.
fn back_up_log(data: &Path, now: Timestamp) -> io::Result<PathBuf> {
    let log = DurableDisk::path(data);
    let copy = log.with_extension(format!("redb.{}", now.strftime("%Y%m%d-%H%M%S")));
    let mut options = OpenOptions::new();
    let options = options.write(true).create_new(true).mode(0o600);
    let mut file = options.open(&copy)?;
    io::copy(&mut File::open(&log)?, &mut file)?;
    file.sync_all()?;
    File::open(data)?.sync_all()?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use raft_store::{Blob, BlobId, Change, MemberId, Status};

    use super::*;
    use crate::storage::backup::Source;
    use crate::storage::data_dir::Data;
    use flotilla_model::generic::Counts;
    use flotilla_model::{Caller, NodeId, Owner, Policy, RequestId, RescheduleInfo, Resources};
    use flotilla_state::{Command, Envelope, Reservation, Settings};

    const CREATE_SPEC: BlobId = BlobId([5; 32]);

    async fn commit(data: &Data, command: Command, blobs: Vec<Blob>) {
        let request = RequestId::from_bytes(clock::random_bytes());
        let envelope = Envelope::new(request, Caller::local(), clock::now(), command);
        let mut status = data.store.status();
        status.wait_for(Status::is_leader).await.expect("leads");
        let deadline = clock::deadline(std::time::Duration::from_secs(5));
        let done = data
            .store
            .propose_with(*request.as_bytes(), envelope.encode(), blobs, deadline);
        let done = done.await.expect("committed");
        let outcome = flotilla_state::read_outcome(&done.outcome).expect("readable");
        outcome.expect("accepted");
    }

    /// A cluster with a node and a container that may move.
    async fn cluster_in(directory: &Path) -> Data {
        let data = Data::open(directory).expect("opens");
        let settings = Settings {
            name: "test".to_owned(),
            policy: Policy::default(),
        };
        let cluster = data.cluster;
        commit(
            &data,
            Command::InitCluster { cluster, settings },
            Vec::new(),
        )
        .await;
        let node = NodeId::from_bytes([1; 16]);
        let add = Command::AddNode {
            node,
            name: "alpha".parse().expect("a name"),
            endpoint: "tcp://10.0.0.1:2375".to_owned(),
            address: None,
            labels: BTreeMap::new(),
        };
        commit(&data, add, Vec::new()).await;
        let ready = Command::MarkNodeReady { node };
        commit(&data, ready, Vec::new()).await;
        let reserve = Command::Reserve(Reservation {
            request: RequestId::from_bytes([2; 16]),
            name: "web".to_owned(),
            node,
            owner: Owner::Plain,
            claim: Resources::ZERO,
            estimate: 0,
            generic: Counts::default(),
            ports: Vec::new(),
            networks: Vec::new(),
            volumes: Vec::new(),
            new_volumes: Vec::new(),
            ingress: None,
            replaces: None,
            deploy: None,
            create_spec_id: Some(flotilla_model::BlobId::from_bytes(CREATE_SPEC.0)),
            if_lost: RescheduleInfo::default(),
            team: None,
        });
        let create_spec_id = Blob {
            id: CREATE_SPEC,
            bytes: Bytes::from_static(b"sealed"),
        };
        commit(&data, reserve, vec![create_spec_id]).await;
        data
    }

    async fn check_holds_all(directory: &Path) -> Data {
        let data = Data::open(directory).expect("opens");
        let mut status = data.store.status();
        status.wait_for(Status::is_leader).await.expect("leads");
        assert_eq!(status.borrow().members.len(), 1);
        let view = data.store.view();
        assert!(view.placement_named("web").is_some());
        assert!(view.suspension().is_some() && view.join_generation() > 0);
        let deadline = clock::deadline(std::time::Duration::from_secs(5));
        let create_spec_id = data
            .store
            .blob(CREATE_SPEC, deadline)
            .await
            .expect("readable");
        assert_eq!(create_spec_id.as_deref(), Some(&b"sealed"[..]));
        assert_eq!(flotilla_state::audit(&view), []);
        data
    }

    #[tokio::test]
    async fn restore_reproduces_the_backup() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = |name: &str| directory.path().join(name);
        let old = cluster_in(&at("old")).await;
        let key = std::fs::read(at("old/seal-key")).expect("reads");
        let mut source = Source::new(old.store.clone(), old.cluster, old.seal.clone(), None);
        let mut bytes = Vec::new();
        while let Some(more) = source.next().await.expect("goes on") {
            bytes.extend_from_slice(&more);
        }
        std::fs::write(at("backup"), &bytes).expect("writes");
        let contents = restore(&at("backup"), &at("new")).expect("restores");
        assert_eq!((contents.nodes, contents.containers), (1, 1));
        assert_eq!(std::fs::read(at("new/seal-key")).expect("reads"), key);
        let new = check_holds_all(&at("new")).await;
        assert_eq!(new.cluster, old.cluster);
        assert_ne!(new.member, old.member);
        let refused = restore(&at("backup"), &at("new")).expect_err("refused");
        assert!(refused.to_string().contains("`mv "), "{refused}");
        std::fs::write(at("cut"), &bytes[..bytes.len() - 1]).expect("writes");
        let refused = restore(&at("cut"), &at("third")).expect_err("refused");
        assert!(refused.to_string().contains("damaged"), "{refused}");
        assert!(!at("third").exists(), "nothing was written");
    }

    #[tokio::test]
    async fn survivor_becomes_the_only_manager() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let refusal = |expected: &str| {
            let actual = inspect(path).expect_err("refused").to_string();
            assert!(actual.contains(expected), "{actual}");
        };
        refusal("there is no log");
        let data = cluster_in(path).await;
        refusal("another manager uses");
        let lost = MemberId([7; 16]);
        let add = Change::Add {
            member: lost,
            context: Bytes::from_static(br#"{"version":1,"address":"m2:2376"}"#),
        };
        let deadline = clock::deadline(std::time::Duration::from_secs(5));
        data.store.change(vec![add], deadline).await.expect("added");
        data.store.shutdown().await;
        let member = data.member;
        drop(data);
        let left = inspect(path).expect("readable");
        let id = ManagerId::from_bytes(lost.0);
        assert_eq!(left.others, [(id, Some("m2:2376".to_owned()))]);
        assert_eq!((left.manager, left.contents.containers), (member, 1));
        let before = std::fs::read(DurableDisk::path(path)).expect("reads");
        let copy = left.force_new_cluster().expect("goes on");
        assert_eq!(std::fs::read(copy).expect("reads"), before);
        let data = check_holds_all(path).await;
        data.store.shutdown().await;
        drop(data);
        refusal("the only one");
    }
}
