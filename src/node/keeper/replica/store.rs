//! The standby copies on a node's disk.
//!
//! | path | content |
//! | --- | --- |
//! | `copies/VOLUME/tree` | the files |
//! | `copies/VOLUME/manifest`, `generation.json` | their description; without the second, the copy is incomplete |
//! | `copies/VOLUME/journal`, `manifest.next` | the changes of the next generation |
//! | `commits/VOLUME.json` | the generations whose journals are complete, and must be applied |
//!
//! **Invariant**: after [`Store::complete_commits`], the volumes of a transaction have either all its changes or none.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flotilla_keeper_decisions::copies::{Generation, Health};
use parking_lot::Mutex;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::context::{Claim, Claims};
use crate::error::{Error, Result};
use crate::host::clock;
use crate::host::files::{self, FileSystem};
use crate::tree::manifest::{Digest, Reader, Writer};
use crate::tree::{IdMap, Space, TreeWriter, delta, remove_all};

pub(crate) const TREE: &str = "tree";
/// The inode of a tree that is being installed, which shows whether that is in its volume already.
pub(crate) const INODE: &str = "inode.json";
const MANIFEST: &str = "manifest";
const NEXT_MANIFEST: &str = "manifest.next";
const JOURNAL: &str = "journal";
const GENERATION: &str = "generation.json";
const BUFFER_BYTES: usize = 256 << 10;

/// A volume in a generation that a keeper begins to send.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) volume: String,
    pub(crate) pairing: u64,
    /// See [`crate::host::Host::volume`].
    pub(crate) identity: String,
}

type Commit = BTreeMap<String, Generation>;

/// The copies of a node.
pub(crate) struct Store {
    directory: PathBuf,
    pub(super) ids: IdMap,
    /// Each copy on disk, with its last committed generation.
    generations: Mutex<BTreeMap<String, Option<Generation>>>,
    claims: Claims,
    /// The copies whose update is being committed.
    committing: Mutex<BTreeSet<String>>,
    /// The connections that are sending volumes.
    senders: Mutex<BTreeMap<String, TcpStream>>,
}

impl Store {
    pub(crate) fn open(directory: PathBuf, ids: IdMap) -> Result<Self> {
        let store = Self {
            directory,
            ids,
            generations: Mutex::default(),
            claims: Claims::default(),
            committing: Mutex::default(),
            senders: Mutex::default(),
        };
        for volume in files::names_in(&store.directory.join("copies"))? {
            // A copy whose description is lost is made again.
            let generation = files::load(&store.path(&volume).join(GENERATION))
                .ok()
                .flatten();
            store.generations.lock().insert(volume, generation);
        }
        store.drop_unreadable_commits()?;
        for (_, commit) in store.commits()? {
            store.publish_unapplied(commit);
        }
        Ok(store)
    }

    pub(crate) fn generations(&self) -> BTreeMap<String, Option<Generation>> {
        // This comes first, because an update leaves it only after its generation is published.
        let committing = self.committing.lock().clone();
        let mut all = self.generations.lock().clone();
        for name in &committing {
            if let Some(Some(generation)) = all.get_mut(name) {
                generation.is_unapplied = true;
            }
        }
        all
    }

