//! The parts of the cluster's state, which the leader writes to the keeper's volume without syncing them.
//!
//! **Invariant**: a job gets no parts from before a reboot, and none of a state that is partly deleted.

use std::io;
use std::path::{Path, PathBuf};

use flotilla_protocol::keeper::INBOX;

use crate::host::files;
use crate::tree::remove_all;

/// The boot in which the inbox was last checked.
const BOOT: &str = "inbox-boot.json";

/// Empties the inbox in the keeper's `volume` after a reboot. The stored configuration may still have its job.
pub(crate) fn clear_after_reboot(volume: &Path, boot: &str) -> io::Result<()> {
    let record = volume.join(BOOT);
    match files::load::<String>(&record) {
        Ok(Some(known)) if known == boot => return Ok(()),
        // The leader may have filled it for this very first keeper.
        Ok(None) => {}
        Ok(Some(_)) | Err(_) => clear(volume)?,
    }
    files::save(&record, &boot)
}

/// Deletes the parts, the first one first.
pub(super) fn clear(volume: &Path) -> io::Result<()> {
    let inbox = volume.join(INBOX);
    let names = files::names_in(&inbox)?;
    names.iter().try_for_each(|it| remove_all(&inbox.join(it)))
}

/// Returns the parts with a prefix in their order, or none if their numbers have a gap.
pub(super) fn parts(volume: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let inbox = volume.join(INBOX);
    let mut names = files::names_in(&inbox)?;
    names.retain(|it| it.starts_with(prefix));
    let is_in_place = |(number, name): (usize, &String)| *name == format!("{prefix}-{number:08}");
    let is_whole = names.iter().enumerate().all(is_in_place);
    Ok(Vec::from_iter(
        names.iter().filter(|_| is_whole).map(|it| inbox.join(it)),
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_state_that_may_be_incomplete_has_no_parts() {
        let volume = tempfile::tempdir().unwrap();
        let volume = volume.path();
        let inbox = volume.join(INBOX);
        fs::create_dir(&inbox).unwrap();
        for name in ["a-00000000", "a-00000001", "b-00000001"] {
            fs::write(inbox.join(name), "").unwrap();
        }
        for (boot, expected) in [("first", [2, 0]), ("first", [2, 0]), ("second", [0, 0])] {
            clear_after_reboot(volume, boot).unwrap();
            assert_eq!(
                ["a", "b"].map(|it| parts(volume, it).unwrap().len()),
                expected
            );
        }
    }
}
