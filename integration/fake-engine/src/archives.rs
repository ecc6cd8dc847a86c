//! Reads and writes volume contents through the container archive API.
//!
//! A volume holds a single string, which is archived as the file `data` in the volume's directory.

use std::io;

use bytes::Bytes;
use tar::{Builder, EntryType, Header};

use crate::{ApiError, Engine};

/// The size of a tar block.
const BLOCK: usize = 512;

impl Engine {
    /// Replaces a volume's contents. Returns false if no running container mounts it.
    pub fn write(&self, volume: &str, text: &str) -> bool {
        let mut state = self.lock();
        let mut users = state
            .containers
            .values()
            .filter(|container| container.phase.is_up());
        let is_mounted =
            users.any(|container| container.mounts.iter().any(|mount| mount.volume == volume));
        let volume = state.volumes.get_mut(volume).filter(|_| is_mounted);
        let is_written = volume.is_some();
        if let Some(volume) = volume {
            text.clone_into(&mut volume.data);
        }
        is_written
    }

    /// Returns a tar archive of the volume that a container mounts at `path`.
    pub(super) fn read_archive(&self, container: &str, path: &str) -> Result<Bytes, ApiError> {
        let state = self.lock();
        let entry = state.resolve_container(container)?;
        let mut mounts = entry.mounts.iter();
        let mounted = mounts.find(|mount| mount.target == path);
        let volume = mounted.and_then(|mount| state.volumes.get(&mount.volume));
        let missing = || {
            let reason = format!("Could not find the file {path} in container {container}");
            (404, reason)
        };
        let data = volume.ok_or_else(missing)?.data.as_bytes();
        let archive =
            pack(path.trim_matches('/'), data).map_err(|error| (500, error.to_string()))?;
        Ok(archive.into())
    }

    /// Extracts an archive from [`Self::read_archive`] into the root of a container.
    pub(super) fn write_archive(&self, container: &str, archive: &[u8]) -> Result<(), ApiError> {
        let damaged = || (400, "archive/tar: invalid tar header".to_owned());
        // Nothing follows links here.
        let first = archive.get(..BLOCK).map(Header::from_byte_slice);
        if first.is_some_and(|it| it.entry_type() == EntryType::Symlink) {
            return self.lock().resolve_container(container).map(drop);
        }
        let header = archive.get(BLOCK..2 * BLOCK).ok_or_else(damaged)?;
        let header = Header::from_byte_slice(header);
        let name = String::from_utf8_lossy(&header.path_bytes()).into_owned();
        let target = format!("/{}", name.strip_suffix("/data").ok_or_else(damaged)?);
        let size = header.entry_size().map_err(|_| damaged())?;
        let size = usize::try_from(size).map_err(|_| damaged())?;
        let data = archive.get(2 * BLOCK..2 * BLOCK + size);
        let data = String::from_utf8_lossy(data.ok_or_else(damaged)?).into_owned();
        let mut state = self.lock();
        let mounts = state.resolve_container(container)?.mounts.clone();
        let mounted = mounts.iter().find(|mount| mount.target == target);
        let volume = mounted.and_then(|mount| state.volumes.get_mut(&mount.volume));
        if let Some(volume) = volume {
            volume.data = data;
        }
        Ok(())
    }
}

/// Returns a tar archive of `directory` with the single file `data`.
fn pack(directory: &str, data: &[u8]) -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    for (name, kind, contents) in [
        ("", EntryType::Directory, &[][..]),
        ("data", EntryType::Regular, data),
    ] {
        let mut header = Header::new_ustar();
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(contents.len() as u64);
        archive.append_data(&mut header, format!("{directory}/{name}"), contents)?;
    }
    archive.into_inner()
}
