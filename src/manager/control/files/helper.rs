//! Reads and writes one directory of a node through a [helper container](crate::helper_container).
//!
//! The directory has `content`, which containers bind, and `seed`, `base` and `mount-points`, which describe it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::error_text::ErrorText;
use api_compat::swarm::task_archive;
use flotilla_engine::Host;
use flotilla_model::files::{Content, Entry, Hasher, Manifest, Storage, paths};
use flotilla_planner::files::edits::{Found, Merge};
use flotilla_planner::files::seeding::{Seed, Update};
use flotilla_runtime::clock;
use flotilla_transport::Body;
use futures_util::{Stream, TryStreamExt as _};
use http::StatusCode;
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::Files;
use super::archive::{Archive, write_header, write_padding};
use super::shared_container::SharedContainer;
use super::store::Source;
use super::stream::{Reader, STALL_TIMEOUT, Writer, failed};
use crate::Error;
use crate::helper_container::UploadSize;

/// The number of volumes for one container. An engine mounts all of them for each request.
pub(super) const BATCH: usize = 16;
/// The mount points, relative to a helper's root.
const MOUNT: &str = "files";
const SECRETS_MOUNT: &str = "secrets";
/// Where nodes keep secrets. A tmpfs volume would be emptied whenever its container exits, so that the engine could
/// not restart it.
pub(super) const SECRETS_DIRECTORY: &str = "/run/flotilla-secrets";
/// Timeout for a request without file data.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// Enough for the manifest of a million files.
pub(super) const JSON_MAX_BYTES: u64 = 512 << 20;

/// One directory of a node.
pub(super) struct Helper {
    container: Arc<SharedContainer>,
    /// Relative to the helper's root.
    directory: String,
    /// `None` for a path of the node.
    volume: Option<String>,
}

impl Files {
    /// Opens the directory of an existing volume. A secret's volume stays empty, and stands for a directory in memory.
    pub(super) async fn open_volume(
        &self,
        host: &Arc<Host>,
        volume: &str,
    ) -> Result<Helper, Error> {
        let container = self.mount(host, &[volume]).await?;
        Ok(Helper::of_volume(container, volume))
    }

    /// Opens several volumes with one container, which costs far more than a request to it. See [`BATCH`].
    pub(super) async fn open_volumes(
        &self,
        host: &Arc<Host>,
        volumes: &[&str],
    ) -> Result<Vec<Helper>, Error> {
        if volumes.is_empty() {
            return Ok(Vec::new());
        }
        let container = self.mount(host, volumes).await?;
        let open = |volume: &&str| Helper::of_volume(Arc::clone(&container), volume);
        Ok(volumes.iter().map(open).collect())
    }

    async fn mount(
        &self,
        host: &Arc<Host>,
        volumes: &[&str],
    ) -> Result<Arc<SharedContainer>, Error> {
        let bind = |volume: &&str| match Storage::of_volume(volume) {
            Some(Storage::Secret) => format!("{SECRETS_DIRECTORY}:/{SECRETS_MOUNT}:z"),
            _ => format!("{volume}:/{MOUNT}/{volume}:nocopy"),
        };
        self.create_helper(host, volumes.iter().map(bind).collect())
            .await
    }

    /// Writes files into an existing volume, each with its path in it.
    pub(crate) async fn write_to_volume(
        &self,
        host: &Arc<Host>,
        volume: &str,
        files: impl Stream<Item = Result<(String, Vec<u8>), Error>>,
    ) -> Result<(), Error> {
        let helper = self.open_volume(host, volume).await?;
        let mut files = std::pin::pin!(files);
        while let Some((path, content)) = files.try_next().await? {
            helper.put(&path, content).await?;
        }
        helper.close().await;
        Ok(())
    }

    /// Opens a path of the node as read-only content. The engine creates a missing path when it is read.
    pub(super) async fn open_path(&self, host: &Arc<Host>, path: &str) -> Result<Helper, Error> {
        let bind = format!("{path}:/{MOUNT}/content:ro");
        Ok(Helper {
            container: self.create_helper(host, [bind].into()).await?,
            directory: MOUNT.to_owned(),
            volume: None,
        })
    }
}

impl Helper {
    fn of_volume(container: Arc<SharedContainer>, volume: &str) -> Self {
        let storage = Storage::of_volume(volume);
        let parent = if storage == Some(Storage::Secret) {
            SECRETS_MOUNT
        } else {
            MOUNT
        };
        Self {
            container,
            directory: format!("{parent}/{volume}"),
            volume: Some(volume.to_owned()),
        }
    }

    /// Returns true if containers may write to the content, so that a merge may need its base.
    pub(super) fn is_writable(&self) -> bool {
        self.storage().is_some_and(Storage::is_writable)
    }

