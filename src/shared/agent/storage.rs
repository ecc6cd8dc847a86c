//! JSON files in the working directory, which is the root of the agent's container.
//!
//! **Invariant**: after a power cut, a file from [`save`] has either its old or its new content.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Reads a file. Returns `None` if it is missing or damaged.
pub fn load<T: DeserializeOwned>(name: &str) -> Option<T> {
    serde_json::from_slice(&fs::read(name).ok()?).ok()
}

/// Replaces a file durably. Only its owner can read it.
pub fn save(name: &str, value: &impl Serialize) -> io::Result<()> {
    replace(name, value, File::sync_all)?;
    File::open(".")?.sync_all()
}

/// Replaces a file without waiting for the disk. After a power cut, it may be missing or damaged.
pub(crate) fn save_cached(name: &str, value: &impl Serialize) -> io::Result<()> {
    replace(name, value, |_| Ok(()))
}

/// Writes a new file, calls `finish` with it, and moves it into place.
fn replace(
    name: &str,
    value: &impl Serialize,
    finish: fn(&File) -> io::Result<()>,
) -> io::Result<()> {
    let new = format!("{name}.new");
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&new)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    finish(&file)?;
    fs::rename(new, name)
}

/// Like [`save`], but a failure leaves no file instead of the old content. That also works on a full disk.
pub fn save_or_remove(name: &str, value: &impl Serialize) -> io::Result<()> {
    save(name, value).inspect_err(|_| {
        // A disk that refuses this cannot restart a container either.
        let _ = fs::remove_file(name).and_then(|()| File::open(".")?.sync_all());
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_that_cannot_be_replaced_is_kept_or_removed() {
        let directory = tempfile::tempdir().unwrap();
        let name = &directory.path().join("file").display().to_string();
        save(name, &1).unwrap();
        fs::create_dir(format!("{name}.new")).unwrap();
        save(name, &2).unwrap_err();
        assert_eq!(load(name), Some(1));
        save_or_remove(name, &2).unwrap_err();
        assert_eq!(load::<u8>(name), None);
    }
}
