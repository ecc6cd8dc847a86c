//! `GET /services/{id}/logs` and `GET /tasks/{id}/logs`: the logs of all containers of a service, as one.
//!
//! Tasks that have ended are part of it as long as their containers are kept, and the last failed ones even
//! longer. A client that follows gets new tasks too.
//!
//! **Invariant**: the end of one container's log never ends the whole.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_compat::go::timestamp;
use api_compat::json::view as json_view;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::headers::{MULTIPLEXED_STREAM, RAW_STREAM};
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use api_compat::protocol::stream::Stream;
use api_compat::protocol::version::ApiVersion;
use api_compat::swarm::task_logs::{Line, LogFormat, LogSource};
use bytes::Bytes;
use flotilla_control::Manager;
use flotilla_engine::Fleet;
use flotilla_model::inventory::RunState;
use flotilla_model::{ClientRole, ContainerId, ServiceId, Task, TaskId};
use flotilla_planner::view::View;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::Stopping;
use flotilla_transport::BoxError;
use futures_util::stream;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::time::Instant;

use super::container_log::ContainerLog;
use super::list::{find_service, find_task};
use super::log_merge::Merged;
use crate::Proxy;
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome};

/// Polling interval for newly started containers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The tasks whose logs a client wants.
#[derive(Debug, Clone, Copy)]
struct Selection {
    service: ServiceId,
    /// The only task, if one is named.
    task: Option<TaskId>,
}

/// One client's stream.
struct Logs {
    selection: Selection,
    query: Query,
    follows: bool,
    has_terminal: bool,
    manager: Arc<Manager>,
    fleet: Arc<Fleet>,
    known: BTreeSet<ContainerId>,
    merged: Merged<LogSource>,
    /// The time of the next poll.
    next_poll: Instant,
    stopping: Stopping,
}

/// Streams the logs.
pub(super) async fn handle(proxy: &Proxy, exchange: Exchange) -> Outcome {
    let query = exchange.query()?;
    if !query.bool("stdout") && !query.bool("stderr") {
        return Err(ApiError::internal(
            "Bad parameters: you must choose at least one stream",
        ));
    }
    let (selection, has_terminal) = proxy.manager.view(|view| find(view, &exchange))?;
    let form = LogFormat {
        timestamps: query.bool("timestamps"),
        details: query.bool("details"),
        framed: !has_terminal,
    };
    let follows = query.bool("follow");
    let mut logs = Logs {
        selection,
        query: for_engines(&query, exchange.peer.caller.role),
        follows,
        has_terminal,
        manager: Arc::clone(&proxy.manager),
        fleet: Arc::clone(&proxy.fleet),
        known: BTreeSet::new(),
        merged: Merged::new(follows),
        next_poll: Instant::now(),
        stopping: proxy.fleet.stopping(),
    };
    logs.join_kept();
    logs.join_new();
    // `tail` applies only to existing containers.
    logs.query.remove("tail");
    let lines = stream::unfold(logs, move |mut logs| async move {
        let (writer, line) = logs.next().await?;
        let line = Bytes::from(line.write(&writer, form));
        Some((Ok::<_, BoxError>(Frame::data(line)), logs))
    });
    let mut reply = reply::status(StatusCode::OK);
    let content_type = match form.framed && exchange.version >= ApiVersion::new(1, 42) {
        true => MULTIPLEXED_STREAM,
        false => RAW_STREAM,
    };
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    *reply.body_mut() = StreamBody::new(lines).boxed_unsync();
    Ok(reply)
}

/// Finds the tasks, and whether they have a terminal.
fn find(view: &View<'_>, exchange: &Exchange) -> Result<(Selection, bool), ApiError> {
    let name = exchange.name();
    let (selection, spec) = match exchange.route.operation {
        Operation::TaskLogs => {
            let task = find_task(view, exchange.peer.caller.team.as_ref(), name)?;
            let selection = Selection {
                service: task.service,
                task: Some(task.id),
            };
            (selection, view.cluster.spec_of(task).unwrap_or_default())
        }
        _ => {
            let service = find_service(view, name)?;
            let selection = Selection {
                service: service.id,
                task: None,
            };
            (selection, &*service.spec.text)
        }
    };
    let spec = json_view::View::parse(spec.as_bytes()).ok();
    let container = spec.and_then(|spec| {
        let template = spec.get_folded("TaskTemplate")?;
        template.get_folded("ContainerSpec")
    });
    let terminal = container.and_then(|container| container.get_folded("TTY")?.bool());
    Ok((selection, terminal == Some(true)))
}