    /// Begins a transaction. A later user of the volumes closes `sender` instead of waiting for it.
    pub(crate) fn begin(
        &self,
        offers: &[Offer],
        sender: Option<TcpStream>,
    ) -> Result<Transaction<'_>> {
        let offered = clock::monotonic();
        let claim = self.claim(offers.iter().map(|it| &*it.volume))?;
        let mut parts = Vec::new();
        for offer in offers {
            self.delete_if_installed(&offer.volume)?;
            let before = self
                .generations
                .lock()
                .entry(offer.volume.clone())
                .or_default()
                .clone();
            if before
                .as_ref()
                .is_some_and(|it| it.pairing == offer.pairing && it.identity != offer.identity)
            {
                return Err(Error::Recreated(offer.volume.clone()));
            }
            if let Some(sender) = &sender {
                let sender = sender.try_clone()?;
                self.senders.lock().insert(offer.volume.clone(), sender);
            }
            parts.push(Part {
                offer: offer.clone(),
                before: before.as_ref().map(|it| it.digest),
                health: before
                    .map(|it| it.health_under(offer.pairing))
                    .unwrap_or_default(),
                after: None,
            });
        }
        let has_first = parts.iter().any(|it| it.before.is_none());
        let file_system = has_first.then(|| {
            fs::create_dir_all(&self.directory)?;
            files::FileSystem::before_writes(&self.directory)
        });
        Ok(Transaction {
            store: self,
            file_system: file_system.transpose()?,
            parts,
            offered,
            space: 0,
            committed: None,
            _claim: claim,
        })
    }

    /// Runs `work` on the directory of a complete copy, which is gone afterwards. Returns `None` if there is no such copy.
    pub(crate) fn consume<T>(
        &self,
        volume: &str,
        pairing: u64,
        work: impl FnOnce(&Path) -> Result<T>,
    ) -> Result<Option<T>> {
        let _claim = self.claim([volume])?;
        let generation = self.generations.lock().get(volume).cloned().flatten();
        if generation.is_none_or(|it| it.pairing != pairing) {
            return Ok(None);
        }
        let result = work(&self.path(volume))?;
        self.delete(volume).map(|()| Some(result))
    }

    /// Waits for the update in progress, and keeps others from changing a complete copy.
    pub(super) fn hold<'a>(&'a self, volume: &'a str) -> Result<Held<'a>> {
        let claim = self.claim_after(&[volume.to_owned()], OnFailure::Retry, || {})?;
        let generation = self.generations.lock().get(volume).cloned().flatten();
        Ok(Held {
            store: self,
            volume,
            generation: generation.ok_or(Error::CopyGone)?,
            _claim: claim,
        })
    }

    /// Deletes a copy if `is_wanted` still returns true once nothing else uses it.
    pub(crate) fn discard(&self, volume: &str, is_wanted: impl Fn() -> bool) -> Result<()> {
        if !self.generations.lock().contains_key(volume) {
            return Ok(());
        }
        let _claim = self.claim([volume])?;
        match is_wanted() {
            true => self.delete(volume),
            false => Ok(()),
        }
    }

    /// Applies the commits that an interrupted or failed transaction has left.
    pub(crate) fn complete_commits(&self) -> Result<()> {
        self.complete_commits_of(OnFailure::Retry, |_| true)
    }

    /// Applies the commits that have any of these volumes, also after one has failed.
    fn complete_commits_of(
        &self,
        on_failure: OnFailure,
        is_wanted: impl Fn(&String) -> bool,
    ) -> Result<()> {
        let complete = |(file, commit): (PathBuf, Commit)| {
            let _claim = self.claims.take(commit.keys().cloned());
            match files::load(&file)?.as_ref() == Some(&commit) {
                true => self.apply(&file, &commit, on_failure),
                false => Ok(()),
            }
        };
        let all = self.commits()?.into_iter();
        all.filter(|(_, it)| it.keys().any(&is_wanted))
            .map(complete)
            .fold(Ok(()), Result::and)
    }

    /// Takes copies for exclusive use, and ends any update in progress.
    fn claim<'a>(&self, volumes: impl IntoIterator<Item = &'a str>) -> Result<Claim<'_>> {
        let volumes: Vec<_> = volumes.into_iter().map(str::to_owned).collect();
        self.claim_after(&volumes, OnFailure::GiveUp, || {
            for sender in volumes
                .iter()
                .filter_map(|it| self.senders.lock().remove(it))
            {
                // It may be closed already.
                let _ = sender.shutdown(Shutdown::Both);
            }
        })
    }

    /// Takes copies for exclusive use, with all committed changes applied. `prepare` runs before each wait.
    fn claim_after(
        &self,
        volumes: &[String],
        on_failure: OnFailure,
        prepare: impl Fn(),
    ) -> Result<Claim<'_>> {
        loop {
            prepare();
            let claim = self.claims.take(volumes.iter().cloned());
            let mut commits = self.commits()?.into_iter();
            if !commits.any(|(_, commit)| volumes.iter().any(|it| commit.contains_key(it))) {
                return Ok(claim);
            }
            drop(claim);
            self.complete_commits_of(on_failure, |it| volumes.contains(it))?;
        }
    }

    fn commit_files(&self) -> Result<Vec<PathBuf>> {
        let directory = self.directory.join("commits");
        let names = files::names_in(&directory)?.into_iter();
        Ok(names
            .filter(|it| it.ends_with(".json"))
            .map(|it| directory.join(it))
            .collect())
    }

    fn commits(&self) -> Result<Vec<(PathBuf, Commit)>> {
        let mut all = Vec::new();
        for file in self.commit_files()? {
            all.extend(files::load(&file)?.map(|commit| (file, commit)));
        }
        Ok(all)
    }

    /// A commit that cannot be read may be half applied, and to any of the copies.
    fn drop_unreadable_commits(&self) -> Result<()> {
        for file in self
            .commit_files()?
            .iter()
            .filter(|it| files::load::<Commit>(it).is_err())
        {
            for (volume, generation) in self.generations() {
                if let Some(mut generation) = generation {
                    generation.health = Health::damaged("an update cannot be completed".to_owned());
                    self.describe(&volume, generation)?;
                }
            }
            remove_all(file)?;
        }
        Ok(())
    }

    /// Writes the commit of generations whose journals and manifests are on disk. Returns its file.
    fn save_commit(&self, commit: &Commit) -> (PathBuf, io::Result<()>) {
        let directory = self.directory.join("commits");
        let file = directory.join(format!("{}.json", commit.keys().next().map_or("", |it| it)));
        let saved = fs::create_dir_all(&directory)
            .and_then(|()| files::sync_parent(&directory))
            .and_then(|()| files::save(&file, commit));
        (file, saved)
    }

    /// Applies a commit. After a failure, its copies count as damaged until another attempt succeeds.
    fn apply(&self, file: &Path, commit: &Commit, on_failure: OnFailure) -> Result<()> {
        self.try_apply(file, commit, on_failure)
            .inspect_err(|error| {
                let mut failed = commit.clone();
                for Generation { health, .. } in failed.values_mut() {
                    *health = health
                        .clone()
                        .suspect(format!("an update cannot be completed: {error}"));
                }
                self.publish(failed);
            })
    }

    fn try_apply(&self, file: &Path, commit: &Commit, on_failure: OnFailure) -> Result<()> {
        for (volume, generation) in commit {
            let path = self.path(volume);
            let mut generation = generation.clone();
            if fs::exists(path.join(JOURNAL))? {
                let file_system = FileSystem::before_writes(&path)?;
                match self.replay(&path) {
                    Err(error)
                        if is_damage(&error)
                            || (on_failure == OnFailure::GiveUp && may_last(&error)) =>
                    {
                        // It would fail for ever. A scrub finds out what is missing.
                        let why = format!("an update cannot be completed: {error}");
                        generation.health = generation.health.suspect(why);
                        let mut amended = files::load(file)?.unwrap_or_else(|| commit.clone());
                        amended.insert(volume.clone(), generation.clone());
                        files::save(file, &amended)?;
                    }
                    replayed => replayed?,
                }
                file_system.sync()?;
                fs::remove_file(path.join(JOURNAL))?;
            }
            files::unless_missing(fs::rename(path.join(NEXT_MANIFEST), path.join(MANIFEST)))?;
            self.describe(volume, generation)?;
        }
        fs::remove_file(file)?;
        Ok(files::sync_parent(file)?)
    }

    fn replay(&self, path: &Path) -> io::Result<()> {
        let mut journal = BufReader::with_capacity(BUFFER_BYTES, File::open(path.join(JOURNAL))?);
        delta::replay(
            &mut journal,
            &mut TreeWriter::open(&path.join(TREE), self.ids)?,
        )
    }

    /// Reports a generation, also if the disk fails, and stores it.
    fn describe(&self, volume: &str, generation: Generation) -> Result<()> {
        self.publish([(volume.to_owned(), generation.clone())].into());
        fs::create_dir_all(self.path(volume))?;
        Ok(files::save(
            &self.path(volume).join(GENERATION),
            &generation,
        )?)
    }

    fn publish(&self, commit: Commit) {
        let generations = commit.into_iter().map(|(volume, it)| (volume, Some(it)));
        self.generations.lock().extend(generations);
    }

    fn publish_unapplied(&self, mut commit: Commit) {
        commit.values_mut().for_each(|it| it.is_unapplied = true);
        self.publish(commit);
    }

    /// Deletes the rest of a copy whose installation was interrupted, and given up, after its tree had left.
    fn delete_if_installed(&self, volume: &str) -> Result<()> {
        let record = self.path(volume).join(INODE);
        let tree = self.path(volume).join(TREE);
        if !fs::exists(&record)? {
            return Ok(());
        }
        let found = files::unless_missing(fs::metadata(tree))?.map(|it| it.ino());
        match found.is_some() && files::load(&record).is_ok_and(|it| it == found) {
            true => Ok(()),
            false => self.delete(volume),
        }
    }

    fn delete(&self, volume: &str) -> Result<()> {
        let path = self.path(volume);
        if path.exists() {
            remove_all(&path.join(GENERATION))?;
            files::sync_parent(&path.join(GENERATION))?;
            self.generations.lock().insert(volume.to_owned(), None);
            remove_all(&path)?;
        }
        self.generations.lock().remove(volume);
        Ok(())
    }

    fn path(&self, volume: &str) -> PathBuf {
        self.directory.join("copies").join(volume)
    }
}

