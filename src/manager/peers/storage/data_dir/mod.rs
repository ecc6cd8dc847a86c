//! The data directory.
//!
//! `lock` excludes other managers, `cluster-id` holds the cluster ID, `log.redb` the Raft log, and `seal-key` the keys
//! for the log's encrypted parts. All managers share the `seal-key` and authenticate each other with it.
//!
//! **Invariant**: files that are corrupt or belong to another cluster are rejected and left untouched. No file is
//! overwritten, except the keys by a rotation, and a log in format 1 after it has been backed up.

mod error;
mod migration;

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_model::encryption::{KEY_BYTES, Seal};
use flotilla_model::keyring::Keyring;
use flotilla_model::{ClusterId, ManagerId};
use flotilla_runtime::clock;
use flotilla_state::Cluster;
use raft_store::{
    DurableDisk, FileLock, Format1Log, Identity, MemberId, OpenError, Options, Store,
};

use crate::Links;
use crate::keys::Keys;

pub use error::Error;
pub(crate) use migration::needs_migration;

/// The lock on a data directory.
#[derive(Debug)]
pub struct Lock(#[expect(dead_code, reason = "dropping it releases the lock")] FileLock);

/// The contents of a data directory.
#[derive(Debug)]
pub struct Data {
    /// The cluster's ID. It never changes, because containers carry it as a label.
    pub cluster: ClusterId,
    /// This manager's ID in the cluster.
    pub member: ManagerId,
    /// The replicated state and its log.
    pub store: Store<Cluster>,
    /// Encrypts and decrypts the blobs beside the log.
    pub seal: Arc<Seal>,
    /// The connections to the peers.
    pub links: Links,
    /// Keeps other managers out until it is dropped.
    pub lock: Lock,
}

/// An exclusively locked data directory.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    lock: Lock,
}

impl DataDir {
    /// Locks the directory. Creates it if there is none.
    pub fn lock(path: &Path) -> Result<Self, Error> {
        std::fs::create_dir_all(path).map_err(unusable(path))?;
        Ok(Self {
            path: path.to_owned(),
            lock: lock(path)?,
        })
    }

    /// Returns the cluster ID and `seal-key`, or `None` if the directory is not fully initialised.
    pub fn belongs_to(&self) -> Result<Option<(ClusterId, Keyring)>, Error> {
        let files = [self.path.join("cluster-id"), self.path.join("seal-key")];
        if !DurableDisk::exists(&self.path) || !files.iter().all(|file| file.exists()) {
            return Ok(None);
        }
        Ok(Some((cluster_id(&self.path)?, seal_key(&self.path)?)))
    }

    /// Creates the error for joining with a directory that already belongs to `cluster`.
    pub fn wrong_cluster_error(&self, cluster: ClusterId) -> Error {
        Error::AnotherCluster {
            path: self.path.clone(),
            cluster,
        }
    }

    /// Returns the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Initialises the directory for a joining manager, with a log that awaits the cluster state.
    pub fn join(&self, cluster: ClusterId, key: &Keyring) -> Result<(), Error> {
        let path = &self.path;
        self.write(cluster, key, |identity| {
            if DurableDisk::exists(path) {
                return DurableDisk::open(path)?.of_cluster(identity.cluster);
            }
            DurableDisk::create_joining(path, identity)
        })
    }

    /// Initialises the directory for a restored cluster. `fill` writes the state into the new log.
    pub fn restore(
        &self,
        cluster: ClusterId,
        key: &Keyring,
        fill: impl FnOnce(&mut DurableDisk) -> io::Result<()>,
    ) -> Result<(), Error> {
        self.write(cluster, key, |identity| {
            DurableDisk::create_filled(&self.path, identity, fill)
        })
    }

