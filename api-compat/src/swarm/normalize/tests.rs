use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::swarm::file_spec::{FileSpec, Kind as FileKind};
use crate::swarm::service_spec::ServiceSpec;

/// Returns a spec with every field set, in canonical form.
fn full() -> Value {
    let file = json!({"Name": "f", "UID": "1", "GID": "2", "Mode": 256});
    let update = json!({"Parallelism": 2, "Delay": 1, "FailureAction": "continue", "Monitor": 2,
        "MaxFailureRatio": 0.1, "Order": "start-first"});
    let mounts = json!([
        {"Type": "bind", "Source": "/a", "Target": "/a", "ReadOnly": true, "BindOptions": {"Propagation": "rslave",
            "NonRecursive": true, "CreateMountpoint": true, "ReadOnlyNonRecursive": true, "ReadOnlyForceRecursive": true}},
        {"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": {"NoCopy": true, "Labels": {"l": ""},
            "Subpath": "s", "DriverConfig": {"Name": "local", "Options": {"o": "x"}}}},
        {"Type": "image", "Source": "i", "Target": "/i", "ImageOptions": {"Subpath": "s"}},
        {"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": 1, "Mode": 448, "Options": [["noexec"]]}},
    ]);
    let privileges = json!({
        "CredentialSpec": {"Config": "", "File": "f", "Registry": ""},
        "SELinuxContext": {"Disable": true, "User": "u", "Role": "r", "Type": "t", "Level": "l"},
        "Seccomp": {"Mode": "custom", "Profile": "e30="}, "AppArmor": {"Mode": "disabled"}, "NoNewPrivileges": true,
    });
    let health = json!({"Test": ["CMD", "x"], "Interval": 1_000_000, "Timeout": 2_000_000, "StartPeriod": 3_000_000,
        "StartInterval": 4_000_000, "Retries": 2});
    let container = json!({
        "Image": "a", "Labels": {"c": "d"}, "Command": ["sh"], "Args": ["-c", ""], "Hostname": "h", "Env": ["A=1"],
        "Dir": "/d", "User": "u", "Groups": ["g"], "Privileges": privileges, "Init": false, "StopSignal": "KILL",
        "TTY": true, "OpenStdin": true, "ReadOnly": true, "Mounts": mounts, "StopGracePeriod": 0, "Healthcheck": health,
        "Hosts": ["10.0.0.1 db"], "DNSConfig": {"Nameservers": ["fe80::1%eth0"], "Search": ["s"], "Options": ["o"]},
        "Secrets": [{"File": file, "SecretID": "1", "SecretName": "s"}],
        "Configs": [{"File": file, "ConfigID": "2", "ConfigName": "c"}],
        "Isolation": "process", "Sysctls": {"s": "1"}, "CapabilityAdd": ["A"], "CapabilityDrop": ["B"],
        "Ulimits": [{"Name": "nofile", "Hard": 2, "Soft": 0}], "OomScoreAdj": -1,
    });
    let generic = json!([{"NamedResourceSpec": {"Kind": "k", "Value": "v"}},
        {"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}]);
    let task = json!({
        "ContainerSpec": container,
        "Resources": {"Limits": {"NanoCPUs": 1_000_000, "MemoryBytes": 5_000_000, "Pids": 3},
            "Reservations": {"NanoCPUs": 1_000_000, "MemoryBytes": 5_000_000, "GenericResources": generic}},
        "RestartPolicy": {"Condition": "none", "Delay": 0, "MaxAttempts": 1, "Window": 0},
        "Placement": {"Constraints": ["node.role==worker"], "MaxReplicas": 1,
            "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.z"}}],
            "Platforms": [{"Architecture": "amd64", "OS": "linux"}]},
        "Networks": [{"Target": "n", "Aliases": ["x"], "DriverOpts": {"o": "p"}}],
        "LogDriver": {"Name": "local", "Options": {"o": "p"}}, "ForceUpdate": 3, "Runtime": "container",
    });
    json!({
        "Name": "web", "Labels": {"a": ""}, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 0}},
        "UpdateConfig": update, "RollbackConfig": update,
        "EndpointSpec": {"Mode": "dnsrr",
            "Ports": [{"Name": "p", "Protocol": "udp", "TargetPort": 1, "PublishedPort": 2, "PublishMode": "host"}]},
    })
}

