//! Checks whether a container still exists on its engine.

use flotilla_model::{ContainerId, NodeId};
use flotilla_state::Command;

use super::Cleanup;
use crate::containers::name_conflicts::INSPECT_TIMEOUT;

/// Whether a container exists, according to its engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The engine has the container.
    Present,
    /// The engine does not have the container.
    Gone,
    /// The engine did not respond.
    Unknown,
}

impl Cleanup {
    /// Returns true if a container exists, or if its engine does not respond.
    pub(crate) async fn confirm_exists(&self, node: NodeId, container: ContainerId) -> bool {
        self.confirm(node, container).await != Presence::Gone
    }

    /// Asks the engine whether a container exists. If it does not, ends its placement.
    pub(crate) async fn confirm(&self, node: NodeId, container: ContainerId) -> Presence {
        let Some(host) = self.core.fleet.host(&node) else {
            let known = self.core.cluster().node(node).is_some();
            return if known {
                Presence::Unknown
            } else {
                Presence::Gone
            };
        };
        let inspect = host.inspect_container(&container);
        match host.within(INSPECT_TIMEOUT, inspect).await {
            Err(error) if error.is_not_found() => {
                self.core.fleet.inventory.remove(&container);
                let request = self
                    .core
                    .cluster()
                    .placement_of(container)
                    .map(|p| p.request);
                if let Some(request) =
                    request.filter(|request| !self.core.term().containers.busy.contains(request))
                {
                    self.core
                        .log_failure(self.core.commit(Command::Remove { request }).await);
                }
                Presence::Gone
            }
            Ok(_) => Presence::Present,
            Err(_) => Presence::Unknown,
        }
    }
}