    fn write(
        &self,
        cluster: ClusterId,
        key: &Keyring,
        log: impl FnOnce(Identity) -> Result<DurableDisk, OpenError>,
    ) -> Result<(), Error> {
        let path = &self.path;
        let id_file = path.join("cluster-id");
        let id_text = format!("{cluster}\n");
        if id_file.exists() {
            write_or_compare(path, &id_file, id_text.as_bytes())?;
        }
        write_or_compare(path, &path.join("seal-key"), &key.encode())?;
        let identity = Identity {
            cluster: raft_store::ClusterId(*cluster.as_bytes()),
            member: new_member(),
        };
        drop(log(identity).map_err(Error::Log)?);
        // The ID is written last, because it marks the directory as initialised.
        write_or_compare(path, &id_file, id_text.as_bytes())
    }
}

impl Data {
    /// Opens the directory, or creates it. Blocks while it reads the log.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::open_in(DataDir::lock(path)?)
    }

    /// Like [`Self::open`], with a directory that is already locked.
    pub fn open_in(DataDir { path, lock }: DataDir) -> Result<Self, Error> {
        let path = path.as_path();
        let cluster = cluster_id(path)?;
        let key = seal_key(path)?;
        let disk = open_log(path, cluster)?;
        let id = disk.identity().member;
        let member = ManagerId::from_bytes(id.0);
        let seal = Arc::new(Seal::from(key));
        let links = Links::new(Keys::new(
            path.to_owned(),
            cluster,
            Arc::clone(&seal),
            member,
        ));
        let options = Options::new(clock::instant);
        let state = Cluster::with_key(Arc::clone(&seal));
        let store = Store::open_with(id, state, disk, links.transport(), options);
        Ok(Self {
            cluster,
            member,
            store: store.map_err(|cause| Error::Store {
                path: DurableDisk::path(path),
                cause,
            })?,
            seal,
            links,
            lock,
        })
    }
}

fn unusable(path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |cause| Error::Unusable { path, cause }
}

fn lock(path: &Path) -> Result<Lock, Error> {
    let file = path.join("lock");
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&file)
        .map_err(unusable(&file))?;
    match FileLock::try_acquire(&lock) {
        Ok(lock) => Ok(Lock(lock)),
        Err(TryLockError::WouldBlock) => Err(Error::InUse {
            path: path.to_owned(),
        }),
        Err(TryLockError::Error(cause)) => Err(unusable(&file)(cause)),
    }
}

/// Opens the cluster's log, after a migration if it needs one, or creates an empty one. With an empty log, the manager
/// adopts existing containers by their labels.
fn open_log(path: &Path, cluster: ClusterId) -> Result<DurableDisk, Error> {
    let cluster = raft_store::ClusterId(*cluster.as_bytes());
    if !DurableDisk::exists(path) {
        let member = new_member();
        return DurableDisk::create(path, Identity { cluster, member }).map_err(Error::Log);
    }
    let mut disk = DurableDisk::open(path);
    if disk.as_ref().is_err_and(needs_migration) {
        migration::migrate(path, cluster)?;
        disk = DurableDisk::open(path);
    }
    disk.and_then(|disk| disk.of_cluster(cluster))
        .map_err(Error::Log)
}

fn new_member() -> MemberId {
    let mut member: [u8; 16] = clock::random_bytes();
    // Raft uses the first eight bytes as the node ID, which must not be zero.
    member[0] |= 1;
    MemberId(member)
}

/// Reads the cluster's ID, or creates one at the first start.
fn cluster_id(data: &Path) -> Result<ClusterId, Error> {
    let path = data.join("cluster-id");
    match File::open(&path) {
        Ok(mut file) => {
            let mut text = Vec::new();
            file.read_to_end(&mut text).map_err(unusable(&path))?;
            let text = String::from_utf8_lossy(&text);
            text.trim().parse().map_err(|_| {
                if DurableDisk::exists(data) {
                    lost_cluster_id(data, path.clone())
                } else {
                    Error::BadClusterId { path: path.clone() }
                }
            })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if DurableDisk::exists(data) {
                return Err(lost_cluster_id(data, path));
            }
            let cluster = ClusterId::from_bytes(clock::random_bytes());
            write_atomically(data, &path, format!("{cluster}\n").as_bytes())
                .map_err(unusable(&path))?;
            Ok(cluster)
        }
        Err(error) => Err(unusable(&path)(error)),
    }
}

