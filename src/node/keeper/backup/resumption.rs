//! Keeps what an interrupted restore has downloaded, for the next restore of that volume.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::error::Result;
use crate::host::{Host, clock, files, own_file};
use crate::tree::remove_all;

/// The directory of interrupted restores, by volume.
const INTERRUPTED: &str = "interrupted-restores";
/// How long one is kept.
const RETENTION: Duration = Duration::from_hours(1);

/// Moves an interrupted restore of a volume to a job's directory, unless the job has one.
pub(super) fn take(host: &Host, volume: &str, directory: &Path) -> Result<()> {
    if !fs::exists(directory)? {
        directory.parent().map(fs::create_dir_all).transpose()?;
        files::unless_missing(fs::rename(
            host.beside_volumes(INTERRUPTED)?.join(volume),
            directory,
        ))?;
    }
    Ok(())
}

/// Keeps a job's directory.
pub(super) fn keep(host: &Host, volume: &str, directory: &Path) -> Result<()> {
    let all = host.beside_volumes(INTERRUPTED)?;
    fs::create_dir_all(&all)?;
    remove_all(&all.join(volume))?;
    fs::File::open(directory)?.set_modified(UNIX_EPOCH + clock::wall())?;
    Ok(fs::rename(directory, all.join(volume))?)
}

/// Deletes the restores that nobody has continued.
pub(crate) fn expire() -> Result<()> {
    for volume in files::names_in(&own_file(INTERRUPTED))? {
        let path = own_file(INTERRUPTED).join(volume);
        let kept = files::unless_missing(fs::metadata(&path).and_then(|it| it.modified()))?;
        let since = kept.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        if since.is_some_and(|it| it.abs_diff(clock::wall()) > RETENTION) {
            // Within one step, so that no restore takes over what is being deleted.
            let expired = own_file(super::RESTORED).join("expired");
            remove_all(&expired)?;
            files::unless_missing(fs::rename(&path, expired))?;
        }
    }
    Ok(())
}

/// Returns true if any restore can be continued.
pub(crate) fn has_any() -> bool {
    files::names_in(&own_file(INTERRUPTED)).is_ok_and(|it| !it.is_empty())
}
