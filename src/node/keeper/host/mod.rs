//! The node on which the keeper runs. Its container shares the host's processes, cgroups and files.

pub(crate) mod clock;
mod direct_io;
pub(crate) mod engine;
pub(crate) mod files;
pub(crate) mod freezer;
pub(crate) mod heartbeats;
pub(crate) mod hook;
pub(crate) mod probes;
pub(crate) mod stops;
#[cfg(test)]
mod testing;
mod volumes;
pub(crate) mod watchdog;

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use flotilla_protocol::keeper::STATE_DIRECTORY;
use parking_lot::Mutex;

use self::engine::{Engine, Writer};
use self::freezer::Freezer;
use self::heartbeats::Heartbeats;
use self::stops::Stops;
use self::volumes::Volume;
use crate::error::{Error, Result};
use crate::stage::Stage;
use crate::tree::IdMap;
use crate::tree::trust::Trust;

/// The record of the cgroups that are frozen.
const FROZEN: &str = "frozen.json";

/// The node.
pub(crate) struct Host {
    pub(crate) engine: Engine,
    pub(crate) freezer: Freezer,
    pub(crate) stops: Stops,
    own_volume: String,
    /// The host's path of that volume.
    mount_point: OnceLock<PathBuf>,
    /// Serialises changes to the records of directories.
    identifying: Mutex<()>,
}

/// Returns the path of a file in the keeper's volume.
pub(crate) fn own_file(name: &str) -> PathBuf {
    Path::new(STATE_DIRECTORY).join(name)
}

impl Host {
    pub(crate) fn open(own_volume: String, heartbeats: Heartbeats) -> Self {
        let engine = Engine::at(files::of_host(engine::SOCKET));
        Self {
            stops: Stops::open(engine.clone(), own_file(stops::FILE), own_volume.clone()),
            engine,
            freezer: Freezer::open(own_file(FROZEN), Some(heartbeats)),
            own_volume,
            mount_point: OnceLock::new(),
            identifying: Mutex::new(()),
        }
    }

    /// Returns a path in the keeper's volume from which entries can be renamed or cloned into other volumes. That does
    /// not work between two mounts of one file system.
    pub(crate) fn beside_volumes(&self, name: &str) -> Result<PathBuf> {
        Ok(files::of_host(self.mount_point()?).join(name))
    }

    /// Returns the mapping of owners. With `userns-remap`, the engine's directory is named `USER.GROUP`.
    pub(crate) fn ids(&self) -> Result<IdMap> {
        let root = self.mount_point()?.ancestors().nth(3);
        let ids = root.and_then(|root| {
            let (user, group) = root.file_name()?.to_str()?.split_once('.')?;
            let user = user.parse().ok()?;
            let group = group.parse().ok()?;
            Some(IdMap { user, group })
        });
        Ok(ids.unwrap_or_default())
    }

    /// Opens a volume's stage in the directory `purpose`. See [`Stage::recheck_period`].
    pub(crate) fn stage(
        &self,
        purpose: &str,
        name: &str,
        volume: &Volume,
        period: Duration,
    ) -> Result<Stage> {
        let marker = format!("{} {}", clock::boot(), volume.identity);
        let source = (volume.directory.clone(), self.ids()?);
        let mut stage = Stage::open(self.beside_volumes(purpose)?.join(name), source, marker)?;
        stage.recheck_period = Some(period);
        Ok(stage)
    }

    /// Returns the running containers that can write to any of the volumes.
    pub(crate) fn writers(
        &self,
        volumes: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Writer>> {
        let mut all = Vec::new();
        for volume in volumes {
            let mut own = self.writers_of(volume.as_ref(), &all)?;
            own.retain(|it| !all.contains(it));
            all.extend(own);
        }
        Ok(all)
    }

    /// Examines the writers of the volumes, before a pass beside them.
    pub(crate) fn trust(
        &self,
        volumes: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Trust> {
        let began = clock::wall();
        Ok(Trust {
            began,
            asynchronous: direct_io::asynchronous_files(&self.writers(volumes)?).ok(),
        })
    }

    /// Returns the writers of one volume. `known` saves requests.
    pub(crate) fn writers_of(&self, volume: &str, known: &[Writer]) -> Result<Vec<Writer>> {
        let volumes = self.mount_point()?.ancestors().nth(2);
        let directory = volumes.unwrap_or(Path::new("/")).join(volume);
        self.engine.writers(volume, &directory, known)
    }

    fn mount_point(&self) -> Result<&Path> {
        if let Some(known) = self.mount_point.get() {
            return Ok(known);
        }
        let found = self.engine.mount_point(&self.own_volume)?;
        let found = found.ok_or(Error::ForeignEngine)?;
        Ok(self.mount_point.get_or_init(|| found))
    }
}
