//! The services of an overlay network, for `docker network inspect --verbose`.
//!
//! Source: moby 28.5.2 `daemon/network.go` and `api/types/network`.
//!
//! **Invariant**: only tasks that receive new connections are listed.

use std::collections::BTreeMap;

use api_compat::json::edit::Edit;
use api_compat::json::view::{Malformed, View as Json};
use flotilla_model::inventory::Container;
use flotilla_model::{Network, NetworkId, Service, Task};
use flotilla_planner::view::{View, address_in};
use flotilla_state::service_addresses;
use serde::Serialize;

#[derive(Debug, Serialize)]
struct ServiceInfo {
    #[serde(rename = "VIP")]
    address: String,
    #[serde(rename = "Ports")]
    ports: [String; 0],
    #[serde(rename = "LocalLBIndex")]
    index: usize,
    #[serde(rename = "Tasks")]
    tasks: Vec<TaskInfo>,
}

#[derive(Debug, Serialize)]
struct TaskInfo {
    #[serde(rename = "Name")]
    name: String,
    #[serde(rename = "EndpointID")]
    endpoint: String,
    #[serde(rename = "EndpointIP")]
    address: String,
    #[serde(rename = "Info")]
    info: BTreeMap<&'static str, String>,
}

/// Adds `Services` to a network as it is shown with its containers.
pub(super) fn with_services(
    view: &View<'_>,
    network: &Network,
    rendered: &[u8],
) -> Result<Vec<u8>, Malformed> {
    let containers = Json::parse(rendered)?.get("Containers");
    let endpoint = |container: &Container| {
        let member = containers?.get(&container.id.to_string())?;
        Some(member.text_of("EndpointID").into_owned())
    };
    let services = service_addresses::services_in(view.cluster, network.id);
    let services: BTreeMap<_, _> = services
        .enumerate()
        .map(|(index, (address, service))| {
            let rendered = ServiceInfo {
                address: address.to_string(),
                ports: [],
                index,
                tasks: tasks(view, network.id, service, &endpoint),
            };
            (service.name.as_str(), rendered)
        })
        .collect();
    let mut edit = Edit::new(rendered)?;
    let services = serde_json::to_string(&services).expect("serialisation cannot fail");
    edit.set(&["Services"], &services);
    Ok(edit.finish())
}

fn tasks(
    view: &View<'_>,
    network: NetworkId,
    service: &Service,
    endpoint: &impl Fn(&Container) -> Option<String>,
) -> Vec<TaskInfo> {
    let tasks = view.cluster.tasks_of(service.id);
    let rendered = |task: &Task| {
        let container = view.container_of_task(task)?;
        let host = container.host.address.as_deref();
        view.accepts_connections(container).then_some(())?;
        Some(TaskInfo {
            name: container.name(),
            endpoint: endpoint(container).unwrap_or_default(),
            address: address_in(network, container)?.to_string(),
            info: BTreeMap::from([("Host IP", host.unwrap_or("0.0.0.0").to_owned())]),
        })
    };
    tasks.filter_map(|task| rendered(task)).collect()
}
