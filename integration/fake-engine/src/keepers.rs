//! Lets a simulation play the keeper on an engine.

use flotilla_switch_protocol::agent::{Kind, Phase};
use flotilla_switch_protocol::keeper::{Configuration, Status};
use serde_json::json;

use crate::Engine;

impl Engine {
    /// If a keeper is active, calls `step` with its configuration, and makes the result its status.
    pub fn run_keeper(&self, step: impl FnOnce(&Configuration) -> Status) {
        let running = self.containers().into_iter().filter(|it| it.phase.is_up());
        let mut agents = running.filter_map(|it| Some((it.id, it.agent?)));
        let found = agents.find(|(_, it)| (it.kind, it.phase) == (Kind::Keeper, Phase::Active));
        let Some((id, configuration)) = found.and_then(|(id, it)| Some((id, it.keeper()?))) else {
            return;
        };
        let status = step(&configuration);
        let mut state = self.lock();
        if let Some(agent) = state
            .containers
            .get_mut(&id)
            .and_then(|it| it.agent.as_mut())
        {
            agent.keeper_status = Some(status);
        }
    }

    /// Creates a volume unless it exists, as a keeper does before it installs data.
    pub fn add_volume(&self, name: &str) {
        self.create_volume(&json!({ "Name": name }));
    }
}
