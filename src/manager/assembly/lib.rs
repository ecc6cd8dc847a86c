//! Assembles a manager from its [`Parts`]. The program supplies real ones, and the simulation supplies simulated ones.
//!
//! ```text
//! core ← listeners ← manager ← ingress ← proxy
//! ```
//!
//! **Invariant**: each piece is complete when it is created, and refers only to the pieces before it.

use std::sync::Arc;
use std::time::Duration;

use flotilla_control::{Core, Error, LocalIngress, Log, Manager, StateSource};
use flotilla_ingress::{HostPorts, IngressServer, Listeners};
use flotilla_planner::view;
use flotilla_proxy::Proxy;
use flotilla_runtime::spawn::Tasks;
use flotilla_transport::DialFactory;
use tracing::info_span;

/// How long a manager that stops tries to commit the last entries of the history.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(1);

/// What connects a manager to the world around it.
pub struct Parts {
    /// The settings that decisions depend on.
    pub settings: view::Settings,
    /// The replicated log, and the links to other managers.
    pub log: Log,
    /// Connects to engines.
    pub dials: Arc<dyn DialFactory>,
    /// Where the manager listens on published ports.
    pub ingress: flotilla_ingress::Settings,
    /// Produces backups of the cluster's state, if the manager can.
    pub state_source: Option<StateSource>,
}

/// A manager that is not connected to its nodes yet, and serves no clients.
#[derive(Debug, Clone)]
pub struct Assembly {
    /// The control plane.
    pub manager: Arc<Manager>,
    /// The published ports.
    pub ingress: Arc<IngressServer>,
    /// The tasks that run as long as the manager.
    pub tasks: Tasks,
}

impl Assembly {
    /// Opens the cluster in the log, or creates the cluster if the log is empty.
    pub async fn open(parts: Parts) -> Result<Self, Error> {
        let tasks = Tasks::new();
        let host_ports = HostPorts::new(parts.ingress);
        let foreign_ports = Arc::clone(&host_ports);
        let core = Core::open(
            parts.settings,
            parts.log,
            parts.dials,
            foreign_ports,
            tasks.clone(),
        )
        .await?;
        let listeners = Listeners::new(parts.ingress, Arc::clone(&core));
        let local_ingress: Arc<dyn LocalIngress> = listeners.clone();
        let manager = Manager::new(core, &local_ingress, parts.state_source);
        let ingress =
            IngressServer::new(listeners, host_ports, Arc::clone(&manager), tasks.clone());
        Ok(Self {
            manager,
            ingress,
            tasks,
        })
    }

    /// Creates the API server and starts its background tasks. The caller gives it its listeners.
    pub fn start_api(&self, settings: flotilla_proxy::Settings) -> Arc<Proxy> {
        let Self {
            manager,
            ingress,
            tasks,
        } = self;
        let fleet = Arc::clone(manager.core.fleet());
        let proxy = Arc::new(Proxy::new(
            Arc::clone(manager),
            fleet,
            Arc::clone(ingress),
            settings,
        ));
        let audit = flotilla_proxy::keep_audit_log(Arc::clone(&proxy));
        tasks.spawn_until_stopped(info_span!("audit"), audit);
        let revocations = flotilla_proxy::close_revoked_connections(Arc::clone(&proxy));
        tasks.spawn_until_stopped(info_span!("certificates"), revocations);
        let events = flotilla_proxy::publish_swarm_events(Arc::clone(&proxy));
        tasks.spawn_until_stopped(info_span!("service events"), events);
        let sockets = flotilla_proxy::serve_scoped_sockets(Arc::clone(&proxy), tasks.stopping());
        tasks.spawn_until_stopped(info_span!("scoped sockets"), sockets);
        let rollbacks = flotilla_proxy::roll_back_projects(Arc::clone(&proxy), tasks.clone());
        tasks.spawn_until_stopped(info_span!("rollbacks"), rollbacks);
        proxy
    }

    /// Hands the leadership over with `step_down`, and stops all tasks. Requests in progress get `grace_period` to finish. The
    /// caller then closes the log.
    pub async fn stop(
        &self,
        proxy: &Proxy,
        step_down: impl Future<Output = ()>,
        grace_period: Duration,
    ) {
        let open = proxy.open();
        tracing::info!(
            open = open.count(),
            "stopping: waiting for requests in progress"
        );
        let _ = tokio::time::timeout(HISTORY_TIMEOUT, self.manager.history.store()).await;
        step_down.await;
        let unfinished = self.tasks.stop_and_wait(open.none(), grace_period).await;
        if unfinished > 0 {
            tracing::warn!(
                tasks = unfinished,
                connections = open.count(),
                "stopped with work in progress"
            );
        }
    }
}
