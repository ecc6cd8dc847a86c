//! Alerts and the stored history, which run once a scenario asks for them, and a webhook that prints its messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flotilla_model::monitoring_settings::Webhook;
use flotilla_monitor::{Alerter, DeliveryError, DeliveryFailure, Sender};
use futures_util::future::BoxFuture;

use super::{Server, World, lock};
use crate::steps::Steps;

#[derive(Debug)]
pub(super) struct PrintingWebhook {
    steps: Arc<Steps>,
    is_down: AtomicBool,
}

impl Sender for PrintingWebhook {
    fn post<'a>(
        &'a self,
        webhook: &'a Webhook,
        body: String,
    ) -> BoxFuture<'a, Result<(), DeliveryError>> {
        Box::pin(async move {
            if self.is_down.load(Ordering::Relaxed) {
                let timeout = Duration::from_secs(10);
                tokio::time::sleep(timeout).await;
                return Err(DeliveryError::new(
                    webhook,
                    DeliveryFailure::Timeout(timeout),
                ));
            }
            self.steps.print(format!("webhook: {body}"));
            Ok(())
        })
    }
}

impl World {
    /// Starts monitoring on all managers, now and after their restarts. Later calls only change the webhook's state.
    pub(crate) fn monitor(&self, is_webhook_down: bool) {
        let known = lock(&self.state).webhook.clone();
        if let Some(webhook) = known {
            return webhook.is_down.store(is_webhook_down, Ordering::Relaxed);
        }
        lock(&self.state).webhook = Some(Arc::new(PrintingWebhook {
            steps: Arc::clone(&self.steps),
            is_down: is_webhook_down.into(),
        }));
        (0..self.machines.len()).for_each(|number| self.start_monitoring(number));
    }

    pub(super) fn start_monitoring(&self, number: usize) {
        let Some(webhook) = lock(&self.state).webhook.clone() else {
            return;
        };
        if let Some(Server {
            manager,
            fleet,
            process,
            tasks,
            ..
        }) = &lock(&self.machines[number].state).server
        {
            let (manager, fleet, tasks) = (Arc::clone(manager), Arc::clone(fleet), tasks.clone());
            process.spawn(async move {
                manager.start_monitoring();
                Alerter::start(manager, fleet, None, webhook, &tasks);
            });
        }
    }
}
