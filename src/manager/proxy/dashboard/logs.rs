//! Follows the logs that visitors are viewing and buffers their latest lines.
//!
//! **Invariant**: all visitors of a log share one stream per container, and streams end independently.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use api_compat::swarm::task_logs::{Line, LogFormat, LogSource};
use flotilla_dashboard::logs::{self, Lines, SHOWN, Source};
use flotilla_engine::{EngineCall, Fleet};
use flotilla_model::inventory::{Container, RunState};
use flotilla_model::{ContainerId, Service};
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::{sleep, timeout, timeout_at};

use super::screens::{Gathered, find_project, find_service};
use super::visitor::Visitor;
use crate::Proxy;
use crate::docker::swarm::ContainerLog;

/// Maximum number of logs followed concurrently.
const MAX_OPEN_LOGS: usize = 64;
/// Maximum number of containers per log.
const MAX_CONTAINERS: usize = 50;
/// How long a log is followed after it was last viewed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a page waits for the backlog.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(3);
/// Polling interval for a container whose log stream is closed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The logs that are followed.
pub(super) type Tails = Mutex<BTreeMap<Source, Arc<Tail>>>;

/// A merged log. Dropping it stops its readers.
#[derive(Debug)]
pub(super) struct Tail {
    title: String,
    lines: Arc<Mutex<Lines>>,
    readers: Mutex<BTreeMap<ContainerId, Running>>,
    /// Held by each reader until it has loaded its backlog.
    loading: Arc<RwLock<()>>,
    opened: Instant,
    viewed_at: Mutex<Instant>,
}

/// Aborts a reader on drop.
#[derive(Debug)]
struct Running(AbortHandle);

/// Copies the lines of one container.
struct Reader {
    fleet: Arc<Fleet>,
    container: Arc<Container>,
    lines: Arc<Mutex<Lines>>,
    loading: Option<OwnedRwLockReadGuard<()>>,
}

/// Renders the log page. It stays available if its source disappears, which may be due to rescheduling.
pub(super) async fn page(visitor: &Visitor, query: &Query) -> Gathered {
    let unnamed = || ApiError::bad_parameter("open logs from a container, a service or a project");
    let proxy = &visitor.proxy;
    let source = Source::of(query).ok_or_else(unnamed)?;
    let tail = match members(visitor, &source) {
        Ok((title, members)) => {
            let tail = open(proxy, &source, title)?;
            tail.follow(&proxy.fleet, members);
            tail
        }
        Err(error) => proxy
            .dashboard
            .logs
            .lock()
            .get(&source)
            .cloned()
            .ok_or(error)?,
    };
    *tail.viewed_at.lock() = clock::instant();
    drop(timeout_at((tail.opened + BACKLOG_TIMEOUT).into(), tail.loading.write()).await);
    Ok(logs::page(&tail.title, &source, &tail.lines.lock(), query))
}

/// Returns a source's name and current containers.
fn members(visitor: &Visitor, source: &Source) -> Result<(String, Vec<Arc<Container>>), ApiError> {
    Ok(match source {
        Source::Container(name) => {
            let (_, container) = visitor.proxy.container(name)?;
            (container.name(), vec![container])
        }
        Source::Service(name) => {
            let service = find_service(visitor, name)?;
            (
                service.name.clone(),
                of_services(&visitor.proxy, &[service]),
            )
        }
        Source::Project(name) => {
            let project = find_project(visitor, name)?;
            let tasks = of_services(&visitor.proxy, &project.services);
            (name.clone(), [project.containers, tasks].concat())
        }
    })
}

fn of_services(proxy: &Proxy, services: &[Arc<Service>]) -> Vec<Arc<Container>> {
    proxy.manager.view(|view| {
        let tasks = services
            .iter()
            .flat_map(|one| view.cluster.tasks_of(one.id));
        tasks
            .filter_map(|task| view.container_of_task(task).cloned())
            .collect()
    })
}

fn open(proxy: &Arc<Proxy>, source: &Source, title: String) -> Result<Arc<Tail>, ApiError> {
    let mut tails = proxy.dashboard.logs.lock();
    if let Some(tail) = tails.get(source) {
        return Ok(Arc::clone(tail));
    }
    if tails.len() >= MAX_OPEN_LOGS {
        return Err(ApiError::unavailable(format!(
            "{MAX_OPEN_LOGS} logs are open at this manager: close one, or use docker logs"
        )));
    }
    let tail = Arc::new(Tail::new(title));
    tails.insert(source.clone(), Arc::clone(&tail));
    let closing = close_when_unwatched(Arc::clone(proxy), source.clone(), Arc::clone(&tail));
    spawn_detached(tracing::debug_span!("logs"), closing);
    Ok(tail)
}

