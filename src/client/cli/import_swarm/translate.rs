//! Translates swarm objects into create requests and cutover commands.
//!
//! **Invariant**: a translated service has no tasks. Unknown spec fields are preserved.

use std::collections::BTreeMap;

use api_compat::swarm::service_spec::{Mode, ServiceSpec};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flotilla_model::Endpoint;
use serde_json::{Value, json};

use super::ImportError;

/// An unsatisfiable constraint for global services, which cannot be scaled to 0.
pub(super) const UNSATISFIABLE: &str = "node.id==nowhere";

/// References in a spec: the list's JSON pointer, the ID field and the name field.
const REFERENCES: [(&str, &str, &str); 4] = [
    (
        "/TaskTemplate/ContainerSpec/Secrets",
        "SecretID",
        "SecretName",
    ),
    (
        "/TaskTemplate/ContainerSpec/Configs",
        "ConfigID",
        "ConfigName",
    ),
    ("/TaskTemplate/Networks", "Target", "Target"),
    ("/Networks", "Target", "Target"),
];

/// Maps swarm IDs to cluster IDs.
pub(super) type Ids = BTreeMap<String, String>;

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn id_of(object: &Value) -> &str {
    text(object.get("ID").unwrap_or(&object["Id"]))
}

pub(super) fn name_of(object: &Value) -> &str {
    text(&object.get("Spec").unwrap_or(object)["Name"])
}

/// Translates a network. Omits the subnet, which the swarm still uses, possibly on the same hosts.
pub(super) fn network(network: &Value) -> Result<Value, ImportError> {
    if network["Driver"] != "overlay" {
        return Err(ImportError::NotOverlay);
    }
    let fields = [
        "Name",
        "Driver",
        "Labels",
        "Internal",
        "Attachable",
        "EnableIPv6",
    ];
    let mut body: Value = fields
        .into_iter()
        .map(|key| (key, network[key].clone()))
        .collect();
    if network["Options"].get("encrypted").is_some() {
        body["Options"]["encrypted"] = "".into();
    }
    Ok(body)
}

pub(super) fn secret(
    secret: &Value,
    data: Result<Vec<u8>, &'static str>,
) -> Result<Value, ImportError> {
    let spec = &secret["Spec"];
    let data = if spec["Templating"].is_null() && spec["Driver"].is_null() {
        data
    } else {
        Err("a template or a driver generates its data for each task")
    };
    let name = name_of(secret);
    let data = data.map_err(|why| ImportError::SecretUnavailable {
        name: name.to_owned(),
        why,
    })?;
    Ok(json!({"Name": name, "Labels": spec["Labels"], "Data": STANDARD.encode(data)}))
}

/// Returns a secret's path in a task, if the task is running and mounts it.
pub(super) fn secret_path(task: &Value, secret: &str) -> Option<String> {
    let mut secrets = items(&task["Spec"]["ContainerSpec"]["Secrets"]).iter();
    let file = text(&secrets.find(|one| one["SecretID"] == secret)?["File"]["Name"]);
    let dir = if file.starts_with('/') {
        ""
    } else {
        "/run/secrets/"
    };
    (task["Status"]["State"] == "running").then(|| format!("{dir}{file}"))
}

pub(super) fn service(service: &Value, ids: &Ids) -> Result<Value, ImportError> {
    // This also validates the field types that the code below relies on.
    let mode = mode_of(service)?;
    let mut spec = service["Spec"].clone();
    replace_ids(&mut spec, ids)?;
    suspend(&mut spec, mode);
    // Keep the ports that the swarm assigned, because clients depend on them.
    if let Some(ports) = service["Endpoint"].get("Ports") {
        spec["EndpointSpec"]["Ports"] = ports.clone();
    }
    Ok(spec)
}

pub(super) fn mode_of(service: &Value) -> Result<Mode, ImportError> {
    let spec = ServiceSpec::parse(&service["Spec"].to_string());
    spec.map(|spec| spec.mode).map_err(ImportError::InvalidSpec)
}

