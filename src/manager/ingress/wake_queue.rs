//! Carries the balancer's requests to scale a service up from zero to the autoscaler.

use std::collections::BTreeSet;
use std::sync::Mutex;

use flotilla_model::ServiceId;
use tokio::sync::Notify;

use crate::{IngressServer, lock};

/// The services for which clients are waiting. Each is queued once, however many clients it has.
#[derive(Debug, Default)]
pub(crate) struct WakeQueue {
    services: Mutex<BTreeSet<ServiceId>>,
    added: Notify,
}

impl WakeQueue {
    pub(crate) fn add(&self, service: ServiceId) {
        lock(&self.services).insert(service);
        self.added.notify_one();
    }
}

impl IngressServer {
    /// Passes the queued services to the autoscaler. Never returns.
    pub(super) async fn wake_services(&self) {
        let queue = &self.listeners.wake_queue;
        loop {
            queue.added.notified().await;
            let services = std::mem::take(&mut *lock(&queue.services));
            for service in services {
                self.manager.autoscaler.wake(service);
            }
        }
    }
}
