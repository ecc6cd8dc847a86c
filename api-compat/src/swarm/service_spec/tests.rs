use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::swarm::task_spec::RestartCondition;

/// Returns a spec that is valid, with `changes` merged into it.
fn spec(changes: &Value) -> String {
    let mut spec = json!({
        "Name": "web", "Mode": {"Replicated": {"Replicas": 2}},
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox:latest"}},
    });
    merge(&mut spec, changes);
    spec.to_string()
}

fn merge(into: &mut Value, changes: &Value) {
    match (into, changes) {
        (Value::Object(into), Value::Object(changes)) => {
            for (name, change) in changes {
                merge(into.entry(name.clone()).or_insert(Value::Null), change);
            }
        }
        (into, change) => *into = change.clone(),
    }
}

#[track_caller]
fn parse(changes: &Value) -> ServiceSpec {
    ServiceSpec::parse(&spec(changes)).expect("valid")
}

#[track_caller]
fn reject(changes: &Value, expected: &str) {
    let actual = ServiceSpec::parse(&spec(changes)).map_err(|error| error.message);
    assert_eq!(actual.err().as_deref(), Some(expected), "{changes}");
}

/// Nests `changes` under `TaskTemplate`.
fn task(changes: &Value) -> Value {
    json!({"TaskTemplate": changes})
}

fn container(changes: &Value) -> Value {
    task(&json!({"ContainerSpec": changes}))
}

#[test]
fn exclusive_is_read_from_either_label_and_excludes_start_first() {
    let label = |value: &str| json!({"Labels": {labels::EXCLUSIVE: value}});
    assert!(parse(&label("true")).is_exclusive());
    assert!(parse(&container(&label("Yes"))).is_exclusive());
    assert!(!parse(&label("false")).is_exclusive());
    assert!(!parse(&json!({})).is_exclusive());
    reject(
        &container(&label("maybe")),
        "label com.flotilla.exclusive: `maybe` must be `true` or `false`",
    );
    for (field, name) in [("UpdateConfig", "update"), ("RollbackConfig", "rollback")] {
        let mut changes = label("true");
        changes[field] = json!({"Order": "start-first"});
        let expected = format!(
            "the label com.flotilla.exclusive conflicts with the {name} order start-first, which runs two tasks at once: \
             use --{name}-order stop-first, or remove the label"
        );
        reject(&changes, &expected);
    }
}

#[test]
fn omitted_fields_use_swarm_defaults() {
    let spec = parse(&json!({"Mode": null}));
    assert_eq!(spec.mode, Mode::Replicated { replicas: 1 });
    assert_eq!(spec.update, UpdateConfig::default());
    assert_eq!(spec.update.monitor, Duration::from_secs(5));
    assert_eq!(spec.task.restart.delay, Duration::from_secs(5));
    assert_eq!(spec.task.restart.condition, RestartCondition::Any);
    assert_eq!(spec.endpoint_mode, EndpointMode::VirtualIp);
    // In an explicit update config, parallelism defaults to 0 (unlimited).
    let update = parse(&json!({"UpdateConfig": {"Delay": 7_000_000_000_u64, "Monitor": 0}})).update;
    let expected = UpdateConfig {
        parallelism: 0,
        delay: Duration::from_secs(7),
        ..UpdateConfig::default()
    };
    assert_eq!(update, expected);
}

