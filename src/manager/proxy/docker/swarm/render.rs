//! Renders services and tasks from their records and observed containers.
//!
//! **Invariant**: nothing is decided here. Clients see the same data that the cluster acts on.

use std::collections::BTreeMap;

use api_compat::containers::list_item::ItemFields;
use api_compat::json::view as json_view;
use api_compat::swarm::normalize;
use api_compat::swarm::responses::{self, Attachment, Endpoint, Meta};
use api_compat::swarm::service_spec::{Mode, PortConfig, PublishMode, ServiceSpec};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::inventory::Container;
use flotilla_model::{NetworkId, Service, ServiceId, Slot, Task, UpdateState};
use flotilla_planner::view::{View, services};

/// Renders a service. `with_status` adds task counts.
pub(super) fn service(view: &View<'_>, service: &Service, with_status: bool) -> String {
    let spec = normalize::service_spec(&service.spec.text);
    service_with_spec(view, service, &spec, with_status)
}

/// Renders a service with swarm mode's defaults in its spec.
pub(super) fn service_with_defaults(view: &View<'_>, service: &Service) -> String {
    let spec = normalize::service_spec_with_defaults(&service.spec.text);
    service_with_spec(view, service, &spec, false)
}

fn service_with_spec(view: &View<'_>, service: &Service, spec: &str, with_status: bool) -> String {
    let parsed = json_view::View::parse(spec.as_bytes()).ok();
    let endpoint = parsed.and_then(|spec| spec.get("EndpointSpec"));
    let previous = service.previous.as_ref();
    let previous = previous.map(|spec| normalize::service_spec(&spec.text));
    let read = service.spec.read().ok();
    let ports = ports(service, read.as_ref());
    let is_job = is_job(&service.spec.text);
    responses::json(&responses::Service {
        meta: Meta {
            id: &service.id.to_string(),
            version: service.version,
            created_at: service.created_at,
            updated_at: service.updated_at,
        },
        spec,
        previous_spec: previous.as_deref(),
        endpoint: Endpoint {
            spec: endpoint.as_ref().map(|endpoint| endpoint.as_json()),
            ports: &ports,
            virtual_ips: virtual_ips(view, service),
        },
        update_status: update_status(service),
        service_status: with_status.then(|| status(view, service, read.as_ref())),
        job_status: service
            .job_began
            .filter(|_| is_job)
            .map(|began| responses::JobStatus {
                job_iteration: service.job_iteration,
                last_execution: began,
            }),
    })
}

/// Returns the service's virtual IP in each of its networks.
fn virtual_ips(view: &View<'_>, service: &Service) -> Vec<responses::VirtualIp> {
    let addresses = service.addresses.iter();
    let shown = addresses.map(|(network, address)| responses::VirtualIp {
        network: network.to_string(),
        address: with_prefix(view, *network, &address.to_string()),
    });
    shown.collect()
}

/// Returns the service's ports with the numbers that the cluster chose.
fn ports(service: &Service, spec: Option<&ServiceSpec>) -> Vec<PortConfig> {
    let requested = spec.into_iter().flat_map(|spec| &spec.ports);
    let chosen = service.spec.ports.iter();
    let ports = requested.zip(chosen).map(|(requested, chosen)| PortConfig {
        published: chosen.published,
        ..requested.clone()
    });
    ports.collect()
}

/// Formats an address in CIDR notation. Clients reject the whole list if a prefix length is missing.
fn with_prefix(view: &View<'_>, network: NetworkId, address: &str) -> String {
    let network = view.cluster.network(network);
    let overlay = network.and_then(|network| network.overlay.as_ref());
    let bits = overlay.map_or(32, |overlay| overlay.subnet.bits());
    format!("{address}/{bits}")
}

fn update_status(service: &Service) -> Option<responses::UpdateStatus<'_>> {
    if service.is_cancelled {
        return Some(responses::UpdateStatus {
            state: UpdateState::Paused,
            started_at: None,
            completed_at: None,
            message: "the deploy of its stack has failed, so the job gets no further tasks",
        });
    }
    service
        .update
        .as_ref()
        .map(|update| responses::UpdateStatus {
            state: update.state,
            started_at: Some(update.started_at),
            completed_at: update.completed_at,
            message: &update.message,
        })
}

fn status(
    view: &View<'_>,
    service: &Service,
    spec: Option<&ServiceSpec>,
) -> responses::ServiceStatus {
    let desired = match spec.map(|spec| spec.mode) {
        Some(Mode::Replicated { replicas }) => Some(replicas),
        Some(Mode::ReplicatedJob { max_concurrent, .. }) => Some(max_concurrent),
        Some(Mode::Global | Mode::GlobalJob) | None => None,
    };
    let status = services::service_status(view, service, desired);
    responses::ServiceStatus {
        running_tasks: status.running,
        desired_tasks: status.desired,
        completed_tasks: status.completed,
    }
}

