//! Volumes with a tree of files, for the helpers that mount them below `/files`.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::Path;

use bytes::Bytes;
use serde_json::Value;
use tar::{Archive, Builder, Header};

use crate::{ApiError, Engine, Mount};

/// The header and data of each path.
pub(super) type Tree = BTreeMap<String, (Header, Vec<u8>)>;

impl Engine {
    /// Returns the name and text of the regular files in a directory of a volume.
    #[must_use]
    pub fn files(&self, volume: &str, directory: &str) -> Vec<String> {
        let state = self.lock();
        let prefix = format!("files/{volume}/{directory}/");
        let entries = state
            .volumes
            .get(volume)
            .into_iter()
            .flat_map(|it| &it.tree);
        entries
            .filter_map(|(path, (_, data))| {
                Some(format!(
                    "{}={}",
                    path.strip_prefix(&prefix)?,
                    String::from_utf8_lossy(data)
                ))
            })
            .collect()
    }

    /// Changes an existing file of a volume, as a container would.
    pub fn overwrite(&self, volume: &str, path: &str, text: &str) {
        let mut state = self.lock();
        if let Some((header, data)) = state
            .volumes
            .get_mut(volume)
            .and_then(|it| it.tree.get_mut(&format!("files/{volume}/{path}")))
        {
            header.set_size(text.len() as u64);
            *data = text.into();
        }
    }

    /// Extracts `archive`, or reads `path` if it is empty. Returns `None` unless the container mounts a tree.
    pub(super) fn tree_archive(
        &self,
        container: &str,
        path: &str,
        archive: &[u8],
    ) -> Option<Result<Bytes, ApiError>> {
        let mut state = self.lock();
        let mounts = &state.resolve_container(container).ok()?.mounts;
        // An archive concerns only one volume.
        let first = Archive::new(archive)
            .entries()
            .ok()?
            .next()
            .and_then(|it| Some(it.ok()?.path().ok()?.into_owned()));
        let target = Path::new("/").join(first.unwrap_or_else(|| path.into()));
        let is_it = |mount: &&Mount| {
            mount.target.starts_with("/files/") && target.starts_with(&mount.target)
        };
        let volume = mounts.iter().find(is_it)?.volume.clone();
        let tree = &mut state.volumes.get_mut(&volume)?.tree;
        let outcome = match path.trim_start_matches('/') {
            _ if !archive.is_empty() => extract(tree, archive).map(|()| Vec::new()),
            path if tree.contains_key(path) => pack(tree, path),
            _ => {
                return Some(Err((
                    404,
                    format!("Could not find the file {path} in container {container}"),
                )));
            }
        };
        Some(
            outcome
                .map(Bytes::from)
                .map_err(|error| (500, error.to_string())),
        )
    }
}

/// Rejects a bind mount from `/home`, which is empty on these hosts.
pub(super) fn check_bind_sources(body: &Value) -> Result<(), ApiError> {
    let mounts = body["HostConfig"]["Mounts"]
        .as_array()
        .into_iter()
        .flatten();
    match mounts
        .filter_map(|mount| mount["Source"].as_str())
        .find(|source| source.starts_with("/home/"))
    {
        Some(source) => Err((
            400,
            format!(
                "invalid mount config for type \"bind\": bind source path does not exist: {source}"
            ),
        )),
        None => Ok(()),
    }
}

fn extract(tree: &mut Tree, archive: &[u8]) -> io::Result<()> {
    for entry in Archive::new(archive).entries()? {
        let mut entry = entry?;
        let mut data = Vec::new();
        let path = entry.path()?.display().to_string();
        entry.read_to_end(&mut data)?;
        if !entry.header().entry_type().is_dir() {
            tree.retain(|other, _| !other.starts_with(&format!("{path}/")));
        }
        let mut file = (entry.header().clone(), data);
        if entry.header().entry_type().is_hard_link() {
            let target = entry.link_name()?.unwrap_or_default().display().to_string();
            file = tree.get(&target).ok_or(io::ErrorKind::NotFound)?.clone();
        }
        tree.insert(path, file);
    }
    Ok(())
}

fn pack(tree: &Tree, root: &str) -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(Vec::new());
    let parent = root.rfind('/').map_or(0, |slash| slash + 1);
    for (path, (header, data)) in tree {
        if path == root || path.starts_with(&format!("{root}/")) {
            archive.append_data(&mut header.clone(), &path[parent..], data.as_slice())?;
        }
    }
    archive.into_inner()
}
