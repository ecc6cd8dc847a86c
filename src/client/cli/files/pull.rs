//! Downloads data as a container sees it: with the data inside it that has its own volume.

use std::fs;
use std::io::{self, BufReader, Seek as _};
use std::path::{Component, Path, PathBuf};

use flotilla_model::admin_api::{FILES, StoredPath};

use crate::Error;
use crate::client::Client;
use crate::progress::count_bytes;

/// Unpacks beside the destination, so that it appears whole or not at all. `nested` has relative paths, a directory before those in it.
pub(super) async fn pull(
    client: &Client,
    data: &StoredPath,
    nested: &[(&str, &StoredPath)],
    destination: &Path,
) -> Result<(), Error> {
    let is_free = match fs::symlink_metadata(destination) {
        Ok(it) if it.is_dir() => fs::read_dir(destination)?.next().is_none(),
        Ok(it) => it.is_file() && it.len() == 0,
        Err(_) => true,
    };
    if !is_free {
        return Err(io::Error::other(format!(
            "{} is not empty: name another destination",
            destination.display()
        ))
        .into());
    }
    let with_path = |error| cannot_write(destination, &error);
    let parent = destination.parent().unwrap_or(destination);
    let scratch = fs::create_dir_all(parent)
        .and_then(|()| tempfile::tempdir_in(parent))
        .map_err(with_path)?;
    let root = download(client, data, scratch.path(), destination).await?;
    for (path, data) in nested {
        let own = tempfile::tempdir_in(scratch.path()).map_err(with_path)?;
        let content = download(client, data, own.path(), destination).await?;
        let place = place_in(&root, path).map_err(with_path)?;
        // The outer volume may have an older copy there, which containers do not see.
        if place.symlink_metadata().is_ok() {
            fs::rename(&place, own.path().join("hidden")).map_err(with_path)?;
        }
        fs::rename(content, place).map_err(with_path)?;
    }
    Ok(fs::rename(root, destination).map_err(with_path)?)
}

/// Unpacks one volume in `scratch`, and returns the path of its content.
async fn download(
    client: &Client,
    data: &StoredPath,
    scratch: &Path,
    destination: &Path,
) -> Result<PathBuf, Error> {
    let mut file =
        tempfile::tempfile_in(scratch).map_err(|error| cannot_write(destination, &error))?;
    client
        .download(
            &format!("{FILES}/{}/archive", data.name),
            &mut count_bytes("Downloading", &mut file),
        )
        .await?;
    file.rewind()?;
    let mut archive = tar::Archive::new(BufReader::new(file));
    archive.set_preserve_ownerships(crate::environment::is_root());
    // On macOS and Windows, `README` would replace `readme` without a word.
    archive.set_overwrite(false);
    archive
        .unpack(scratch)
        .map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => io::Error::other(format!(
                "{error}: this file system ignores letter case, so choose another destination"
            )),
            _ => cannot_write(destination, &error),
        })?;
    Ok(scratch.join("content"))
}

/// Creates the directories above a relative path, and returns the path. It never leads out of `root`, not even through a link that a
/// container has made.
fn place_in(root: &Path, path: &str) -> io::Result<PathBuf> {
    let mut place = root.to_owned();
    for part in Path::new(path).components() {
        let is_directory = match place.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir(&place).map(|()| true)?
            }
            found => found?.is_dir(),
        };
        if !is_directory || !matches!(part, Component::Normal(_)) {
            return Err(io::Error::other(format!(
                "the data of {path:?} is not inside a directory"
            )));
        }
        place.push(part);
    }
    Ok(place)
}

fn cannot_write(destination: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot write {}: {error}", destination.display()))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn nested_data_stays_inside_the_destination() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let root = root.path();
        std::os::unix::fs::symlink(outside.path(), root.join("link")).unwrap();
        assert_eq!(place_in(root, "a/b/c").unwrap(), root.join("a/b/c"));
        assert!(root.join("a/b").is_dir());
        assert_eq!(place_in(root, "link").unwrap(), root.join("link"));
        for path in ["link/x", "link/x/y", "../x", "/x", "a/../../x"] {
            assert!(place_in(root, path).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
