//! Stops a manager gracefully, as the program does after SIGTERM.

use std::sync::Arc;
use std::time::Duration;

use super::{World, lock};
use crate::faults::Effect;

/// The default of the setting `drain`.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The time after which a service manager would kill the process.
const TIMEOUT: Duration = Duration::from_secs(30);

impl World {
    /// The first manager stops its background tasks, as after SIGTERM. Requests in progress continue until it is killed.
    pub(crate) fn begin_shutdown(&self) {
        if let Some(server) = &lock(&self.machines[0].state).server {
            server.tasks.stop();
        }
        let name = self.name_of(0);
        self.steps.print(format!("{name} begins to shut down"));
    }

    /// Stops a manager that is serving, and waits until it has ended. It then starts again at once.
    pub(crate) async fn restart_gracefully(self: &Arc<Self>, number: usize) {
        let name = self.name_of(number);
        let member = self.member(number);
        let incarnation = {
            let state = lock(&self.machines[number].state);
            let Some(server) = &state.server else { return };
            let assembly = server.assembly.clone();
            let proxy = Arc::clone(&server.proxy);
            let world = Arc::clone(self);
            let incarnation = Arc::clone(&server.incarnation);
            server.process.spawn(async move {
                let step_down = async {
                    let store = world.store_of(member);
                    if store.is_some_and(|store| store.status().borrow().is_leader()) {
                        world.step_down().await;
                    }
                };
                assembly.stop(&proxy, step_down, GRACE_PERIOD).await;
                world.steps.faults.count(Effect::GracefulShutdown);
                incarnation.end();
            });
            Arc::clone(&server.incarnation)
        };
        self.steps.print(format!("{name} begins to shut down"));
        let ended = tokio::time::timeout(TIMEOUT, incarnation.until_over()).await;
        if ended.is_err() {
            self.steps
                .record_violation(format!("{name} does not shut down"));
            incarnation.end();
        }
        self.steps.print(format!("{name} has shut down"));
    }
}
