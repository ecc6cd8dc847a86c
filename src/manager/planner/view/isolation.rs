//! Services whose networks are all internal.
//!
//! An engine publishes no port of a container that has only internal networks. In swarm mode a task with an ingress
//! port also joins `ingress` and `docker_gwbridge`, which makes the port work and gives it a route out. Here it joins
//! the node's [ingress bridge](crate::overlay::ingress_bridge).
//!
//! **Invariant**: a task without an ingress port joins no network that its service does not name.

use std::collections::BTreeSet;

use api_compat::extensions::internal_objects::INGRESS_BRIDGE;
use api_compat::json::edit::Edit;
use api_compat::swarm::service_spec::{PortConfig, PublishMode, ServiceSpec};
use flotilla_state::Cluster;
use serde_json::{Value, json};

use super::{called, is_internal};

/// Returns true if the service has networks, and all of them are internal.
pub fn is_isolated(cluster: &Cluster, spec: &ServiceSpec) -> bool {
    let networks = &spec.task.networks;
    let mut found = networks.iter().map(|it| called(cluster, &it.target));
    !networks.is_empty() && found.all(|network| network.is_some_and(|it| is_internal(it)))
}

/// Binds a task's ingress ports to the loopback address, so that other hosts reach them only through the relay.
pub fn with_private_ports(body: Vec<u8>, ports: &[PortConfig]) -> Vec<u8> {
    let Ok(mut edit) = Edit::new(&body) else {
        return body;
    };
    let key = |port: &PortConfig| format!("{}/{}", port.target, port.protocol);
    let targets: BTreeSet<_> = ports
        .iter()
        .filter(|it| it.mode == PublishMode::Ingress)
        .map(key)
        .collect();
    for target in targets {
        let on_host = ports
            .iter()
            .filter(|it| it.mode == PublishMode::Host && key(it) == target);
        let on_host = on_host.map(|it| json!({"HostPort": it.published.to_string()}));
        let bindings: Value = on_host
            .chain([json!({"HostIp": "127.0.0.1", "HostPort": ""})])
            .collect();
        edit.set(
            &["HostConfig", "PortBindings", &target],
            &bindings.to_string(),
        );
    }
    edit.finish()
}

/// Adds the ingress bridge to the create body of a task whose ingress ports need it.
pub fn with_ingress_network(body: Vec<u8>, cluster: &Cluster, spec: &ServiceSpec) -> Vec<u8> {
    if spec.has_ingress_ports()
        && is_isolated(cluster, spec)
        && let Ok(mut edit) = Edit::new(&body)
    {
        edit.set(
            &["NetworkingConfig", "EndpointsConfig", INGRESS_BRIDGE],
            "{}",
        );
        return edit.finish();
    }
    body
}
