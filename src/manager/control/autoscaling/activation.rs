//! Scales a service up from zero when a client connects to any manager's ingress.
//!
//! **Invariant**: the leader decides, with the same capacity check as for any other replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_model::{Service, ServiceId};
use flotilla_planner::autoscaling::scaled_service::Recommendation;
use flotilla_transport::full;
use http::{Method, Request};

use super::Autoscaler;
use crate::Leader;

/// The route, followed by a service ID, that notifies the leader of a waiting client.
pub const WAKE_PATH: &str = "/flotilla/v1/managers/wake/";
/// Timeout for notifying the leader, and the delay before the next attempt.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Autoscaler {
    /// Starts a replica if the service is scaled to zero. Waiting clients call this repeatedly, which retries any
    /// failure.
    pub fn wake(self: &Arc<Self>, id: ServiceId) {
        let waking = &self.waking;
        let Some(service) = self.sleeping(id).filter(|_| !waking.contains(&id)) else {
            return;
        };
        let this = Arc::clone(self);
        let mark = waking.mark(id);
        self.core
            .tasks
            .spawn(tracing::info_span!(parent: None, "wake"), async move {
                match this.core.leader() {
                    Leader::Me => this.start_first(service).await,
                    Leader::Other(leader) => {
                        let target = format!("{WAKE_PATH}{id}");
                        let mut request = Request::new(full(Bytes::new()));
                        *request.method_mut() = Method::POST;
                        let _ = tokio::time::timeout(
                            RETRY_DELAY,
                            this.core.send_to_manager(leader, &target, request),
                        )
                        .await;
                    }
                    Leader::Nobody => {}
                }
                tokio::time::sleep(RETRY_DELAY).await;
                drop(mark);
            });
    }

    fn sleeping(&self, id: ServiceId) -> Option<Arc<Service>> {
        let service = self.core.cluster().service(id).cloned()?;
        let scaling = service.spec.autoscaled()?;
        (scaling.can_scale_to_zero() && scaling.replicas == 0).then_some(service)
    }

    async fn start_first(&self, service: Arc<Service>) {
        // The image may have changed, or been pruned, while no task ran.
        if let Ok(spec) = service.spec.read()
            && let Err(why) = self
                .services
                .fetch_image(&service, &spec.task.container.image)
                .await
        {
            tracing::warn!(
                service = service.name,
                why = why.text,
                "failed to scale a service up from zero"
            );
            return;
        }
        let recommendation = Recommendation {
            service,
            replicas: 0,
            needed: 0.0,
            wanted: 1,
            granted: 1,
            why: "a client has connected".to_owned(),
            capacity_limit: None,
        };
        // After a failure, the waiting client calls again.
        let _ = self.grant(&self.core.term(), &mut [recommendation]).await;
    }
}
