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
    /// Posts JSON. The error never contains the secret parts of the URL.
    fn post<'a>(&'a self, webhook: &'a Webhook, body: String) -> BoxFuture<'a, Result<(), String>>;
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
        }
    }
}
