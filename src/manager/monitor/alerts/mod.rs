//! Raises alerts on the leader, and sends them to the webhook.

mod delivery;
mod evaluation;
mod http_sender;

use std::sync::Arc;

use flotilla_control::Manager;
use flotilla_engine::Fleet;
use flotilla_model::admin_api::{Alert, Alerts};
use flotilla_model::monitoring_settings::Webhook;
use flotilla_peers::Managers;
use flotilla_runtime::spawn::Tasks;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tracing::info_span;

pub use http_sender::HttpSender;

/// Posts messages to webhooks.
pub trait Sender: std::fmt::Debug + Send + Sync {
    /// Posts JSON.
    fn post<'a>(
        &'a self,
        webhook: &'a Webhook,
        body: String,
    ) -> BoxFuture<'a, Result<(), DeliveryError>>;
}

/// A message that a webhook has not accepted. It never contains the secret parts of the URL.
#[derive(Debug, thiserror::Error)]
#[error("{webhook}: {failure}")]
pub struct DeliveryError {
    webhook: String,
    failure: DeliveryFailure,
}

/// The reason why a webhook has not accepted a message.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryFailure {
    /// It responded with another status than 2xx.
    #[error("it responded with {0}")]
    Status(http::StatusCode),
    /// It did not respond in time.
    #[error("no response within {}s", .0.as_secs())]
    Timeout(std::time::Duration),
    /// The request failed. Only the root cause is kept, because the errors around it may quote the URL.
    #[error("{0}")]
    Request(String),
}

impl DeliveryError {
    /// Creates the error for a post to `webhook`.
    pub fn new(webhook: &Webhook, failure: DeliveryFailure) -> Self {
        Self {
            webhook: webhook.redacted(),
            failure,
        }
    }
}

/// The alerts of one manager.
#[derive(Debug)]
pub struct Alerter {
    manager: Arc<Manager>,
    fleet: Arc<Fleet>,
    managers: Option<Arc<Managers>>,
    sender: Arc<dyn Sender>,
    /// The alert that this manager has no leader, which cannot be committed.
    leaderless: Mutex<Option<Alert>>,
    delivery_problem: Mutex<Option<String>>,
}

impl Alerter {
    /// Starts its tasks. `managers` is `None` in a simulation.
    pub fn start(
        manager: Arc<Manager>,
        fleet: Arc<Fleet>,
        managers: Option<Arc<Managers>>,
        sender: Arc<dyn Sender>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let alerter = Arc::new(Self {
            manager,
            fleet,
            managers,
            sender,
            leaderless: Mutex::default(),
            delivery_problem: Mutex::default(),
        });
        tasks.spawn_until_stopped(info_span!("alerts"), Arc::clone(&alerter).evaluate());
        tasks.spawn_until_stopped(info_span!("webhook"), Arc::clone(&alerter).deliver());
        alerter
    }

    /// Returns the active alerts.
    pub fn list(&self) -> Alerts {
        let cluster = self.manager.cluster();
        let committed = cluster.alerts().map(|(_, alert)| alert.clone());
        Alerts {
            alerts: committed.chain(self.leaderless.lock().clone()).collect(),
            delivery_problem: self.delivery_problem.lock().clone(),
            network_problems: [
                self.manager.agents.warnings(),
                self.manager.networks.network_warnings(),
            ]
            .concat(),
        }
    }
}
