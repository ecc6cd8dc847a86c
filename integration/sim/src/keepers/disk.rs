//! The volume of a simulated keeper.

use std::collections::BTreeMap;

use flotilla_keeper_decisions::copies::Generation;
use flotilla_keeper_decisions::directories::Record;
use flotilla_keeper_decisions::grants;
use flotilla_keeper_decisions::leases::{Epochs, Holders};
use flotilla_keeper_decisions::resume::Stop;

use super::VOLUME;
use super::history::Data;

/// A standby copy.
#[derive(Debug, Clone)]
pub(super) struct StandbyCopy {
    pub(super) generation: Generation,
    pub(super) data: Data,
    /// Its files differ from its manifest.
    pub(super) is_damaged: bool,
    /// They did so at the last flush already, so the scrub before a move must notice.
    pub(super) was_flushed_damaged: bool,
    /// It was sealed when it was last a standby's. Otherwise only a move installs it.
    pub(super) was_sealed: bool,
}

#[derive(Debug)]
pub(super) struct Disk {
    /// When the engine created it.
    pub(super) created: Option<i64>,
    pub(super) is_failing: bool,
    /// The writes that have failed since the last step.
    pub(super) failures: u64,
    pub(super) copy: Option<StandbyCopy>,
    /// The pairing of the copy that has become the volume.
    pub(super) installed: Option<u64>,
    /// `None` if they cannot be read.
    pub(super) epochs: Option<Epochs>,
    pub(super) renewals: Holders,
    pub(super) grants: grants::Epochs,
    pub(super) stops: BTreeMap<String, Stop>,
    pub(super) directories: Option<Record>,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            created: None,
            is_failing: false,
            failures: 0,
            copy: None,
            installed: None,
            epochs: Some(Epochs::new()),
            renewals: Holders::new(),
            grants: grants::Epochs::new(),
            stops: BTreeMap::new(),
            directories: None,
        }
    }
}

impl Disk {
    /// Makes a change, unless the disk fails.
    pub(super) fn write<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> Result<T, String> {
        if self.is_failing {
            self.failures += 1;
            return Err("input/output error".to_owned());
        }
        Ok(change(self))
    }

    pub(super) fn copies(&self) -> BTreeMap<String, Option<Generation>> {
        let all = self.copy.iter();
        all.map(|it| (VOLUME.to_owned(), Some(it.generation.clone())))
            .collect()
    }
}