/// Returns true if the service is a job. Parses only the mode, since lists have many tasks.
fn is_job(spec: &str) -> bool {
    let spec = json_view::View::parse(spec.as_bytes()).ok();
    let mode = spec.and_then(|spec| spec.get_folded("Mode"));
    mode.is_some_and(|mode| {
        let mut jobs = ["ReplicatedJob", "GlobalJob"].into_iter();
        jobs.any(|job| mode.get_folded(job).is_some())
    })
}

/// Normalized task specs by service and spec version, so that a list normalizes each only once.
pub(super) type TaskSpecs = BTreeMap<(ServiceId, u64), String>;

/// Renders a task. `pending_reason` explains why it is not scheduled yet.
pub(super) fn task(
    view: &View<'_>,
    task: &Task,
    pending_reason: Option<&str>,
    specs: &mut TaskSpecs,
) -> String {
    let shown = services::displayed_task(view, task);
    let error = shown.error.or_else(|| pending_reason.map(str::to_owned));
    let error = error.or_else(|| view.why_pending(task));
    let container = view.container_of_task(task);
    let container = container.map(AsRef::as_ref);
    let container_id = container.map(|container| container.id.to_string());
    let node = task.node.map(|node| node.to_string());
    let spec = view.cluster.spec_of(task).unwrap_or("{}");
    let is_running = shown.state == TaskState::Running;
    let ports = container.filter(|_| is_running);
    let ports = ports.map_or_else(Vec::new, |container| host_ports(spec, container));
    let networks = attachments(view, container);
    let is_job = is_job(spec);
    let normalized = specs.entry((task.service, task.spec_version));
    let normalized = normalized.or_insert_with(|| normalize::task_spec(spec));
    responses::Task {
        meta: Meta {
            id: &task.id.to_string(),
            version: task.version,
            created_at: task.created_at,
            updated_at: task.updated_at,
        },
        service_spec: spec,
        service: &task.service.to_string(),
        slot: match task.slot {
            // Job slots are zero-based, and slot 0 is omitted.
            Slot::Replica(number) if is_job => {
                Some(number.saturating_sub(1)).filter(|slot| *slot > 0)
            }
            Slot::Replica(number) => Some(number),
            Slot::OnNode(_) => None,
        },
        node: node.as_deref(),
        status: responses::TaskStatus {
            at: task.state_since,
            state: shown.state,
            message: &shown.message,
            error: error.as_deref(),
            container: container_id.as_deref().map(|id| responses::TaskContainer {
                id,
                pid: 0,
                exit_code: task.exit_code.unwrap_or_default().into(),
            }),
            ports: &ports,
        },
        desired: services::displayed_desired_state(view, task),
        networks: networks
            .iter()
            .map(|(network, address)| Attachment {
                network,
                addresses: vec![address.clone()],
            })
            .collect(),
        generic: Vec::new(),
        job_iteration: is_job.then_some(task.job_iteration),
    }
    .json_with_spec(normalized)
}

/// Returns a task's host-mode ports, as its engine lists them.
fn host_ports(spec: &str, container: &Container) -> Vec<PortConfig> {
    let requested = ServiceSpec::parse(spec).map_or_else(|_| Vec::new(), |spec| spec.ports);
    let requested = requested.into_iter();
    let mut requested = requested
        .filter(|port| port.mode == PublishMode::Host)
        .peekable();
    if requested.peek().is_none() {
        return Vec::new();
    }
    let item = container.list_item();
    let open = ItemFields::parse(&item).map_or_else(|_| Vec::new(), |head| head.ports);
    let ports = requested.filter_map(|requested| {
        let mut open = open.iter().filter(|port| port.public != 0);
        let open = open.find(|port| {
            let is_match = port.private == requested.target && port.protocol == *requested.protocol;
            is_match && (requested.published == 0 || requested.published == port.public)
        })?;
        Some(PortConfig {
            published: open.public,
            ..requested
        })
    });
    ports.collect()
}

/// Returns the networks that a task has joined, each with its address there.
fn attachments(view: &View<'_>, container: Option<&Container>) -> Vec<(String, String)> {
    let joined = container
        .into_iter()
        .flat_map(|one| &one.overlay_memberships);
    let joined = joined.filter_map(|joined| {
        let network = view.cluster.network(joined.network)?;
        let address = with_prefix(view, network.id, &joined.address?.to_string());
        let shown = serde_json::json!({
            "ID": network.id,
            "Spec": {"Name": network.name, "Scope": "swarm"},
        });
        Some((shown.to_string(), address))
    });
    joined.collect()
}
