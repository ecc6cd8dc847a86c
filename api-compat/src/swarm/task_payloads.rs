//! Produces the contents of a task's secrets and configs, expanding templates.
//!
//! Source: swarmkit `template/getter.go`, `template/context.go`.
//!
//! **Invariant**: errors never contain secret data.

use std::collections::BTreeMap;

use super::container_body::{Rejected, TaskContext};
use super::service_spec::ServiceSpec;
use super::task_files::{self, TaskFile};
use super::template::{Context, Payloads};

/// The data of a secret or a config as it was created.
#[derive(Clone, Copy)]
pub struct Payload<'a> {
    /// The data.
    pub data: &'a [u8],
    /// True if it is a template.
    pub is_template: bool,
}

/// Returns the contents of a task's files. `payloads` are in the order of [`task_files::files`], and so is the result.
pub fn contents(
    task: &TaskContext<'_>,
    payloads: &[Payload<'_>],
) -> Result<Vec<Vec<u8>>, Rejected> {
    let spec = ServiceSpec::parse(task.spec).map_err(|error| Rejected(error.message))?;
    let container = &spec.task.container;
    let files = task_files::files(container);
    let context = task.templates(&spec);
    // Templates see the variables as the container does. The first of two duplicates wins.
    let env = container.env.iter().rev();
    let env = env
        .filter_map(|entry| entry.split_once('='))
        .map(|(name, value)| context.expand(value).map(|value| (name, value)));
    let env: Vec<_> = env
        .collect::<Result<_, _>>()
        .map_err(|error| Rejected(format!("expanding env failed: {error}")))?;
    let by_target = |is_secret: bool| {
        let all = files.iter().zip(payloads);
        let matching = all.filter(move |(file, _)| file.is_secret == is_secret);
        let named = matching.map(|(file, payload)| (file.reference.target.as_str(), payload.data));
        named.collect::<BTreeMap<_, _>>()
    };
    let available = Payloads {
        env: env
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect(),
        secrets: by_target(true),
        configs: by_target(false),
    };
    let all = files.iter().zip(payloads);
    all.map(|(file, payload)| match payload.is_template {
        true => expanded(&context, &available, file, payload.data),
        false => Ok(payload.data.to_vec()),
    })
    .collect()
}

fn expanded(
    context: &Context,
    available: &Payloads<'_>,
    file: &TaskFile<'_>,
    data: &[u8],
) -> Result<Vec<u8>, Rejected> {
    let name = &file.reference.name;
    let failed = |kind: &str, reason: &str| {
        Rejected(format!(
            "failed to expand templated {kind} {name}: {reason}"
        ))
    };
    let text = std::str::from_utf8(data).map_err(|_| "invalid UTF-8".to_owned());
    let expanded = text.and_then(|text| {
        let expanded = context.expand_payload(text, available);
        // The error may quote the template or a variable, and viewers see it.
        expanded.map_err(|error| format!("its template is not valid at {}", error.place()))
    });
    match expanded {
        Ok(expanded) => Ok(expanded.text.into_bytes()),
        Err(reason) if file.is_secret => Err(failed("secret", &reason)),
        Err(reason) => Err(failed("config", &reason)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::container_body::NodeFacts;
    use super::*;

    /// Expands a templated secret and a templated config.
    fn render(secret: &str, config: &str) -> Result<[String; 2], String> {
        let file = |target: &str| json!({"Name": target});
        let spec = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {
            "Image": "a",
            "Env": ["A=1-{{.Task.Slot}}", "A=2"],
            "Secrets": [{"SecretID": "i", "SecretName": "key", "File": file("key")}],
            "Configs": [{"ConfigID": "i", "ConfigName": "conf", "File": file("/etc/conf")}],
        }}});
        let task = TaskContext {
            spec: &spec.to_string(),
            ports: &[],
            service_id: "s1",
            service_name: "web",
            task_id: "t1",
            slot: Some(3),
            node: NodeFacts::default(),
            generic: &BTreeMap::new(),
        };
        let payload = |data| Payload {
            data,
            is_template: true,
        };
        let payloads = [payload(secret.as_bytes()), payload(config.as_bytes())];
        let render = contents(&task, &payloads).map_err(|rejected| rejected.0)?;
        let mut strings = render
            .into_iter()
            .map(|data| String::from_utf8(data).expect("text"));
        Ok([(); 2].map(|()| strings.next().expect("two files")))
    }

    #[test]
    fn templates_read_environment_and_secrets() {
        let [secret, config] = render(
            "{{.Task.Slot}}",
            "{{.Service.Name}} {{env \"A\"}} {{secret \"key\"}}",
        )
        .expect("valid");
        // A secret that a template reads is not expanded again.
        assert_eq!([&*secret, &*config], ["3", "web 1-3 {{.Task.Slot}}"]);
    }

    #[test]
    fn errors_do_not_leak_secrets() {
        let check = |secret: &str, config: &str, expected: &str| {
            assert_eq!(render(secret, config), Err(expected.to_owned()));
        };
        check(
            "a\n{{secret \"hunter2\"}}",
            "",
            "failed to expand templated secret key: its template is not valid at line 2",
        );
        check(
            "",
            "{{secret \"hunter2\"}}",
            "failed to expand templated config conf: its template is not valid at line 1",
        );
    }
}