    /// Returns the node and the volume, if the content is stored in that.
    pub(super) fn volume_on_disk(&self) -> Option<(&Arc<Host>, &str)> {
        let volume = self
            .volume
            .as_ref()
            .filter(|_| self.storage() != Some(Storage::Secret))?;
        Some((&self.container.host, volume))
    }

    fn storage(&self) -> Option<Storage> {
        Storage::of_volume(self.volume.as_ref()?)
    }

    /// Returns what the cluster last wrote. `None` if that is missing or unreadable.
    pub(super) async fn seed(&self) -> Result<Option<Seed>, Error> {
        self.json("seed").await
    }

    /// Returns the client's files that the cluster last wrote. A volume of version 0.3 has no such list.
    pub(super) async fn base(&self) -> Result<Option<Manifest>, Error> {
        self.json("base").await
    }

    /// Describes one path of the content. A file is read only if it has at most `max_bytes`.
    pub(super) async fn find(&self, path: &str, max_bytes: u64) -> Result<Found, Error> {
        let Some(body) = self.download(&paths::join("content", path)).await? else {
            return Ok(Found::Missing);
        };
        let entry = Archive::new(Reader::new(body)).top(max_bytes).await?;
        Ok(entry.map_or(Found::Other, Found::Entry))
    }

    /// Records the paths of the content over which other files are mounted. The engine creates empty files there.
    pub(super) async fn add_mount_points(&self, paths: &[String]) -> Result<(), Error> {
        let mut all = self.mount_points().await?;
        let before = all.len();
        for path in paths {
            if !all.contains(path) && !self.has(path).await? {
                all.insert(path.clone());
            }
        }
        match all.len() > before {
            true => self.put("mount-points", json!(all).to_string()).await,
            false => Ok(()),
        }
    }

    /// Creates the empty file or directory over which data is mounted, unless the content has that path.
    pub(super) async fn create_mount_point(&self, path: &str, of: Storage) -> Result<(), Error> {
        if self.has(path).await? {
            return Ok(());
        }
        let name = paths::join("content", path);
        if of == Storage::File {
            return self.put(&name, String::new()).await;
        }
        let (mut writer, body) = Writer::new();
        let path = self.path(&name);
        let entry = root_owned(0o755, Content::Directory);
        self.extract(body, async move {
            write_header(&mut writer, &path, &entry)
                .await
                .map(|()| writer)
        })
        .await
    }

    /// Notes that the cluster is writing the content, so that an interruption does not make it count as a container's.
    pub(super) async fn mark_incomplete(&self) -> Result<(), Error> {
        self.put("seed", json!(Seed::Incomplete).to_string()).await
    }

    /// Notes that the content is no longer the upload in `seed`, so that a container with that upload gets it again.
    pub(super) async fn forget_upload(&self, seed: Option<Seed>) -> Result<(), Error> {
        let Some(Seed::Complete {
            upload: Some(_),
            contents,
            totals,
        }) = seed
        else {
            return Ok(());
        };
        let seed = Seed::Complete {
            upload: None,
            contents,
            totals,
        };
        self.put("seed", json!(seed).to_string()).await
    }

    /// Makes the content count as written.
    pub(super) async fn forget_seed(&self) -> Result<(), Error> {
        self.put("seed", String::new()).await
    }

    pub(super) async fn mount_points(&self) -> Result<BTreeSet<String>, Error> {
        Ok(self.json("mount-points").await?.unwrap_or_default())
    }