/// Rebuilds a value with the fields that `keep` accepts, in lower case. The maps of `full` have lower-case keys.
fn lower_case(value: &Value, keep: &mut impl FnMut(&str) -> bool) -> Value {
    match value {
        Value::Object(members) => {
            let mut kept = serde_json::Map::new();
            for (name, value) in members {
                if keep(name) {
                    kept.insert(name.to_lowercase(), lower_case(value, keep));
                }
            }
            Value::Object(kept)
        }
        Value::Array(items) => items.iter().map(|item| lower_case(item, keep)).collect(),
        other => other.clone(),
    }
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

fn with_container(fields: &str) -> String {
    format!(r#"{{"TaskTemplate":{{"ContainerSpec":{{"Image":"a",{fields}}}}}}}"#)
}

#[test]
fn every_field_is_returned_in_canonical_case() {
    let sent = lower_case(&full(), &mut |_| true).to_string();
    ServiceSpec::parse(&sent).expect("valid");
    assert_eq!(check(&sent), Ok(()));
    assert_eq!(parsed(&service_spec(&sent)), full());
}

#[test]
fn nulls_and_unknown_fields_are_dropped_and_defaults_added() {
    let sent = r#"{"name":"web","version":7,"Labels":null,"UpdateConfig":{"Monitor":0},"RollbackConfig":null,
        "endpointspec":{"ports":[{"targetport":80,"PublishedPort":null,"Protocol":"UDP"}]},
        "TaskTemplate":{"RestartPolicy":{},"ContainerSpec":{"Image":"a","Env":[],"TTY":false,"Later":1,
            "Mounts":[{"Target":"/a","Source":"/a","Consistency":"cached","BindOptions":{}}]}}}"#;
    let container = r#""ContainerSpec":{"Image":"a","Mounts":[{"Type":"bind","Source":"/a","Target":"/a"}],"Isolation":"default"}"#;
    let task = format!(
        r#"{container},"RestartPolicy":{{"Condition":"any","MaxAttempts":0}},"ForceUpdate":0"#
    );
    let expected = [
        r#"{"Name":"web","Labels":{},"TaskTemplate":{"#,
        &task,
        r#","Runtime":"container"},"Mode":{"Replicated":{"Replicas":1}},"#,
        r#""UpdateConfig":{"Parallelism":0,"FailureAction":"pause","MaxFailureRatio":0,"Order":"stop-first"},"#,
        r#""EndpointSpec":{"Mode":"vip","Ports":[{"Protocol":"udp","TargetPort":80,"PublishMode":"ingress"}]}}"#,
    ];
    assert_eq!(service_spec(sent), expected.concat());
    assert_eq!(task_spec(sent), format!("{{{task}}}"));
    let full = parsed(&service_spec_with_defaults(sent));
    assert_eq!(full["UpdateConfig"]["Monitor"], 5_000_000_000_u64);
    assert_eq!(full["RollbackConfig"]["Parallelism"], 1);
}

#[test]
fn deprecated_networks_are_also_in_the_task_template() {
    let normalized = parsed(&service_spec(r#"{"networks":[{"target":"n"}]}"#));
    assert_eq!(normalized["Networks"], json!([{"Target": "n"}]));
    assert_eq!(
        normalized["TaskTemplate"]["Networks"],
        normalized["Networks"]
    );
}

#[test]
fn invalid_values_are_rejected_and_never_returned() {
    for (fields, error, invalid) in [
        (
            r#""Mounts":[{"Target":"/a","ReadOnly":"yes"}]"#,
            "ServiceSpec.TaskTemplate.ContainerSpec.Mounts.ReadOnly of type bool",
            "yes",
        ),
        (
            r#""Secrets":[{"File":{"Mode":4294967296}}]"#,
            "of type uint32",
            "4294967296",
        ),
        (
            r#""DNSConfig":{"Nameservers":["dns.test","10.0.0.1"]}"#,
            r#"invalid DNS server "dns.test""#,
            "dns.test",
        ),
    ] {
        let sent = with_container(fields);
        let message = check(&sent).expect_err(fields).message;
        assert!(message.contains(error), "{message}");
        assert!(!service_spec(&sent).contains(invalid), "{fields}");
    }
}

#[test]
fn secret_data_may_have_line_breaks() {
    let spec = FileSpec::parse(FileKind::Secret, r#"{"name":"a","data":"YWJj\r\nZA==\n"}"#);
    assert_eq!(spec.expect("valid").data, b"abcd");
}

proptest! {
    #[test]
    fn resubmitting_an_inspected_spec_changes_nothing(keep in prop::collection::vec(prop::bool::weighted(0.8), 200)) {
        const REQUIRED: [&str; 16] = [
            "TaskTemplate", "ContainerSpec", "Image", "Type", "Source", "Target", "File", "Name", "SecretID", "SecretName",
            "ConfigID", "ConfigName", "TargetPort", "PublishMode", "Spread", "SpreadDescriptor",
        ];
        let mut keep = keep.into_iter();
        let mut keep = |name: &str| REQUIRED.contains(&name) || keep.next().unwrap_or(true);
        let sent = lower_case(&full(), &mut keep).to_string();
        let before = ServiceSpec::parse(&sent).expect("valid");
        for normalized in [service_spec(&sent), service_spec_with_defaults(&sent)] {
            prop_assert_eq!(&ServiceSpec::parse(&normalized).expect("valid"), &before);
            prop_assert_eq!(&service_spec(&normalized), &normalized);
        }
    }
}
