//! Decides which events a client that is not an admin receives.

use std::sync::Arc;

use api_compat::system::event::Event;
use flotilla_control::Manager;
use flotilla_engine::{EventLog, Fleet, LoggedEvent};
use flotilla_model::{Caller, ClientRole};
use flotilla_planner::access::visibility::is_own_event;
use flotilla_state::{Cluster, changes};

use crate::Proxy;

/// The rights of one stream.
pub(crate) struct Audience {
    manager: Arc<Manager>,
    fleet: Arc<Fleet>,
    caller: Caller,
    /// The current state and the one before it, which has the objects whose removal is reported.
    states: [Arc<Cluster>; 2],
}

impl Audience {
    /// Returns `None` for a caller that receives all events.
    pub(crate) fn of(proxy: &Proxy, caller: &Caller) -> Option<Self> {
        let manager = &proxy.manager;
        (caller.team.is_some() || caller.role == ClientRole::Discovery).then(|| Self {
            manager: Arc::clone(manager),
            fleet: Arc::clone(&proxy.fleet),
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
            |container| self.fleet.ring.last_owner(container, entry),
            entry.at_nanos,
        )
    }
}

/// Keeps the owners of the containers that were removed between two states, because their events outlive them.
pub(crate) fn record_last_owners(log: &EventLog, before: &Cluster, now: &Cluster) {
    if before.teams().next().is_none() {
        return;
    }
    for placement in changes::placements(now, before) {
        if now.placement(placement.request).is_none() {
            for container in placement.past.iter().chain(&placement.container) {
                log.set_last_owner(*container, placement.team.clone());
            }
        }
    }
}