fn lost_cluster_id(data: &Path, path: PathBuf) -> Error {
    let identity = match DurableDisk::open(data) {
        Err(error) if needs_migration(&error) => Format1Log::open(data).map(|log| log.identity()),
        opened => opened.map(|disk| disk.identity()),
    };
    match identity {
        Ok(identity) => Error::LostClusterId {
            path,
            log: DurableDisk::path(data),
            cluster: ClusterId::from_bytes(identity.cluster.0),
        },
        Err(error) => Error::Log(error),
    }
}

/// Reads the encryption key, or creates one at the first start. Only this user can read the file.
fn seal_key(data: &Path) -> Result<Keyring, Error> {
    let path = data.join("seal-key");
    let lost = || Error::LostKey {
        path: path.clone(),
        log: DurableDisk::path(data),
    };
    match std::fs::read(&path) {
        Ok(key) => Keyring::decode(&key).ok_or_else(lost),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unusable(&path)(error)),
        Err(_) if DurableDisk::exists(data) => Err(lost()),
        Err(_) => {
            let key: [u8; KEY_BYTES] = clock::random_bytes();
            write_atomically(data, &path, &key).map_err(unusable(&path))?;
            Ok(key.into())
        }
    }
}

/// Replaces the keys during a rotation.
pub(crate) fn replace_keys(data: &Path, keyring: &Keyring) -> io::Result<()> {
    write_atomically(data, &data.join("seal-key"), &keyring.encode())
}

