//! The label [`PRE_DEPLOY`], and the job that runs its command.

use serde_json::{Value, json};

use super::normalize;
use super::service_spec::ServiceSpec;
use crate::extensions::generic_resources;
use crate::extensions::labels::{DEPENDS_ON, HOST_CONFIG, PRE_DEPLOY, SOCKET, STACK, UPLOADS};
use crate::protocol::error::ApiError;

/// Returns the command in a service's label: a JSON array, or else a line for the shell.
pub fn command(spec: &ServiceSpec) -> Result<Option<Vec<String>>, ApiError> {
    let Some(text) = spec.labels.get(PRE_DEPLOY).map(|text| text.trim()) else {
        return Ok(None);
    };
    let words: Vec<String> =
        serde_json::from_str(text).unwrap_or_else(|_| ["sh", "-c", text].map(str::to_owned).into());
    let invalid = |why| {
        Err(ApiError::bad_parameter(format!(
            "the label {PRE_DEPLOY} {why}"
        )))
    };
    if text.is_empty() || words.is_empty() {
        return invalid("needs a command");
    }
    if spec.mode.is_job() {
        return invalid("does not apply to jobs");
    }
    Ok(Some(words))
}

/// Returns the spec of a job that runs a service's command once. No client of the service can reach it.
pub fn job_spec(text: &str, name: &str) -> Result<String, ApiError> {
    let spec = ServiceSpec::parse(text)?;
    let invalid = || ApiError::bad_parameter("the service has no pre-deploy command");
    let words = command(&spec)?.ok_or_else(invalid)?;
    let mut root: Value =
        serde_json::from_str(&normalize::service_spec(text)).map_err(|_| invalid())?;
    let mut task = root
        .get_mut("TaskTemplate")
        .map(Value::take)
        .ok_or_else(invalid)?;
    let container = task
        .get_mut("ContainerSpec")
        .filter(|found| found.is_object())
        .ok_or_else(invalid)?;
    // Proxies find their backends by the other labels.
    let [labels, container_labels] = [spec.labels, spec.task.container.labels].map(|mut all| {
        all.retain(|label, _| {
            [DEPENDS_ON, HOST_CONFIG, SOCKET, STACK, UPLOADS].contains(&&**label)
                || generic_resources::resource(label).is_some()
        });
        all
    });
    container["Command"] = json!(words);
    container["Args"] = json!([]);
    container["Hostname"] = json!("");
    container["Healthcheck"] = json!({"Test": ["NONE"]});
    container["Labels"] = json!(container_labels);
    task["Networks"] = spec
        .task
        .networks
        .iter()
        .map(|network| json!({"Target": network.target}))
        .collect();
    task["RestartPolicy"] = json!({"Condition": "none"});
    let mode = json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}});
    Ok(json!({"Name": name, "Labels": labels, "TaskTemplate": task, "Mode": mode}).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(command: &str) -> String {
        let container = json!({"Image": "app", "Args": ["serve"], "Env": ["A=1"], "Labels": {"traefik.enable": "true"}});
        json!({
            "Name": "web",
            "Labels": {PRE_DEPLOY: command, "com.flotilla.route": "a.test"},
            "TaskTemplate": {"ContainerSpec": container, "Networks": [{"Target": "net", "Aliases": ["web"]}]},
            "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]},
        })
        .to_string()
    }

    #[test]
    fn the_job_has_the_environment_but_no_clients() {
        for (label, expected) in [
            (
                " [ -e a ] || migrate\n",
                r#"["sh","-c","[ -e a ] || migrate"]"#,
            ),
            (r#"["/app", "migrate"]"#, r#"["/app","migrate"]"#),
        ] {
            let job = job_spec(&spec(label), "job").expect("a job");
            assert!(ServiceSpec::parse(&job).expect("a spec").mode.is_job());
            assert!(job.contains(expected) && job.contains("A=1"), "{job}");
            assert!(
                !["serve", "traefik", "a.test", "web", "Port"]
                    .iter()
                    .any(|word| job.contains(word)),
                "{job}"
            );
        }
    }

    #[test]
    fn an_empty_command_is_refused() {
        for label in ["", " ", "[]"] {
            assert!(ServiceSpec::parse(&spec(label)).is_err(), "{label}");
        }
    }
}