    async fn json<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        let Some(body) = self.download(name).await? else {
            return Ok(None);
        };
        let mut archive = Archive::new(Reader::new(body));
        let (reader, size) = archive.file("").await?;
        Ok(serde_json::from_slice(&reader.read(size.min(JSON_MAX_BYTES)).await?).ok())
    }

    /// Returns true if the content has this path.
    pub(super) async fn has(&self, path: &str) -> Result<bool, Error> {
        let stat = self.container.host.stat_path(
            &self.container.id,
            &paths::join(&format!("/{}/content", self.directory), path),
        );
        let reply = self.container.host.within(TIMEOUT, stat).await?;
        if reply.status == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        reply.error_for_status(&self.container.host.info.name)?;
        Ok(true)
    }

    /// Returns the content as a tar archive.
    pub(super) async fn content(&self) -> Result<Body, Error> {
        let missing = || {
            failed(format!(
                "the files are missing on node {}",
                self.container.host.info.name
            ))
        };
        self.download("content").await?.ok_or_else(missing)
    }

    /// Returns true if nothing was ever written completely, so that no container has used the content.
    pub(super) async fn is_unused(&self, seed: Option<Seed>) -> Result<bool, Error> {
        Ok(seed == Some(Seed::Incomplete) || (seed.is_none() && !self.has("").await?))
    }

    /// Writes a tree. The seed comes last, so it proves that all files have arrived.
    pub(super) async fn write(
        &self,
        wanted: &Manifest,
        source: &mut Source,
        update: &Update,
    ) -> Result<(), Error> {
        let entries = update.entries_to_write(wanted);
        let mut records = self.base_record(Some(wanted))?;
        records.push(("seed", json!(update.seed).to_string().into()));
        if !update.is_repeatable {
            return Box::pin(self.write_staged(&entries, source, &records)).await;
        }
        let (mut writer, body) = Writer::new();
        let content = self.path("content");
        let writing = async move {
            let to = &mut writer;
            write_header(to, &self.directory, &root_owned(0o700, Content::Directory)).await?;
            write_file(to, &self.path("seed"), json!(Seed::Incomplete).to_string()).await?;
            if update.kept.is_none() {
                // An engine removes a directory to put a file in its place.
                write_file(to, &content, String::new()).await?;
            }
            for entry in entries {
                write_entry(to, &paths::join(&content, &entry.path), entry, source).await?;
            }
            for (name, text) in records {
                write_file(to, &self.path(name), text).await?;
            }
            Ok(writer)
        };
        self.extract(body, writing).await
    }

    /// Writes the result of a merge. The base comes last, so an interrupted merge can be repeated.
    pub(super) async fn write_merge(
        &self,
        merge: &Merge,
        source: &mut Source,
    ) -> Result<(), Error> {
        let records = self.base_record(merge.base.as_ref())?;
        Box::pin(self.write_staged(&Vec::from_iter(&merge.writes), source, &records)).await
    }

    /// Returns the name and text of the file `base`, if the directory needs one.
    fn base_record(&self, base: Option<&Manifest>) -> Result<Vec<(&str, Vec<u8>)>, Error> {
        let base = base.filter(|_| self.is_writable());
        let text = base.map(serde_json::to_vec).transpose().map_err(failed)?;
        Ok(Vec::from_iter(text.map(|text| ("base", text))))
    }

    /// Returns the path of one of the directory's entries in an archive.
    pub(super) fn path(&self, name: &str) -> String {
        paths::join(&self.directory, name)
    }

    pub(super) fn is_node_up(&self) -> bool {
        self.container.host.is_up()
    }

    /// Replaces the directory with an empty file, since the archive API cannot remove anything.
    pub(super) async fn erase(&self) -> Result<(), Error> {
        self.put("", String::new()).await
    }

    pub(super) async fn put(&self, name: &str, text: impl AsRef<[u8]>) -> Result<(), Error> {
        let (mut writer, body) = Writer::new();
        let path = self.path(name);
        self.extract(body, async move {
            write_file(&mut writer, &path, text).await.map(|()| writer)
        })
        .await
    }

    /// Removes the container unless it serves other directories too, so that it does not keep its volumes in use.
    pub(super) async fn close(self) {
        if let Some(container) = Arc::into_inner(self.container) {
            container.close().await;
        }
    }

    async fn download(&self, name: &str) -> Result<Option<Body>, Error> {
        let path = format!("/{}/{name}", self.directory);
        match self
            .container
            .host
            .within(TIMEOUT, self.container.download(&path))
            .await
        {
            Ok(body) => Ok(Some(body.map_err(Into::into).boxed_unsync())),
            // The second is the error for a directory that was erased.
            Err(error) if error.is_not_found() || error.reports(ErrorText::NotADirectory) => {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn extract(
        &self,
        body: Body,
        writing: impl Future<Output = Result<Writer, Error>>,
    ) -> Result<(), Error> {
        let writing = async {
            let mut writer = writing.await?;
            writer.write(&task_archive::END).await?;
            writer.finish().await?;
            tokio::time::sleep(STALL_TIMEOUT).await;
            Err(self.container.host.timeout_error(STALL_TIMEOUT))?
        };
        tokio::select! {
            biased;
            uploaded = self.container.upload("/", body, UploadSize::Large) => Ok(uploaded?),
            error = writing => error,
        }
    }
}

/// Returns the entry for the top of a tree.
pub(super) fn root_owned(mode: u32, content: Content) -> Entry {
    let modified = clock::now().as_second().try_into().unwrap_or_default();
    Entry {
        path: String::new(),
        mode,
        owner: (0, 0),
        modified,
        content,
    }
}

/// Returns the entry for a file that describes the content.
pub(super) fn record(text: &[u8]) -> Entry {
    root_owned(0o600, Content::File(text.len() as u64, Hasher::of(text)))
}

pub(super) async fn write_entry(
    to: &mut Writer,
    path: &str,
    entry: &Entry,
    source: &mut Source,
) -> Result<(), Error> {
    write_header(to, path, entry).await?;
    source.copy(entry, to).await?;
    write_padding(to, entry.size()).await
}

pub(super) async fn write_file(
    to: &mut Writer,
    path: &str,
    text: impl AsRef<[u8]>,
) -> Result<(), Error> {
    let text = text.as_ref();
    write_header(to, path, &record(text)).await?;
    to.write(text).await?;
    write_padding(to, text.len() as u64).await
}