/// Returns the query for each engine. The time is always needed. Details may be environment variables, and cannot be
/// removed afterwards: with a terminal, an engine repeats them within a long line.
fn for_engines(query: &Query, role: ClientRole) -> Query {
    let mut forwarded = Query::default();
    for key in ["stdout", "stderr", "follow", "since", "tail"] {
        if query.contains(key) {
            forwarded.set(key, query.text(key));
        }
    }
    forwarded.set("timestamps", "1");
    if role.sees_values() {
        forwarded.set("details", "1");
    }
    forwarded
}

fn source(task: &Task) -> LogSource {
    LogSource {
        node: task.node.map(|node| node.to_string()).unwrap_or_default(),
        service: task.service.to_string(),
        task: task.id.to_string(),
    }
}

impl Logs {
    /// Returns the next line and its writer, or `None` when the stream is over.
    async fn next(&mut self) -> Option<(LogSource, Line)> {
        if !self.follows {
            return self.merged.next().await;
        }
        loop {
            let has_logs = !self.merged.is_empty();
            if !has_logs && self.is_over() {
                return None;
            }
            tokio::select! {
                biased;
                () = self.stopping.wait() => return None,
                () = tokio::time::sleep_until(self.next_poll) => self.join_new(),
                line = self.merged.next(), if has_logs => if line.is_some() {
                    return line;
                },
            }
        }
    }

    /// Returns true if nothing can follow: the service is gone, or the only task has ended.
    fn is_over(&self) -> bool {
        let cluster = self.manager.cluster();
        match self.selection.task {
            None => cluster.service(self.selection.service).is_none(),
            Some(task) => {
                let task = cluster.task(self.selection.service, task);
                task.is_none_or(|task| task.has_ended())
            }
        }
    }

    /// Adds the kept logs of failed tasks whose containers are gone or unreachable.
    fn join_kept(&mut self) {
        let since = timestamp::parse(self.query.text("since"), clock::now())
            .ok()
            .flatten();
        let tail = self.query.text("tail").parse().unwrap_or(usize::MAX);
        let cluster = self.manager.cluster();
        let kept = cluster.failed_tasks_of(self.selection.service);
        for failed in kept.filter(|it| self.selection.task.is_none_or(|only| only == it.task.id)) {
            let container = self.manager.view(|view| {
                let container = view.container_of_task(&failed.task)?;
                Some((container.id, view.is_up(container.host.id)))
            });
            match container {
                Some((_, true)) => continue,
                Some((id, false)) => drop(self.known.insert(id)),
                None => {}
            }
            let lines = failed
                .lines
                .iter()
                .skip(failed.lines.len().saturating_sub(tail));
            let lines = lines.filter(|it| {
                self.query
                    .bool(if it.is_stderr { "stderr" } else { "stdout" })
            });
            let lines = lines.map(|it| {
                let stream = if it.is_stderr {
                    Stream::Stderr
                } else {
                    Stream::Stdout
                };
                let line = Line::read(stream, it.raw.clone().into_bytes());
                match self.query.bool("details") {
                    true => line,
                    false => line.without_details(),
                }
            });
            let lines: Vec<_> = lines
                .filter(|it| since.is_none_or(|since| it.at >= since))
                .collect();
            self.merged
                .add(source(&failed.task), Box::pin(stream::iter(lines)));
        }
    }

    /// Adds the logs of containers that have started since.
    fn join_new(&mut self) {
        self.next_poll = Instant::now() + POLL_INTERVAL;
        for (container, writer) in self.manager.view(|view| self.started(view)) {
            if !self.known.insert(container) {
                continue;
            }
            let log = ContainerLog::new(
                Arc::clone(&self.fleet),
                container,
                self.query.clone(),
                self.follows,
                self.has_terminal,
            );
            self.merged.add(writer, log.lines());
        }
    }

    /// Returns the containers that have a log.
    fn started(&self, view: &View<'_>) -> Vec<(ContainerId, LogSource)> {
        let is_wanted = |task: &&Arc<Task>| self.selection.task.is_none_or(|only| only == task.id);
        let tasks = view.cluster.tasks_of(self.selection.service);
        let started = tasks.filter(is_wanted).filter_map(|task| {
            let container = view.container_of_task(task)?;
            (container.state != RunState::Created).then_some((container.id, source(task)))
        });
        started.collect()
    }
}
