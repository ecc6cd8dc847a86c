//! What outlasts a keeper's process on its host: its disk, the volume's directory, and the state of cgroups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fake_engine::Container;
use flotilla_keeper_decisions::directories::{Found, Record};

use super::VOLUME;
use super::disk::Disk;
use super::history::Data;
use crate::host::Host;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) host: Arc<Host>,
    pub(super) disk: Disk,
    /// Counts its reboots.
    pub(super) boot: u64,
    /// The containers that are frozen because a lease has expired.
    pub(super) fenced: BTreeSet<String>,
    /// The containers that are frozen for a copy.
    pub(super) paused: BTreeMap<String, Pause>,
    /// The volume's directory, if the keeper has installed it.
    pub(super) installed: Option<Found>,
    /// The volume whose disk is not mounted, with the data on that.
    unmounted: Option<(i64, String)>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    pub(super) began: Duration,
    pub(super) budget: Duration,
}

impl Node {
    pub(super) fn new(host: Arc<Host>) -> Self {
        Self {
            host,
            disk: Disk::default(),
            boot: 0,
            fenced: BTreeSet::new(),
            paused: BTreeMap::new(),
            installed: None,
            unmounted: None,
        }
    }

    pub(super) fn note(&self, what: &str) {
        self.host.note(&format!("keeper {what}"));
    }

    /// Returns the running containers that mount the volume.
    pub(super) fn writers(&self) -> Vec<Container> {
        super::writers(&self.host)
    }

    pub(super) fn data(&self) -> Option<Data> {
        Some(Data::parse(&self.host.engine.volume_data(VOLUME)?.1))
    }

    pub(super) fn set_data(&self, data: Data) {
        self.host.engine.set_volume_data(VOLUME, data.to_string());
    }

    /// Returns the directories of the volume, if the engine has it.
    pub(super) fn found(&self) -> Option<Found> {
        let (created, _) = self.host.engine.volume_data(VOLUME)?;
        let outer = format!("{} {created}", self.host.name);
        let installed = self.installed.clone().filter(|it| it.outer == outer);
        let inner = match self.is_unmounted() {
            true => "mount point".to_owned(),
            false => installed.map_or_else(|| "first".to_owned(), |it| it.inner),
        };
        Some(Found { outer, inner })
    }

    /// Returns the identity of the volume, after a change to the record of its directories.
    pub(super) fn identify(
        &mut self,
        change: impl FnOnce(&mut Record, &Found),
    ) -> Result<String, String> {
        let found = self.found().ok_or("the volume is missing")?;
        let mut record = Record::of(self.disk.directories.clone(), &found);
        change(&mut record, &found);
        if self.disk.directories.as_ref() != Some(&record) {
            self.disk
                .write(|it| it.directories = Some(record.clone()))?;
        }
        Ok(record.identity(&found))
    }

    pub(super) fn is_unmounted(&self) -> bool {
        let created = self.host.engine.volume_data(VOLUME).map(|it| it.0);
        self.unmounted
            .as_ref()
            .is_some_and(|it| Some(it.0) == created)
    }

    /// Leaves an empty directory in place of the volume's.
    pub(super) fn unmount(&mut self) {
        if !self.is_unmounted() {
            self.unmounted = self.host.engine.volume_data(VOLUME);
            self.set_data(Data::default());
        }
    }

    pub(super) fn mount(&mut self) {
        let is_unmounted = self.is_unmounted();
        if let Some((_, data)) = self.unmounted.take().filter(|_| is_unmounted) {
            self.host.engine.set_volume_data(VOLUME, data);
        }
    }
}
