//! The disk of a simulated keeper.

use flotilla_keeper_decisions::copies::Generation;
use flotilla_keeper_decisions::grants;
use flotilla_keeper_decisions::leases::{Epochs, Holders};

/// The content of a volume.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Data {
    /// Increases with each promotion. Zero for an empty volume.
    pub(super) generation: u64,
    pub(super) writes: u64,
}

/// A standby copy.
#[derive(Debug, Clone)]
pub(super) struct StandbyCopy {
    pub(super) generation: Generation,
    pub(super) data: Data,
    /// Its files differ from its manifest.
    pub(super) is_damaged: bool,
}

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) is_failing: bool,
    pub(super) data: Data,
    pub(super) copy: Option<StandbyCopy>,
    /// The pairing of the copy that has become the volume.
    pub(super) installed: Option<u64>,
    /// `None` if they cannot be read.
    pub(super) epochs: Option<Epochs>,
    pub(super) renewals: Holders,
    pub(super) grants: grants::Epochs,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            is_failing: false,
            data: Data::default(),
            copy: None,
            installed: None,
            epochs: Some(Epochs::new()),
            renewals: Holders::new(),
            grants: grants::Epochs::new(),
        }
    }
}

impl Disk {
    /// Makes a change, unless the disk fails.
    pub(super) fn write(&mut self, change: impl FnOnce(&mut Self)) -> Result<(), String> {
        match self.is_failing {
            true => Err("input/output error".to_owned()),
            false => {
                change(self);
                Ok(())
            }
        }
    }

    pub(super) fn lose_power(&mut self) {
        self.renewals.clear();
    }
}
