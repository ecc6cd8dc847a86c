//! Lists a tree whose paths may be longer than the kernel's limit of 4,096 bytes.
//!
//! `rustic_core` reads each entry by its whole path. Where that gets long, another listing begins at an open directory.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustic_core::repofile::Node;
use rustic_core::{BackupOptions, LocalSource, ReadSource};

/// A directory with a longer path, in bytes, gets a listing of its own.
const LONG_PATH: usize = 2048;

/// The entries below a directory, depth first.
pub(super) struct Walk {
    listings: Vec<Listing>,
    /// The short path and the whole path of the directory whose listing begins next.
    pending: Option<(PathBuf, PathBuf)>,
}

/// An entry of a [`Walk`].
pub(super) struct Found {
    pub(super) path: PathBuf,
    /// A path that the kernel accepts. It is valid until the walk continues.
    pub(super) short_path: PathBuf,
    pub(super) node: Node,
}

struct Listing {
    entries: <LocalSource as ReadSource>::Iter,
    path: PathBuf,
    short_path: PathBuf,
    /// Keeps `short_path` valid.
    _directory: File,
    /// The short path of the last entry, if that is a directory with a listing of its own.
    delegated: Option<PathBuf>,
}

impl Walk {
    pub(super) fn below(directory: &Path) -> Self {
        Self {
            listings: Vec::new(),
            pending: Some((directory.to_owned(), directory.to_owned())),
        }
    }

    fn advance(&mut self) -> io::Result<Option<Found>> {
        if let Some((short_path, path)) = self.pending.take() {
            self.listings.push(Listing::open(&short_path, path)?);
        }
        while let Some(listing) = self.listings.last_mut() {
            let Some(entry) = listing.entries.next() else {
                self.listings.pop();
                continue;
            };
            let entry = match (entry, &listing.delegated) {
                (Ok(entry), Some(directory)) if entry.path.starts_with(directory) => continue,
                // This listing fails on the long paths. If it misses another entry, the snapshot's count is wrong.
                (Err(_), Some(_)) => continue,
                (entry, _) => entry.map_err(|it| io::Error::other(it.display_log()))?,
            };
            let relative = entry.path.strip_prefix(&listing.short_path);
            let path = listing.path.join(relative.map_err(io::Error::other)?);
            let is_delegated = entry.node.is_dir() && entry.path.as_os_str().len() > LONG_PATH;
            listing.delegated = is_delegated.then(|| entry.path.clone());
            self.pending = is_delegated.then(|| (entry.path.clone(), path.clone()));
            return Ok(Some(Found {
                path,
                short_path: entry.path,
                node: entry.node,
            }));
        }
        Ok(None)
    }
}

impl Iterator for Walk {
    type Item = io::Result<Found>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().transpose()
    }
}

impl Listing {
    fn open(short_path: &Path, path: PathBuf) -> io::Result<Self> {
        let directory = File::open(short_path)?;
        // Without the dot, the root would be a symbolic link.
        let short_path = PathBuf::from(format!("/proc/self/fd/{}/.", directory.as_raw_fd()));
        let options = BackupOptions::default();
        let files = LocalSource::new(
            options.ignore_save_opts,
            &options.excludes,
            &options.ignore_filter_opts,
            &[&short_path],
        );
        let files = files.map_err(|it| io::Error::other(it.display_log()))?;
        Ok(Self {
            entries: files.entries(),
            path,
            short_path,
            _directory: directory,
            delegated: None,
        })
    }
}
