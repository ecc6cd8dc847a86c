//! Decides which events a client that is not an admin receives.

use std::sync::Arc;

use api_compat::system::event::Event;
use flotilla_control::Manager;
use flotilla_engine::LoggedEvent;
use flotilla_model::{Caller, ClientRole};
use flotilla_planner::access::visibility::is_own_event;
use flotilla_state::Cluster;

/// The rights of one stream.
pub(crate) struct Audience {
    manager: Arc<Manager>,
    caller: Caller,
    /// The current state and the one before it, which has the objects whose removal is reported.
    states: [Arc<Cluster>; 2],
}

impl Audience {
    /// Returns `None` for a caller that receives all events.
    pub(crate) fn of(manager: &Arc<Manager>, caller: &Caller) -> Option<Self> {
        (caller.team.is_some() || caller.role == ClientRole::Discovery).then(|| Self {
            manager: Arc::clone(manager),
            caller: caller.clone(),
            states: [manager.cluster(), manager.cluster()],
        })
    }

    /// Takes note of the state before a batch of events.
    pub(crate) fn refresh(&mut self) {
        let now = self.manager.cluster();
        if !Arc::ptr_eq(&now, &self.states[0]) {
            self.states[1] = std::mem::replace(&mut self.states[0], now);
        }
    }

    pub(crate) fn receives(&self, entry: &LoggedEvent, event: &Event<'_>) -> bool {
        // These have the command.
        if self.caller.role == ClientRole::Discovery && event.action.starts_with("exec_") {
            return false;
        }
        let Some(name) = &self.caller.team else {
            return true;
        };
        is_own_event(
            &self.states,
            name,
            event,
            entry.team.as_ref(),
            entry.at_nanos,
        )
    }
}