/// Writes a file, unless it exists with the same content.
fn write_or_compare(data: &Path, path: &Path, bytes: &[u8]) -> Result<(), Error> {
    match std::fs::read(path) {
        Ok(found) if found == bytes => Ok(()),
        Ok(_) => Err(Error::Occupied {
            path: path.to_owned(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            write_atomically(data, path, bytes).map_err(unusable(path))
        }
        Err(error) => Err(unusable(path)(error)),
    }
}

/// Writes a file atomically. A partially written cluster ID would orphan every container.
fn write_atomically(data: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("new");
    let mut file = OpenOptions::new()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&draft, path)?;
    File::open(data)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(path: &Path) -> String {
        match Data::open(path) {
            Ok(_) => panic!("{} was opened", path.display()),
            Err(error) => error.to_string(),
        }
    }

    async fn open_and_end(path: &Path) -> (ClusterId, ManagerId) {
        let data = Data::open(path).expect("opens");
        data.store.shutdown().await;
        (data.cluster, data.member)
    }

    #[tokio::test]
    async fn cluster_and_member_are_the_same_at_every_start() {
        let directory = tempfile::tempdir().expect("a directory");
        let first = open_and_end(directory.path()).await;
        assert_eq!(open_and_end(directory.path()).await, first);
    }

    #[tokio::test]
    async fn a_directory_belongs_to_one_manager() {
        let directory = tempfile::tempdir().expect("a directory");
        let _first = Data::open(directory.path()).expect("opens");
        assert!(refusal(directory.path()).contains("another manager uses"));
    }

    #[tokio::test]
    async fn mismatched_files_are_rejected_and_left_untouched() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let (cluster, _) = open_and_end(path).await;
        let id = path.join("cluster-id");
        let log = DurableDisk::path(path);
        std::fs::remove_file(&id).expect("removes");
        let actual = refusal(path);
        assert!(
            actual.contains(&format!("belongs to cluster {cluster}")),
            "{actual}"
        );
        std::fs::write(&id, "what").expect("writes");
        let actual = refusal(path);
        assert!(
            actual.contains(&format!("belongs to cluster {cluster}")),
            "{actual}"
        );
        std::fs::write(&id, format!("{}\n", "7".repeat(32))).expect("writes");
        let actual = refusal(path);
        assert!(actual.contains("belongs to cluster"), "{actual}");
        std::fs::write(&id, format!("{cluster}\n")).expect("writes");
        let key = std::fs::read(path.join("seal-key")).expect("reads");
        std::fs::remove_file(path.join("seal-key")).expect("removes");
        assert!(refusal(path).contains("seal-key is missing or damaged"));
        std::fs::write(path.join("seal-key"), &key).expect("writes");
        let mut bytes = std::fs::read(&log).expect("reads");
        let middle = bytes.len() / 2;
        bytes.truncate(middle);
        std::fs::write(&log, &bytes).expect("writes");
        let actual = refusal(path);
        assert!(
            actual.contains("damaged") && actual.contains("backup"),
            "{actual}"
        );
        assert_eq!(std::fs::read(&log).expect("reads"), bytes, "left as it is");
        let log = log.display();
        let advice = format!("`mv {log} {log}.damaged`. Keep cluster-id");
        assert!(actual.contains(&advice), "{actual}");
    }

    #[tokio::test]
    async fn join_accepts_an_empty_or_partially_initialised_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let cluster = ClusterId::from_bytes([7; 16]);
        let key = Keyring::from([8; KEY_BYTES]);
        let join = |key| DataDir::lock(path)?.join(cluster, key);
        join(&key).expect("joins");
        let (_, member) = open_and_end(path).await;
        let known = DataDir::lock(path).and_then(|directory| directory.belongs_to());
        assert_eq!(known.expect("there"), Some((cluster, key.clone())));
        // After a crash before the last file was written, the join resumes with the same ID.
        std::fs::remove_file(path.join("cluster-id")).expect("removes");
        let known = DataDir::lock(path).and_then(|directory| directory.belongs_to());
        assert_eq!(known.expect("readable"), None);
        join(&key).expect("joins again");
        assert_eq!(open_and_end(path).await, (cluster, member));
        let other = [9; KEY_BYTES].into();
        let refused = join(&other).expect_err("another key").to_string();
        assert!(refused.contains("seal-key already exists"), "{refused}");
    }

    /// Returns the fixture predates support for multiple managers.
    #[tokio::test]
    async fn opens_the_log_of_an_earlier_version() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let log = include_bytes!("../../tests/stored/one-manager.redb");
        std::fs::write(DurableDisk::path(path), log).expect("writes");
        std::fs::write(path.join("cluster-id"), "09".repeat(16)).expect("writes");
        std::fs::write(path.join("seal-key"), [8; KEY_BYTES]).expect("writes");
        for _ in 0..2 {
            let data = Data::open(path).expect("opens");
            let mut status = data.store.status();
            let leads = status.wait_for(raft_store::Status::is_leader).await;
            leads.expect("leads");
            let deadline = clock::deadline(std::time::Duration::from_secs(5));
            let index = data.store.read_index(deadline).await.expect("leads");
            let cluster = data.store.at_least(index, deadline).await.expect("there");
            let web = cluster.placement_named("web");
            let web = web.expect("there");
            assert_eq!(
                web.container,
                Some(flotilla_model::ContainerId::from_bytes([3; 32]))
            );
            let node = cluster.node(web.node).expect("there");
            assert_eq!(node.labels["zone"], "a");
            assert_eq!(
                (cluster.networks().count(), cluster.volumes().count()),
                (1, 1)
            );
            assert_eq!(flotilla_state::audit(&cluster), []);
            let spec = data.store.blob(raft_store::BlobId([5; 32]), deadline);
            assert_eq!(
                spec.await.expect("readable").as_deref(),
                Some(&b"sealed"[..])
            );
            data.store.shutdown().await;
        }
    }

    #[tokio::test]
    async fn cluster_id_survives_loss_of_the_log() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let (cluster, _) = open_and_end(path).await;
        std::fs::remove_file(DurableDisk::path(path)).expect("removes");
        assert_eq!(open_and_end(path).await.0, cluster);
        // The manager creates a new key only together with a new log.
        for gone in [DurableDisk::path(path), path.join("seal-key")] {
            std::fs::remove_file(gone).expect("removes");
        }
        assert_eq!(open_and_end(path).await.0, cluster);
        std::fs::remove_file(DurableDisk::path(path)).expect("removes");
        std::fs::write(path.join("cluster-id"), [0xff]).expect("writes");
        let actual = refusal(path);
        assert!(
            actual.contains(r#"`docker ps -a --format '{{.Label "com.flotilla.cluster"}}'`"#),
            "{actual}"
        );
    }
}