/// Returns true if an error shows that a copy or its journal is not what was written.
fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, IsADirectory, NotADirectory, NotFound, UnexpectedEof};
    matches!(
        error.kind(),
        NotFound | NotADirectory | IsADirectory | InvalidData | UnexpectedEof
    ) || matches!(Errno::from_io_error(error), Some(Errno::LOOP | Errno::NXIO))
}

/// Returns true if an error may pass, but may also be that of a bad sector, or of a limit of the file system.
fn may_last(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, Unsupported};
    matches!(error.kind(), FileTooLarge | Unsupported)
        || Errno::from_io_error(error) == Some(Errno::IO)
}

/// What becomes of a journal after an error that [may last](may_last).
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnFailure {
    /// It is kept, because only it leads to a consistent copy.
    Retry,
    /// It is given up, because the copy is about to be updated, promoted by force or deleted.
    GiveUp,
}

/// A complete copy that nothing else uses.
pub(super) struct Held<'a> {
    store: &'a Store,
    volume: &'a str,
    pub(super) generation: Generation,
    _claim: Claim<'a>,
}

impl Held<'_> {
    pub(super) fn tree(&self) -> PathBuf {
        self.store.path(self.volume).join(TREE)
    }

    pub(super) fn manifest(&self) -> PathBuf {
        self.store.path(self.volume).join(MANIFEST)
    }

    pub(super) fn record(&self, change: impl FnOnce(Health) -> Health) -> Result<()> {
        let mut generation = self.generation.clone();
        generation.health = change(generation.health);
        self.store.describe(self.volume, generation)
    }

    /// Begins the manifest for [`Self::replace_manifest`].
    pub(super) fn next_manifest(&self) -> io::Result<Writer> {
        let path = self.store.path(self.volume);
        // An interrupted transfer may have left a journal, which must not be applied.
        discard_changes(&path)?;
        Writer::create(&path.join(NEXT_MANIFEST))
    }

    pub(super) fn replace_manifest(&self, digest: Digest, health: Health) -> Result<()> {
        let next = self.store.path(self.volume).join(NEXT_MANIFEST);
        File::open(&next)?.sync_all()?;
        files::sync_parent(&next)?;
        // Another scrub in progress must notice this.
        let suspicions = self.generation.health.suspicions.wrapping_add(1);
        let generation = Generation {
            digest,
            health: Health {
                suspicions,
                ..health
            },
            ..self.generation.clone()
        };
        let commit = Commit::from([(self.volume.to_owned(), generation)]);
        let (file, saved) = self.store.save_commit(&commit);
        saved?;
        self.store.apply(&file, &commit, OnFailure::Retry)
    }
}