#[test]
fn service_has_one_mode() {
    let check =
        |mode: Value, expected: Mode| assert_eq!(parse(&json!({ "Mode": mode })).mode, expected);
    let job = |max_concurrent, total| Mode::ReplicatedJob {
        max_concurrent,
        total,
    };
    check(
        json!({"Replicated": {"Replicas": 0}}),
        Mode::Replicated { replicas: 0 },
    );
    check(json!({"Replicated": null, "ReplicatedJob": {}}), job(1, 1));
    check(
        json!({"Replicated": null, "ReplicatedJob": {"MaxConcurrent": 3}}),
        job(3, 3),
    );
    check(
        json!({"Replicated": null, "ReplicatedJob": {"MaxConcurrent": 3, "TotalCompletions": 9}}),
        job(3, 9),
    );
    check(json!({"Replicated": null, "Global": {}}), Mode::Global);
    check(
        json!({"Replicated": null, "GlobalJob": {}}),
        Mode::GlobalJob,
    );
    reject(
        &json!({"Mode": {"Global": {}}}),
        "must specify only one service mode",
    );
    let replicas = |replicas: Value| json!({"Mode": {"Replicated": {"Replicas": replicas}}});
    reject(
        &replicas(json!(u64::MAX)),
        "Number of replicas must be non-negative",
    );
    reject(
        &replicas(json!(100_001)),
        "Number of replicas must not be more than 100000",
    );
    let job = json!({"Mode": {"Replicated": null, "ReplicatedJob": {}}});
    let mut with_update = job.clone();
    merge(&mut with_update, &json!({"UpdateConfig": {}}));
    reject(&with_update, "Jobs may not have an update config");
    let mut with_rollback = job;
    merge(&mut with_rollback, &json!({"RollbackConfig": {}}));
    reject(&with_rollback, "Jobs may not have a rollback config");
}

#[test]
fn type_errors_name_the_field() {
    let check = |changes: Value, detail: &str| {
        reject(
            &changes,
            &format!("invalid JSON: json: cannot unmarshal {detail}"),
        );
    };
    check(
        json!({"Name": 5}),
        "number into Go struct field ServiceSpec.Name of type string",
    );
    check(
        json!({"Mode": {"Replicated": {"Replicas": -1}}}),
        "number -1 into Go struct field ServiceSpec.Mode.Replicated.Replicas of type uint64",
    );
    check(
        container(&json!({"Env": "A=1"})),
        "string into Go struct field ServiceSpec.TaskTemplate.ContainerSpec.Env of type list",
    );
    check(
        container(&json!({"Sysctls": {"a": 1}})),
        "number into Go struct field ServiceSpec.TaskTemplate.ContainerSpec.Sysctls of type string",
    );
    let actual = |text: &str| {
        ServiceSpec::parse(text)
            .map_err(|error| error.message)
            .err()
    };
    assert_eq!(actual("{").as_deref(), Some("invalid JSON: unexpected EOF"));
    assert_eq!(
        actual("{}").as_deref(),
        Some("mismatched Runtime and *Spec fields")
    );
    assert_eq!(
        actual("null").as_deref(),
        Some("mismatched Runtime and *Spec fields")
    );
    let twice = r#"{"Name":"a","name":"b"}"#;
    assert_eq!(
        actual(twice).as_deref(),
        Some("invalid JSON: the field ServiceSpec.name is given twice")
    );
}