async fn close_when_unwatched(proxy: Arc<Proxy>, source: Source, tail: Arc<Tail>) {
    let is_watched = || clock::instant() < *tail.viewed_at.lock() + IDLE_TIMEOUT;
    let mut stopping = proxy.fleet.stopping();
    while timeout(POLL_INTERVAL, stopping.wait()).await.is_err() && is_watched() {}
    proxy.dashboard.logs.lock().remove(&source);
}

impl Tail {
    fn new(title: String) -> Self {
        Self {
            title,
            lines: Arc::default(),
            readers: Mutex::default(),
            loading: Arc::default(),
            opened: clock::instant(),
            viewed_at: Mutex::new(clock::instant()),
        }
    }

    /// Sets the containers to follow. Above the limit, prefers running and newer ones.
    fn follow(&self, fleet: &Arc<Fleet>, mut members: Vec<Arc<Container>>) {
        members.retain(|one| one.state != RunState::Created);
        members.sort_by_key(|one| Reverse((one.state.is_up(), one.created_nanos)));
        self.lines.lock().left_out = members.len().saturating_sub(MAX_CONTAINERS);
        members.truncate(MAX_CONTAINERS);
        let mut readers = self.readers.lock();
        readers.retain(|id, _| members.iter().any(|one| one.id == *id));
        for one in members {
            readers
                .entry(one.id)
                .or_insert_with(|| self.start(fleet, one));
        }
    }

    fn start(&self, fleet: &Arc<Fleet>, container: Arc<Container>) -> Running {
        let reader = Reader {
            fleet: Arc::clone(fleet),
            container,
            lines: Arc::clone(&self.lines),
            loading: Arc::clone(&self.loading).try_read_owned().ok(),
        };
        let (reading, handle) = abortable(reader.run());
        spawn_detached(tracing::debug_span!("log"), async {
            reading.await.unwrap_or(())
        });
        Running(handle)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Reader {
    /// Reads the backlog, then follows each run of the container.
    async fn run(mut self) {
        let has_terminal = self.has_terminal().await;
        self.copy(false, has_terminal).await;
        self.loading = None;
        let mut read = (self.container.since, false);
        while let Some(now) = self.fleet.inventory.get(&self.container.id) {
            let run = (now.since, now.state.is_up());
            if std::mem::replace(&mut read, run) != run {
                self.copy(true, has_terminal).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns true if the container has a TTY. Adds one notice line and retries while its engine is unreachable.
    async fn has_terminal(&mut self) -> bool {
        let at = clock::now();
        loop {
            if let Some(has_terminal) = self.inspect().await {
                return has_terminal;
            }
            let notice = format!(
                "[{}] no response, waiting for the node",
                self.container.host.name
            );
            self.lines
                .lock()
                .add(&self.container, at, notice.as_bytes());
            self.loading = None;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn inspect(&self) -> Option<bool> {
        let host = self.fleet.host(&self.container.host.id)?;
        let call = EngineCall::get(format!("/containers/{}/json", self.container.id));
        let reply = timeout(IDLE_TIMEOUT, host.call(call)).await.ok()?.ok()?;
        let inspected: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        Some(inspected["Config"]["Tty"] == true)
    }

    async fn copy(&self, follows: bool, has_terminal: bool) {
        let query = Query::parse_lossy(&format!(
            "stdout=1&stderr=1&timestamps=1&tail={SHOWN}&follow={follows}"
        ));
        let fleet = Arc::clone(&self.fleet);
        let id = self.container.id;
        let mut log = ContainerLog::new(fleet, id, query, follows, has_terminal).lines();
        while let Some(line) = log.next().await {
            self.lines
                .lock()
                .add(&self.container, line.at, &text(&line));
        }
    }
}

/// Returns a line as its container wrote it.
fn text(line: &Line) -> Vec<u8> {
    let [node, service, task] = Default::default();
    let bare = LogFormat {
        timestamps: false,
        details: false,
        framed: false,
    };
    line.write(
        &LogSource {
            node,
            service,
            task,
        },
        bare,
    )
}
