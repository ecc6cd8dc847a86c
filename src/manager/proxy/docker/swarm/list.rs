//! `GET /services…` and `GET /tasks…`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::filters::{self, Filters};
use api_compat::protocol::route::Operation;
use api_compat::swarm::filter;
use api_compat::swarm::service_spec::ServiceSpec;
use flotilla_model::{NodeId, Service, ServiceId, Slot, Task, Team, TeamName};
use flotilla_planner::access::may_be_id_prefix;
use flotilla_planner::access::ownership;
use flotilla_planner::view::{View, services};
use http::StatusCode;

use super::lookup::{Named, find};
use super::nodes;
use super::render::{self, TaskSpecs};
use crate::forward::exchange::Exchange;
use crate::forward::reply::{self, Outcome};
use crate::{Proxy, access};

impl Named for &Arc<Service> {
    fn id(&self) -> String {
        self.id.to_string()
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// A task with its name, `service.slot.id`.
#[derive(Clone)]
struct NamedTask<'a> {
    task: &'a Arc<Task>,
    name: String,
}

impl Named for NamedTask<'_> {
    fn id(&self) -> String {
        self.task.id.to_string()
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// The reasons why tasks are pending, shared per spec unless tasks are pinned to nodes.
#[derive(Default)]
struct Waiting(BTreeMap<(ServiceId, u64, Option<NodeId>), Option<String>>);

impl Waiting {
    fn of<'a>(proxy: &Proxy, tasks: impl Iterator<Item = &'a Arc<Task>>) -> Self {
        let mut reasons = BTreeMap::new();
        for task in tasks.filter(|task| task.is_waiting()) {
            let why = || proxy.manager.services.why_task_waits(task);
            let key = (task.service, task.spec_version, task.node);
            reasons.entry(key).or_insert_with(why);
        }
        Self(reasons)
    }

    fn why(&self, task: &Task) -> Option<&str> {
        let reason = self.0.get(&(task.service, task.spec_version, task.node))?;
        reason.as_deref().filter(|_| task.is_waiting())
    }
}

/// Handles read-only requests.
pub(super) fn handle(proxy: &Proxy, exchange: &Exchange) -> Outcome {
    let query = exchange.query()?;
    let filters = Filters::parse(query.text("filters"))?;
    let team = access::team_of(proxy, &exchange.peer.caller)?;
    let owner = exchange.peer.caller.team.as_ref();
    let body = match exchange.route.operation {
        Operation::ServiceList => {
            let wanted = filter::Services::parse(&filters)?;
            let with_status = query.bool("status");
            proxy
                .services
                .services(&proxy.manager, owner, &wanted, with_status)
        }
        Operation::TaskList => tasks(proxy, team.as_deref(), &filters)?,
        Operation::TaskInspect => {
            let found = proxy.manager.view(|view| {
                let task = find_task(view, owner, exchange.name())?;
                Ok::<_, ApiError>(Arc::new(task.clone()))
            });
            let task = found?;
            let waiting = Waiting::of(proxy, [&task].into_iter());
            let rendered = |view: &View<'_>| {
                render::task(view, &task, waiting.why(&task), &mut TaskSpecs::new())
            };
            proxy.manager.view(rendered)
        }
        _ => proxy.manager.view(|view| {
            let service = find_service(view, exchange.name())?;
            match query.bool("insertDefaults") {
                true => Ok(render::service_with_defaults(view, service)),
                false => Ok::<_, ApiError>(render::service(view, service, false)),
            }
        })?,
    };
    Ok(reply::json(StatusCode::OK, body))
}

/// Finds a service by ID, name, or ID prefix.
pub(crate) fn find_service<'a>(
    view: &View<'a>,
    reference: &str,
) -> Result<&'a Arc<Service>, ApiError> {
    let cluster = view.cluster;
    let by_id = reference.parse().ok().and_then(|id| cluster.service(id));
    let is_captured = |named: &&Arc<Service>| {
        let has_prefix = |other: &Arc<Service>| other.id.to_string().starts_with(reference);
        // Only a team's name is not trusted, which spares the others a scan.
        named.team.is_some() && may_be_id_prefix(reference) && cluster.services().any(has_prefix)
    };
    let by_name = || {
        cluster
            .service_named(reference)
            .filter(|named| !is_captured(named))
    };
    if let Some(exact) = by_id.or_else(by_name) {
        return Ok(exact);
    }
    let all: Vec<_> = cluster.services().collect();
    find("service", reference, all.into_iter())
}

/// Finds a task by ID, name, or ID prefix, among those of a team if one is given. One that is only remembered for its
/// log is found by its ID, which `docker service logs` looks up for each line.
pub(crate) fn find_task<'a>(
    view: &View<'a>,
    team: Option<&TeamName>,
    reference: &str,
) -> Result<&'a Task, ApiError> {
    let cluster = view.cluster;
    let named = all_tasks(view, team).into_iter().map(|task| NamedTask {
        name: name_of(view, task),
        task,
    });
    let named: Vec<_> = named.collect();
    let found = find("task", reference, named.into_iter()).map(|found| &**found.task);
    found.or_else(|error| {
        let is_visible = |task: &Task| {
            let service = cluster.service(task.service);
            team.is_none() || service.is_some_and(|service| service.team.as_ref() == team)
        };
        let mut failed = cluster.failed_tasks().map(|failed| &failed.task);
        failed
            .find(|task| is_visible(task) && task.id.to_string() == reference)
            .ok_or(error)
    })
}

