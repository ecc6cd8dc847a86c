//! The machine of a simulated manager.

use std::sync::{Arc, Mutex};

use flotilla_assembly::Assembly;
use flotilla_control::Manager;
use flotilla_engine::Fleet;
use flotilla_model::ManagerId;
use flotilla_proxy::Proxy;
use flotilla_runtime::spawn::{Process, Tasks};
use flotilla_state::Cluster;
use flotilla_transport::Connection;
use raft_store::Store;
use raft_store::sim::SimulatedFile;

use super::lock;
use crate::network::{End, connect};
use crate::steps::Incarnation;

/// The components of a serving manager.
pub(super) struct Server {
    pub(super) proxy: Arc<Proxy>,
    pub(super) fleet: Arc<Fleet>,
    pub(super) manager: Arc<Manager>,
    pub(super) process: Process,
    pub(super) incarnation: Arc<Incarnation>,
    pub(super) tasks: Tasks,
    pub(super) assembly: Assembly,
}

/// The machine of one manager.
pub(super) struct Machine {
    pub(super) member: Mutex<ManagerId>,
    pub(super) state: Mutex<MachineState>,
}

#[derive(Default)]
pub(super) struct MachineState {
    /// The log file, once created.
    pub(super) file: Option<Arc<SimulatedFile>>,
    /// True if a bit of the log was flipped, so that it may be rejected.
    pub(super) flipped: bool,
    pub(super) disk_is_full: bool,
    pub(super) skew: flotilla_runtime::clock::Skew,
    /// It has lost power and was not booted yet.
    pub(super) is_off: bool,
    /// True if a new manager replaces the current one when that stops.
    pub(super) is_retired: bool,
    /// True if the machine's original manager was replaced.
    pub(super) is_reused: bool,
    pub(super) incarnation: Arc<Incarnation>,
    pub(super) store: Option<Store<Cluster>>,
    pub(super) server: Option<Server>,
}

impl Machine {
    pub(super) fn member(&self) -> ManagerId {
        *lock(&self.member)
    }

    pub(super) fn can_start(&self) -> bool {
        let state = lock(&self.state);
        !state.disk_is_full && !state.is_off
    }

    pub(super) fn serves(&self) -> bool {
        let state = lock(&self.state);
        state
            .server
            .as_ref()
            .is_some_and(|server| !server.incarnation.is_over())
    }

    /// Opens a connection that `serve` serves.
    pub(super) fn connect<F: Future<Output = ()> + Send + 'static>(
        &self,
        serve: impl FnOnce(Connection, &Server) -> F,
    ) -> Option<End> {
        let state = lock(&self.state);
        let server = state
            .server
            .as_ref()
            .filter(|server| !server.incarnation.is_over())?;
        let (here, there, _) = connect();
        let serving = serve(Box::new(there.of(&server.incarnation)), server);
        server.process.spawn(serving);
        Some(here)
    }
}
