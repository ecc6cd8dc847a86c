//! A host that is reached by ssh. The manager gets its connection at once, from a local process, and learns only later
//! that the host is silent or that its engine is gone.
//!
//! **Invariant**: sshd responds whenever the host can be reached, whatever the state of the engine.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use super::Host;
use crate::faults::Effect;
use crate::link::Link;
use crate::network::{End, connect_over};

/// The time that `docker system dial-stdio` needs to start on the host.
const PROCESS_START: Duration = Duration::from_millis(30);

impl Host {
    /// New connections go through ssh from now on.
    pub(crate) fn use_ssh(&self) {
        self.lock().is_ssh = true;
    }

    pub(super) fn dial_over_ssh(self: Arc<Self>, link: Arc<Link>) -> End {
        let (here, there, handle) = connect_over(&link);
        self.world.clone().spawn(async move {
            if let Err(error) = self.reach(&link).await {
                return handle.fail(error.kind());
            }
            tokio::time::sleep(PROCESS_START).await;
            if !self.accept(there, &handle) {
                self.steps.faults.count(Effect::RefusedOverSsh);
                handle.fail(ErrorKind::ConnectionRefused);
            }
        });
        here
    }
}
