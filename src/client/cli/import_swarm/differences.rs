//! Describes how imported services behave differently than in Swarm.

use serde_json::Value;

use super::translate::{items, name_of, text};

/// Differences that apply to every import.
pub(super) const ALWAYS: [&str; 2] = [
    "Networks have new subnets and no driver options, and do not reach those of the swarm: switch dependent services over together",
    "Registry credentials cannot be read: provide them with `docker service update --with-registry-auth`",
];

/// Returns a note for each port, mount and constraint that needs review.
pub(super) fn of_service(service: &Value) -> Vec<String> {
    let task = &service["Spec"]["TaskTemplate"];
    let ports = items(&service["Endpoint"]["Ports"]).iter().filter_map(port);
    let mounts = items(&task["ContainerSpec"]["Mounts"])
        .iter()
        .filter_map(mount);
    let constraints = items(&task["Placement"]["Constraints"])
        .iter()
        .filter_map(constraint);
    let all = ports.chain(mounts).chain(constraints);
    all.map(|note| format!("{}: {note}", name_of(service)))
        .collect()
}

/// Returns what has changed in a service or in its imported copy, if it decides what the tasks run or store.
pub(super) fn changed_part(service: &Value, copy: &Value) -> Option<&'static str> {
    let parts = [
        ("images", "Image", ""),
        ("commands", "Command", ""),
        ("arguments", "Args", ""),
        ("variables", "Env", ""),
        ("mounts", "Mounts", "Source"),
        ("mounts", "Mounts", "Target"),
        ("secrets", "Secrets", "SecretName"),
        ("configs", "Configs", "ConfigName"),
    ];
    let read = |service: &Value, field: &str, key: &str| -> Vec<String> {
        let value = &service["Spec"]["TaskTemplate"]["ContainerSpec"][field];
        let all = items(value)
            .iter()
            .map(|it| text(it.get(key).unwrap_or(it)));
        all.chain(value.as_str()).map(str::to_owned).collect()
    };
    let changed = parts
        .into_iter()
        .find(|(_, field, key)| read(service, field, key) != read(copy, field, key));
    changed.map(|it| it.0)
}

fn port(port: &Value) -> Option<String> {
    let number = &port["PublishedPort"];
    (port["PublishMode"] != "host").then(|| {
        format!("port {number} is served by the managers, and by the nodes that the node-ingress setting selects. The swarm keeps the port on its own hosts until the service is removed there")
    })
}

fn mount(mount: &Value) -> Option<String> {
    let source = mount["Source"].as_str()?;
    (mount["Type"] == "bind").then(|| format!("{source} has to exist on the nodes"))
}

fn constraint(constraint: &Value) -> Option<String> {
    let constraint = text(constraint);
    let why = match constraint
        .split(['.', '=', '!', ' '])
        .take(2)
        .collect::<Vec<_>>()[..]
    {
        ["node", "id"] => "node IDs are different here",
        ["node", "role"] => "a manager is a host on which `flotilla serve` runs",
        _ => return None,
    };
    Some(format!("{constraint}: {why}"))
}