fn replace_ids(spec: &mut Value, ids: &Ids) -> Result<(), ImportError> {
    for (list, id, name) in REFERENCES {
        let list = spec.pointer_mut(list).and_then(Value::as_array_mut);
        for reference in list.into_iter().flatten().filter(|one| one.is_object()) {
            let missing = || ImportError::MissingReference(text(&reference[name]).to_owned());
            let new_id = ids.get(text(&reference[id])).ok_or_else(missing)?;
            reference[id] = json!(new_id);
        }
    }
    Ok(())
}

/// Changes a spec so that it has no tasks.
fn suspend(spec: &mut Value, mode: Mode) {
    match mode {
        Mode::Replicated { .. } => spec["Mode"] = json!({"Replicated": {"Replicas": 0}}),
        Mode::ReplicatedJob { max_concurrent, .. } => {
            spec["Mode"] =
                json!({"ReplicatedJob": {"MaxConcurrent": max_concurrent, "TotalCompletions": 0}});
        }
        Mode::Global | Mode::GlobalJob => {
            let constraints = &mut spec["TaskTemplate"]["Placement"]["Constraints"];
            let all: Value = items(constraints)
                .iter()
                .cloned()
                .chain([json!(UNSATISFIABLE)])
                .collect();
            *constraints = all;
        }
    }
}

/// Returns the command that stops a service in the swarm and starts it in the cluster. For a job it is commented out,
/// since it would rerun the job.
pub(super) fn switch_over(service: &Value, swarm_docker: &str) -> Option<String> {
    let name = name_of(service);
    let release = format!("docker service update -d --constraint-rm {UNSATISFIABLE} {name}");
    Some(match mode_of(service).ok()? {
        Mode::Replicated { replicas } => {
            format!(
                "{swarm_docker} service scale {name}=0 && docker service scale -d {name}={replicas}"
            )
        }
        Mode::Global => {
            format!(
                "{swarm_docker} service update -d --constraint-add {UNSATISFIABLE} {name} && {release}"
            )
        }
        Mode::GlobalJob => format!("# runs the job: {release}"),
        Mode::ReplicatedJob { total, .. } => {
            format!("# runs the job: docker service scale -d {name}={total}")
        }
    })
}

/// Returns the `docker` command prefix that targets an engine.
pub(super) fn docker_at(engine: &Endpoint) -> String {
    let shown = engine.shown();
    let address = shown.split('?').next().unwrap_or_default();
    match engine {
        Endpoint::Tcp { tls: Some(dir), .. } => format!(
            "DOCKER_CERT_PATH='{}' docker --tlsverify -H {address}",
            dir.display()
        ),
        _ => format!("docker -H {address}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_keeps_its_port_and_needs_its_networks() {
        let task = json!({"ContainerSpec": {"Image": "a"}, "Networks": [{"Target": "old"}]});
        let ports = json!([{"TargetPort": 80, "PublishedPort": 30007}]);
        let web =
            json!({"Spec": {"Name": "web", "TaskTemplate": task}, "Endpoint": {"Ports": ports}});
        assert!(service(&web, &Ids::new()).is_err_and(|why| why.to_string().contains("needs old")));
        let spec = service(&web, &Ids::from([("old".into(), "new".into())])).expect("a spec");
        assert_eq!(spec["TaskTemplate"]["Networks"][0]["Target"], "new");
        assert_eq!(spec["Mode"]["Replicated"]["Replicas"], 0);
        assert_eq!(spec["EndpointSpec"]["Ports"], ports);
    }

    #[test]
    fn unsupported_objects_are_rejected() {
        assert!(network(&json!({"Driver": "overlay"})).is_ok());
        assert!(network(&json!({"Driver": "macvlan"})).is_err());
        let encrypted = network(&json!({"Driver": "overlay", "Options": {"encrypted": ""}}));
        assert_eq!(encrypted.unwrap()["Options"], json!({"encrypted": ""}));
        let template = json!({"Spec": {"Templating": {"Name": "golang"}}});
        assert!(secret(&template, Ok(b"expanded".to_vec())).is_err());
    }
}
