//! Waits until no manager leads clients to a task that is to stop.
//!
//! A manager leads no new client there once it has applied the commit that says so. Connections that are open go on until they end,
//! or their time is over.
//!
//! **Invariant**: a task does not stop before the commit that says so is applied here.

use std::time::Duration;

use bytes::Bytes;
use flotilla_model::{ContainerId, ManagerId};
use flotilla_runtime::clock;
use flotilla_transport::full;
use futures_util::future::join_all;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};

use super::Services;
use crate::leader::log::COMMIT_TIMEOUT;

/// The path by which a manager asks whether clients of another one are, or may be, connected to the container that follows.
pub const CONNECTIONS_PATH: &str = "/flotilla/v1/managers/connections/";
/// Time limit for an answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// The first pause before managers are asked again. It doubles each time.
const ASK_AGAIN: Duration = Duration::from_millis(20);
/// The longest pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Largest answer in bytes: `true` or `false`.
const ANSWER_BYTES: usize = 16;

/// Returns true if this manager's entry point leads to a container, or has connections to it.
pub(crate) struct Leads(Box<dyn Fn(ContainerId) -> bool + Send + Sync>);

impl std::fmt::Debug for Leads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Leads")
    }
}

impl Services {
    /// Sets how this manager knows to which containers its entry point leads. Call it only once.
    pub fn leads_by(&self, leads: impl Fn(ContainerId) -> bool + Send + Sync + 'static) {
        let said_before = self.connection_check.set(Leads(Box::new(leads)));
        debug_assert!(said_before.is_ok(), "said twice");
    }

    /// Returns true if clients of this manager are, or may yet be, connected to the container of a task.
    pub fn leads_clients_to(&self, container: ContainerId) -> bool {
        let leads = || {
            self.connection_check
                .get()
                .is_some_and(|leads| leads.0(container))
        };
        self.core.cluster().takes_connections(container) || leads()
    }

    /// Waits until the container of a task may stop. Returns false if it is still to run.
    pub(super) async fn until_left(&self, container: ContainerId) -> bool {
        let mut commits = self.core.store.watch();
        let committed = async {
            while self.core.cluster().takes_connections(container)
                && commits.changed().await.is_ok()
            {}
        };
        let _ = tokio::time::timeout(COMMIT_TIMEOUT, committed).await;
        if self.core.cluster().takes_connections(container) {
            return false;
        }
        // The service may change or go meanwhile, and the time with it.
        let may_go_on = || {
            let cluster = self.core.cluster();
            let until = cluster
                .task_in(container)
                .and_then(|task| cluster.drains_until(task));
            until.is_some_and(|until| until > clock::now())
        };
        let mut pause = ASK_AGAIN;
        while may_go_on()
            && (self.leads_clients_to(container) || self.does_another_lead_to(container).await)
        {
            tokio::time::sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
        true
    }

    async fn does_another_lead_to(&self, container: ContainerId) -> bool {
        let others = self.core.other_managers().into_iter();
        let heard = others.filter(|manager| self.core.hears(*manager));
        let asked = heard.map(|manager| self.does_it_lead_to(manager, container));
        join_all(asked).await.contains(&true)
    }

    /// Asks another manager. One that does not answer may have connections.
    async fn does_it_lead_to(&self, manager: ManagerId, container: ContainerId) -> bool {
        let target = format!("{CONNECTIONS_PATH}{container}");
        let asking = async {
            let request = Request::new(full(Bytes::new()));
            let reply = self
                .core
                .ask_manager(manager, &target, request)
                .await
                .ok()?;
            if reply.status() != StatusCode::OK {
                return Some(false);
            }
            let body = Limited::new(reply.into_body(), ANSWER_BYTES).collect();
            serde_json::from_slice(&body.await.ok()?.to_bytes()).ok()
        };
        let answer = tokio::time::timeout(PATIENCE, asking).await;
        answer.ok().flatten().unwrap_or(true)
    }
}
