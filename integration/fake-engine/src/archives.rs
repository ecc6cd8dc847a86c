//! Reads and writes volume contents through the container archive API.
//!
//! A volume holds a single string, which is archived as the file `data` in the volume's directory.

use bytes::Bytes;

use crate::{ApiError, Engine};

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
        let name = path.trim_matches('/');
        let mut archive = header(&format!("{name}/"), b'5', 0);
        archive.extend(header(&format!("{name}/data"), b'0', data.len()));
        archive.extend(data);
        archive.resize(archive.len().next_multiple_of(BLOCK) + 2 * BLOCK, 0);
        Ok(archive.into())
    }

    /// Extracts an archive from [`Self::read_archive`] into the root of a container.
    pub(super) fn write_archive(&self, container: &str, archive: &[u8]) -> Result<(), ApiError> {
        let damaged = || (400, "archive/tar: invalid tar header".to_owned());
        let header = archive.get(BLOCK..2 * BLOCK).ok_or_else(damaged)?;
        let field = |range: std::ops::Range<usize>| {
            let text = std::str::from_utf8(&header[range]).unwrap_or_default();
            text.trim_end_matches('\0').to_owned()
        };
        let name = field(0..100);
        let target = format!("/{}", name.strip_suffix("/data").ok_or_else(damaged)?);
        let size = usize::from_str_radix(&field(124..136), 8).map_err(|_| damaged())?;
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

fn header(name: &str, kind: u8, size: usize) -> Vec<u8> {
    let mut header = vec![0; BLOCK];
    let size = format!("{size:011o}");
    let fields = [
        (0, name),
        (100, "0000644"),
        (108, "0000000"),
        (116, "0000000"),
        (124, &size),
        (136, "00000000000"),
        (148, "        "),
        (257, "ustar"),
        (263, "00"),
    ];
    for (at, text) in fields {
        header[at..at + text.len()].copy_from_slice(text.as_bytes());
    }
    header[156] = kind;
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    let sum = format!("{sum:06o}\0");
    header[148..155].copy_from_slice(sum.as_bytes());
    header
}