#[test]
fn invalid_values_are_rejected() {
    reject(
        &json!({"Name": "a b"}),
        "name must be valid as a DNS name component",
    );
    let update = |change: Value| json!({ "UpdateConfig": change });
    reject(
        &update(json!({"Delay": -1})),
        "TaskSpec: update-delay cannot be negative",
    );
    reject(
        &update(json!({"MaxFailureRatio": 1.5})),
        "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1",
    );
    reject(
        &update(json!({"FailureAction": "x"})),
        "unrecognized update failure action x",
    );
    reject(
        &update(json!({"Order": "x"})),
        "unrecognized update order x",
    );
    reject(
        &task(&json!({"RestartPolicy": {"Condition": "always"}})),
        "invalid RestartCondition: \"always\"",
    );
    reject(
        &task(&json!({"RestartPolicy": {"Delay": -1}})),
        "TaskSpec: restart-delay cannot be negative",
    );
    reject(
        &task(&json!({"Resources": {"Limits": {"NanoCPUs": 500_000}}})),
        "invalid cpu value 0.0005: Must be at least 0.001",
    );
    reject(
        &task(&json!({"Resources": {"Reservations": {"MemoryBytes": 100}}})),
        "invalid memory value 100: Must be at least 4MiB",
    );
    reject(
        &task(&json!({"Placement": {"Constraints": ["node.id=x"]}})),
        "constraint expected one operator from ==, !=",
    );
    reject(
        &task(&json!({"Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "zone"}}]}})),
        "invalid placement preference \"zone\": expected spread=node.labels.NAME or spread=engine.labels.NAME",
    );
    reject(
        &task(&json!({"Runtime": "plugin"})),
        "services with the runtime \"plugin\" are not supported: use the container runtime",
    );
}

#[test]
fn invalid_container_specs_are_rejected() {
    reject(
        &container(&json!({"Image": ""})),
        "ContainerSpec: image reference must be provided",
    );
    reject(
        &container(&json!({"Image": "Foo"})),
        "ContainerSpec: \"Foo\" is not a valid repository/tag",
    );
    reject(
        &container(&json!({"Healthcheck": {"Interval": 5}})),
        "ContainerSpec: Interval in HealthConfig cannot be less than 1ms",
    );
    let mounts = |mounts: Value| container(&json!({ "Mounts": mounts }));
    let tmpfs = json!({"Type": "tmpfs", "Target": "/a"});
    reject(
        &mounts(json!([tmpfs, tmpfs])),
        "ContainerSpec: duplicate mount point: /a",
    );
    reject(
        &mounts(json!([{"Type": "bind", "Source": "x", "Target": "/a"}])),
        "invalid bind mount source, must be an absolute path: x",
    );
    reject(&mounts(json!([{"Type": "x"}])), "invalid MountType: \"x\"");
    reject(
        &container(&json!({"Env": ["A={{.Foo}}"]})),
        "expanding env failed: expanding env \"A={{.Foo}}\": template: expansion:1:2: executing \"expansion\" at <.Foo>: \
         can't evaluate field Foo in type *template.Context",
    );
    let secret = |id: &str, target: &str| json!({"SecretID": id, "SecretName": "key", "File": {"Name": target}});
    let secrets = |secrets: Value| container(&json!({ "Secrets": secrets }));
    reject(
        &secrets(json!([secret("", "a")])),
        "malformed secret reference",
    );
    reject(
        &secrets(json!([secret("1", "")])),
        "malformed file secret reference, invalid target file name provided",
    );
    reject(
        &secrets(json!([secret("1", "a"), secret("2", "a")])),
        "secret references 'key' and 'key' have a conflicting target: 'a'",
    );
    reject(
        &secrets(json!([secret("1", "a"), secret("2", "/run/secrets/a")])),
        "'key' and 'key' have a conflicting target: '/run/secrets/a'",
    );
}

#[test]
fn published_ports_are_validated() {
    let ports = |ports: Value| json!({"EndpointSpec": {"Ports": ports}});
    let spec = parse(&ports(json!([
        {"TargetPort": 80, "PublishedPort": 8080, "Protocol": "TCP"},
        {"TargetPort": 81, "PublishedPort": 8080, "Protocol": "udp", "PublishMode": "host"},
    ])));
    let shown: Vec<_> = spec
        .ports
        .iter()
        .map(|port| (port.published, &*port.protocol, port.mode))
        .collect();
    assert_eq!(
        shown,
        [
            (8080, "tcp", PublishMode::Ingress),
            (8080, "udp", PublishMode::Host)
        ]
    );
    let port = json!({"TargetPort": 80, "PublishedPort": 8080});
    reject(
        &ports(json!([port, port])),
        "EndpointSpec: duplicate published ports provided",
    );
    reject(
        &ports(json!([{"TargetPort": 70_000}])),
        "TargetPort of a published port is 70000: the maximum is 65535",
    );
    reject(
        &json!({"EndpointSpec": {"Mode": "dnsrr", "Ports": [port]}}),
        "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
    );
    reject(
        &json!({"EndpointSpec": {"Mode": "x"}}),
        "invalid resolution mode: \"x\"",
    );
}

#[test]
fn name_and_mode_are_immutable() {
    let check = |new: Value, expected: Result<(), &str>| {
        let actual = parse(&json!({})).check_change(&parse(&new));
        assert_eq!(
            actual.map_err(|error| error.message),
            expected.map_err(str::to_owned)
        );
    };
    check(json!({"Mode": {"Replicated": {"Replicas": 7}}}), Ok(()));
    check(
        json!({"Name": "api"}),
        Err("renaming services is not supported"),
    );
    check(
        json!({"Mode": {"Replicated": null, "Global": {}}}),
        Err("service mode change is not allowed"),
    );
}

#[test]
fn tasks_are_replaced_if_they_would_differ() {
    let check = |old: Value, new: Value, expected: bool| {
        assert_eq!(
            replaces_tasks(&spec(&old), &spec(&new)),
            expected,
            "{old} {new}"
        );
    };
    let none = json!({});
    // Clients may send or omit empty values.
    check(
        none.clone(),
        container(
            &json!({"Env": null, "Labels": {}, "TTY": false, "Healthcheck": {"Interval": 0}, "Isolation": "default"}),
        ),
        false,
    );
    check(
        none.clone(),
        json!({"Labels": {"a": "b"}, "UpdateConfig": {}}),
        false,
    );
    check(
        none.clone(),
        json!({"Mode": {"Replicated": {"Replicas": 9}}}),
        false,
    );
    check(
        none.clone(),
        task(&json!({"Placement": {"Constraints": ["node.role==worker"]}})),
        false,
    );
    check(none.clone(), task(&json!({"ForceUpdate": 1})), true);
    check(
        none.clone(),
        container(&json!({"Image": "busybox:2"})),
        true,
    );
    check(none.clone(), container(&json!({"Labels": {"a": ""}})), true);
    check(none.clone(), container(&json!({"Init": false})), true);
    check(
        none.clone(),
        json!({"EndpointSpec": {"Ports": [{"TargetPort": 80}]}}),
        true,
    );
    check(
        none.clone(),
        json!({"EndpointSpec": {"Mode": "vip"}}),
        false,
    );
    check(
        none,
        json!({"Labels": {"com.flotilla.hostconfig": "{\"Privileged\":true}"}}),
        true,
    );
    let mount = |change: Value| {
        let mut mount = json!({"Type": "volume", "Source": "v", "Target": "/v"});
        merge(&mut mount, &change);
        container(&json!({"Mounts": [mount]}))
    };
    check(
        mount(json!({})),
        mount(json!({"ReadOnly": false, "VolumeOptions": {"NoCopy": false}})),
        false,
    );
    check(mount(json!({})), mount(json!({"ReadOnly": true})), true);
}

proptest! {
    #[test]
    fn mutated_specs_do_not_panic(text in "[\\[\\]{}\",:0a/.-]{0,30}", at in 0_usize..900) {
        let mut broken = spec(&json!({
            "Labels": {"a": "b"}, "EndpointSpec": {"Ports": [{"TargetPort": 80}]}, "UpdateConfig": {"Delay": 1},
            "TaskTemplate": {
                "Resources": {"Limits": {"NanoCPUs": 1_000_000}}, "Networks": [{"Target": "a"}],
                "ContainerSpec": {
                    "Env": ["A={{.Task.ID}}"], "Mounts": [{"Type": "volume", "Source": "v", "Target": "/v"}],
                    "Healthcheck": {"Test": ["CMD", "x"]}, "Privileges": {"Seccomp": {"Mode": "unconfined"}},
                },
            },
        }));
        broken.insert_str(at.min(broken.len()), &text);
        let _ = ServiceSpec::parse(&broken);
        let _ = crate::swarm::stored_spec::with_defaults(&broken);
        let _ = crate::swarm::stored_spec::for_version(&broken, crate::ApiVersion::new(1, 30));
    }
}
