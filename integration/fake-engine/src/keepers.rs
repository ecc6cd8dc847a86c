//! Lets a simulation play the keeper on an engine.

use flotilla_protocol::agent::{Kind, Phase};
use flotilla_protocol::keeper::{Configuration, Status};
use serde_json::json;

use crate::{ApiError, Container, Engine};

/// The active keeper of an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeeperRun {
    /// Its container.
    pub id: String,
    /// When that was started, in nanoseconds since 1970.
    pub started: Option<i64>,
    /// The number of configurations that it has accepted. A new leader may repeat a revision.
    pub updates: u64,
}

impl Engine {
    /// Returns the active keeper.
    pub fn keeper(&self) -> Option<KeeperRun> {
        let state = self.lock();
        let mut running = state.containers.values().filter(|it| it.phase.is_up());
        running.find_map(|container| {
            let agent = container.agent.as_ref()?;
            ((agent.kind, agent.phase) == (Kind::Keeper, Phase::Active)).then(|| KeeperRun {
                id: container.id.clone(),
                started: container.started,
                updates: agent.updates,
            })
        })
    }

    /// Returns a keeper's configuration.
    pub fn keeper_configuration(&self, id: &str) -> Option<Configuration> {
        self.lock().containers.get(id)?.agent.as_ref()?.keeper()
    }

    /// Sets what a keeper reports.
    pub fn set_keeper_status(&self, id: &str, status: Option<Status>) {
        let mut state = self.lock();
        if let Some(agent) = state
            .containers
            .get_mut(id)
            .and_then(|it| it.agent.as_mut())
        {
            agent.keeper_status = status;
        }
    }

    /// Returns the containers that mount a volume, whether or not they run.
    pub fn volume_users(&self, volume: &str) -> Vec<Container> {
        self.lock().users(volume).cloned().collect()
    }

    /// Starts or stops a container through the engine's own socket. Returns false if it was in that state already.
    pub fn set_running(&self, id: &str, is_running: bool) -> Result<bool, ApiError> {
        match is_running {
            true => self.start(id),
            false => self.stop(id),
        }
    }

    /// Creates a volume unless it exists, as a keeper does before it installs data.
    pub fn add_volume(&self, name: &str) {
        self.create_volume(&json!({ "Name": name }));
    }

    /// Returns when a volume was created, and its contents.
    pub fn volume_data(&self, name: &str) -> Option<(i64, String)> {
        let state = self.lock();
        let volume = state.volumes.get(name)?;
        Some((volume.created_nanos, volume.data.clone()))
    }

    /// Replaces a volume's contents from its host.
    pub fn set_volume_data(&self, name: &str, data: String) {
        if let Some(volume) = self.lock().volumes.get_mut(name) {
            volume.data = data;
        }
    }
}
