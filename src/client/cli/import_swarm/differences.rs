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

fn port(port: &Value) -> Option<String> {
    let number = &port["PublishedPort"];
    (port["PublishMode"] != "host").then(|| {
        format!("port {number} is served by the managers, and by the nodes that the node-ingress setting selects. The swarm keeps the port on its own hosts until the service is removed there")
    })
}

fn mount(mount: &Value) -> Option<String> {
    let source = mount["Source"].as_str()?;
    match text(&mount["Type"]) {
        "volume" => Some(format!(
            "the data of volume {source} is not copied. Replicas share one volume here, and run on its node"
        )),
        "bind" => Some(format!("{source} has to exist on the nodes")),
        _ => None,
    }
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
        ["node", "labels"] => {
            "labels of nodes are not copied; use `docker node update --label-add`"
        }
        _ => return None,
    };
    Some(format!("{constraint}: {why}"))
}