/// The arrival of one generation. Dropping it before its commit leaves the copies as they were.
pub(crate) struct Transaction<'a> {
    store: &'a Store,
    parts: Vec<Part>,
    /// When the generation was offered, since the boot.
    offered: Duration,
    /// The most disk space that applying the journals may take.
    space: u64,
    committed: Option<(PathBuf, Commit)>,
    /// Open for a first copy, which has no journal.
    file_system: Option<files::FileSystem>,
    _claim: Claim<'a>,
}

struct Part {
    offer: Offer,
    before: Option<Digest>,
    health: Health,
    after: Option<Digest>,
}

impl Transaction<'_> {
    /// Returns the digests of the copies, in the order of the offers.
    pub(crate) fn digests(&self) -> Vec<Option<Digest>> {
        self.parts.iter().map(|it| it.before).collect()
    }

    pub(crate) fn manifest(&self, number: usize) -> PathBuf {
        self.store
            .path(&self.parts[number].offer.volume)
            .join(MANIFEST)
    }

    /// Receives the changes of one volume. A first copy needs no journal, since there is nothing to damage.
    pub(crate) fn receive(&mut self, number: usize, input: &mut impl Read) -> Result<()> {
        let part = &mut self.parts[number];
        let path = self.store.path(&part.offer.volume);
        if part.before.is_none() {
            remove_all(&path)?;
            fs::create_dir_all(path.join(TREE))?;
        }
        let new = Writer::create(&path.join(NEXT_MANIFEST))?;
        let mut space = Space::of(&path)?;
        let digest = if part.before.is_none() {
            let mut tree = TreeWriter::open(&path.join(TREE), self.store.ids)?;
            delta::receive(Reader::default(), new, input, |change, payload| {
                space.spend(change.space())?;
                change.apply(payload.data(), &mut tree)
            })?
        } else {
            let mut journal =
                BufWriter::with_capacity(BUFFER_BYTES, File::create(path.join(JOURNAL))?);
            let base = Reader::open(&path.join(MANIFEST))?;
            let digest = delta::receive(base, new, input, |change, payload| {
                self.space += change.space();
                space.spend(payload.encoded().len() as u64)?;
                change.write(payload.encoded(), &mut journal)
            })?;
            journal.flush()?;
            digest
        };
        part.after = Some(digest);
        Ok(())
    }

    /// Reports the copies as unapplied until the transaction ends, so that no promotion relies on their present health.
    pub(crate) fn announce_commit(&self) {
        let volumes = self.parts.iter().map(|it| it.offer.volume.clone());
        self.store.committing.lock().extend(volumes);
    }

    /// Makes the generation durable. The volume had its content `age` ago.
    pub(crate) fn commit(&mut self, age: Duration) -> Result<()> {
        // The age may have been delayed behind the data.
        let age = age.max(clock::since(self.offered));
        let taken = clock::wall().saturating_sub(age);
        let moment = clock::monotonic().checked_sub(age);
        let store = self.store;
        let mut commit = Commit::new();
        for Part {
            offer,
            before,
            health,
            after,
        } in &self.parts
        {
            let path = store.path(&offer.volume);
            match before {
                _ if before == after => discard_changes(&path)?,
                None => self
                    .file_system
                    .take()
                    .map_or(Ok(()), files::FileSystem::sync)?,
                Some(_) => {
                    Space::of(&path)?.require(self.space)?;
                    File::open(path.join(JOURNAL))?.sync_all()?;
                    File::open(path.join(NEXT_MANIFEST))?.sync_all()?;
                }
            }
            files::sync_parent(&path.join(JOURNAL))?;
            let generation = Generation {
                pairing: offer.pairing,
                identity: offer.identity.clone(),
                digest: after.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?,
                taken,
                moment: moment.map(|it| (clock::boot().to_owned(), it)),
                is_unapplied: false,
                health: health.clone().updated(),
            };
            commit.insert(offer.volume.clone(), generation);
        }
        let (file, saved) = store.save_commit(&commit);
        // Even after an error, the file may exist. The journals must then stay.
        if fs::exists(&file).unwrap_or(true) {
            store.publish_unapplied(commit.clone());
            self.committed = Some((file, commit));
        }
        Ok(saved?)
    }

    /// Applies the committed generation to the copies.
    pub(crate) fn apply(self) -> Result<()> {
        let committed = self.committed.as_ref();
        committed.map_or(Ok(()), |(file, commit)| {
            self.store.apply(file, commit, OnFailure::Retry)
        })
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        for Part { offer, before, .. } in &self.parts {
            self.store.senders.lock().remove(&offer.volume);
            self.store.committing.lock().remove(&offer.volume);
            let path = self.store.path(&offer.volume);
            // This only frees space. The next transaction starts afresh anyway.
            let _ = match (&self.committed, before) {
                (Some(_), _) => Ok(()),
                (None, Some(_)) => discard_changes(&path),
                (None, None) => remove_all(&path),
            };
        }
    }
}

fn discard_changes(path: &Path) -> io::Result<()> {
    remove_all(&path.join(JOURNAL))?;
    remove_all(&path.join(NEXT_MANIFEST))
}
