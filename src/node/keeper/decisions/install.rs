//! The steps that make a standby copy or a restored snapshot the content of a volume. Each is one rename, so an
//! installation continues wherever it was interrupted.
//!
//! **Invariant**: a volume's earlier content is deleted only by a restore that was told to overwrite it.

use flotilla_protocol::keeper::Content;

/// What the keeper has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    /// The volume's directory is the one with the new data.
    pub is_in_place: bool,
    /// The new data is still where it was prepared.
    pub is_prepared: bool,
    /// The volume has no files.
    pub is_empty: bool,
    /// A container would keep using the volume's current directory.
    pub is_in_use: bool,
}

/// The next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The installation is complete.
    Done,
    /// Move the earlier content to another volume.
    SetAside,
    /// Rename the new data to the volume's empty directory.
    Rename,
    /// Exchange the two directories. The earlier content is deleted with the job.
    Exchange,
}

/// Why there is no next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The new data is neither in its place nor in the volume.
    Gone,
    /// See [`Facts::is_in_use`].
    InUse,
    /// The volume has files, and may not be overwritten.
    NotEmpty,
}

/// Returns the next step.
pub const fn next_step(content: &Content, facts: Facts) -> Result<Step, Obstacle> {
    match content {
        _ if facts.is_in_place => Ok(Step::Done),
        _ if !facts.is_prepared => Err(Obstacle::Gone),
        _ if facts.is_in_use => Err(Obstacle::InUse),
        _ if facts.is_empty => Ok(Step::Rename),
        Content::Copy(_) => Ok(Step::SetAside),
        Content::Restored {
            overwrite: true, ..
        } => Ok(Step::Exchange),
        Content::Restored { .. } => Err(Obstacle::NotEmpty),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_content_is_deleted_only_on_request_and_missing_data_is_never_installed() {
        let restored = |overwrite| Content::Restored {
            job: String::new(),
            overwrite,
        };
        for content in [Content::Copy(1), restored(false), restored(true)] {
            for bits in 0..16 {
                let [is_in_place, is_prepared, is_empty, is_in_use] =
                    [1, 2, 4, 8].map(|it| bits & it != 0);
                let facts = Facts {
                    is_in_place,
                    is_prepared,
                    is_empty,
                    is_in_use,
                };
                let may_change = is_prepared && !is_in_place && !is_in_use;
                let is_safe = match next_step(&content, facts) {
                    Ok(Step::Done) => is_in_place,
                    Ok(Step::Rename) => may_change && is_empty,
                    Ok(Step::SetAside) => may_change,
                    Ok(Step::Exchange) => may_change && content == restored(true),
                    Err(_) => {
                        !is_in_place && (!may_change || (!is_empty && content == restored(false)))
                    }
                };
                assert!(is_safe, "{content:?} {facts:?}");
            }
        }
    }
}