/// Returns the tasks of a team, or those of the whole cluster.
fn all_tasks<'a>(view: &View<'a>, team: Option<&TeamName>) -> Vec<&'a Arc<Task>> {
    let cluster = view.cluster;
    match team {
        Some(team) => {
            let services = cluster.services_of(team);
            services
                .flat_map(|service| cluster.tasks_of(service.id))
                .collect()
        }
        None => cluster.tasks().collect(),
    }
}

fn name_of(view: &View<'_>, task: &Task) -> String {
    let service = view.cluster.service(task.service);
    let service = service.map_or_else(|| task.service.to_string(), |one| one.name.clone());
    let slot = match task.slot {
        Slot::Replica(number) => number.to_string(),
        Slot::OnNode(node) => node.to_string(),
    };
    format!("{service}.{slot}.{}", task.id)
}

fn tasks(proxy: &Proxy, team: Option<&Team>, filters: &Filters) -> Result<String, ApiError> {
    filters.validate(filters::TASKS)?;
    let filters = with_node_ids(proxy, filters)?;
    let found = proxy.manager.view(|view| matching(view, team, &filters))?;
    // Outside `view`, because the scheduler takes its own.
    let waiting = Waiting::of(proxy, found.iter());
    let rendered = proxy.manager.view(|view| {
        let found = found.iter();
        let existing = found.filter_map(|task| view.cluster.task(task.service, task.id));
        let mut specs = TaskSpecs::new();
        let rendered = existing.map(|task| render::task(view, task, waiting.why(task), &mut specs));
        rendered.collect::<Vec<_>>()
    });
    Ok(format!("[{}]", rendered.join(",")))
}

fn matching(
    view: &View<'_>,
    team: Option<&Team>,
    filters: &Filters,
) -> Result<Vec<Arc<Task>>, ApiError> {
    let filters = with_service_ids(view, team, filters)?;
    let wanted = filter::Tasks::parse(&filters)?;
    // Tasks of one spec have the same labels.
    let mut labels: BTreeMap<(String, u64), BTreeMap<String, String>> = BTreeMap::new();
    let services: Vec<_> = filters
        .get("service")
        .filter_map(|id| id.parse().ok())
        .collect();
    let all: Vec<_> = match services.is_empty() {
        true => all_tasks(view, team.map(|team| &team.name)),
        false => services
            .iter()
            .flat_map(|id| view.cluster.tasks_of(*id))
            .collect(),
    };
    let tasks = all.into_iter().filter(|task| {
        let service = view.cluster.service(task.service);
        let node = task.node.map(|node| node.to_string());
        let key = (task.service.to_string(), task.spec_version);
        let labels = labels.entry(key).or_insert_with(|| {
            let spec = view.cluster.spec_of(task).map(ServiceSpec::parse);
            let spec = spec.and_then(Result::ok);
            spec.map(labels_of).unwrap_or_default()
        });
        wanted.matches(&filter::Task {
            id: &task.id.to_string(),
            name: &name_of(view, task),
            labels,
            service: &task.service.to_string(),
            node: node.as_deref(),
            desired: services::displayed_desired_state(view, task),
            // The CLI uses this filter to detect that an update is complete.
            is_up_to_date: service.is_some_and(|one| one.spec.version == task.spec_version)
                && !services::is_global_on_down_node(view, task),
        })
    });
    Ok(tasks.cloned().collect())
}

/// Returns the labels by which a task is found: those of its container and of its service.
fn labels_of(spec: ServiceSpec) -> BTreeMap<String, String> {
    let mut labels = spec.labels;
    labels.extend(spec.task.container.labels);
    labels
}

/// Resolves the services of the filters to IDs.
fn with_service_ids(
    view: &View<'_>,
    team: Option<&Team>,
    filters: &Filters,
) -> Result<Filters, ApiError> {
    resolved(filters, "service", |reference| {
        let service = match team {
            Some(team) => ownership::service(view.cluster, team, reference)?,
            None => find_service(view, reference)?,
        };
        Ok(service.id.to_string())
    })
}

/// Resolves the nodes of the filters to IDs. An unknown node matches no task.
fn with_node_ids(proxy: &Proxy, filters: &Filters) -> Result<Filters, ApiError> {
    let cluster = proxy.manager.cluster();
    resolved(filters, "node", |reference| {
        let by_id = reference.parse().ok().and_then(|id| cluster.node(id));
        let by_name = || cluster.node_named(&reference.parse().ok()?);
        if let Some(node) = by_id.or_else(by_name) {
            return Ok(node.id.to_string());
        }
        let all = nodes::entries(proxy);
        let by_prefix = find("node", reference, all.iter());
        Ok(by_prefix.map_or_else(|_| reference.to_owned(), |node| Named::id(&node)))
    })
}

fn resolved(
    filters: &Filters,
    key: &str,
    resolve: impl Fn(&str) -> Result<String, ApiError>,
) -> Result<Filters, ApiError> {
    let mut resolved = filters.clone();
    resolved.remove(key);
    for reference in filters.get(key) {
        resolved.add(key, &resolve(reference)?);
    }
    Ok(resolved)
}
