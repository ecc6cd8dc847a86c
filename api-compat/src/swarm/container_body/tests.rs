use serde_json::{Value, json};

use super::*;

/// Returns the body for a task of a service with this spec.
fn body_of(
    spec: &Value,
    change: impl for<'a> FnOnce(&mut TaskContext<'a>),
) -> Result<Value, String> {
    let text = spec.to_string();
    let parsed = ServiceSpec::parse(&text).map_err(|error| error.message)?;
    let mut task = TaskContext {
        spec: &text,
        ports: &parsed.ports,
        service_id: "s1",
        service_name: "web",
        task_id: "t1",
        slot: Some(3),
        node: NodeFacts {
            address: None,
            id: "n1",
            hostname: "host1",
            architecture: "x86_64",
            os: "linux",
        },
        generic: &BTreeMap::new(),
    };
    change(&mut task);
    let body = create_body(&task).map_err(|rejected| rejected.0)?;
    Ok(serde_json::from_slice(&body).expect("JSON"))
}

fn read(json: &str) -> Value {
    serde_json::from_str(json).expect("JSON")
}

fn service(container: Value) -> Value {
    json!({"Name": "web", "TaskTemplate": {"ContainerSpec": container}})
}

#[test]
fn every_service_option_reaches_the_engine() {
    let spec = read(
        r#"{
        "Name": "web",
        "Labels": {"of": "service", "com.flotilla.resource.gpu": "1"},
        "EndpointSpec": {"Ports": [
            {"TargetPort": 80, "PublishedPort": 8080},
            {"TargetPort": 81, "PublishedPort": 8081, "PublishMode": "host", "Protocol": "udp"}
        ]},
        "TaskTemplate": {
            "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
            "Resources": {
                "Limits": {"NanoCPUs": 500000000, "MemoryBytes": 67108864, "Pids": 50},
                "Reservations": {"NanoCPUs": 100000000, "GenericResources": [
                    {"DiscreteResourceSpec": {"Kind": "ssd", "Value": 2}}
                ]}
            },
            "Networks": [{"Target": "front", "Aliases": ["www"], "DriverOpts": {"a": "b"}}],
            "ContainerSpec": {
                "Image": "busybox", "Command": ["sleep"], "Args": ["600"], "Labels": {"of": "container"},
                "Env": ["A={{.Service.Name}}.{{.Task.Slot}}", "B"], "Hostname": "{{.Node.Hostname}}", "Dir": "/tmp", "User": "1:1",
                "Groups": ["5"], "TTY": true, "OpenStdin": true, "ReadOnly": true, "StopSignal": "SIGINT",
                "StopGracePeriod": 2500000000, "Hosts": ["10.0.0.1 db main"], "Init": false,
                "DNSConfig": {"Nameservers": ["9.9.9.9"], "Search": ["x.org"], "Options": ["ndots:2"]},
                "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 2000000000, "Retries": 2},
                "Sysctls": {"net.ipv4.ip_forward": "1"}, "CapabilityAdd": ["CAP_NET_ADMIN"], "CapabilityDrop": ["CAP_CHOWN"],
                "Ulimits": [{"Name": "nofile", "Soft": 100, "Hard": 200}], "OomScoreAdj": 10,
                "Privileges": {
                    "SELinuxContext": {"User": "u"}, "Seccomp": {"Mode": "custom", "Profile": "e30="},
                    "AppArmor": {"Mode": "disabled"}, "NoNewPrivileges": true
                },
                "Mounts": [
                    {"Type": "volume", "Source": "v{{.Task.Slot}}", "Target": "/v", "VolumeOptions": {
                        "Labels": {"n": "{{.Node.ID}}"}, "DriverConfig": {"Name": "local", "Options": {"o": "{{.Task.ID}}"}}
                    }},
                    {"Type": "bind", "Source": "/etc", "Target": "/e", "ReadOnly": true, "BindOptions": {"Propagation": "rslave"}}
                ]
            }
        }
    }"#,
    );
    let expected = read(
        r#"{
        "Image": "busybox:latest", "Entrypoint": ["sleep"], "Cmd": ["600"],
        "Env": ["A=web.3", "B"], "Hostname": "host1", "WorkingDir": "/tmp", "User": "1:1",
        "Tty": true, "OpenStdin": true, "StopSignal": "SIGINT", "StopTimeout": 3,
        "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 2000000000, "Retries": 2},
        "ExposedPorts": {"80/tcp": {}, "81/udp": {}},
        "Labels": {
            "of": "container", "com.flotilla.resource.gpu": "1", "com.flotilla.resource.ssd": "2",
            "com.flotilla.ingress": "8080:80/tcp",
            "com.docker.swarm.node.id": "n1", "com.docker.swarm.service.id": "s1", "com.docker.swarm.service.name": "web",
            "com.docker.swarm.task": "", "com.docker.swarm.task.id": "t1", "com.docker.swarm.task.name": "web.3.t1"
        },
        "HostConfig": {
            "NanoCpus": 500000000, "Memory": 67108864, "PidsLimit": 50,
            "GroupAdd": ["5"], "ReadonlyRootfs": true, "Init": false,
            "ExtraHosts": ["db:10.0.0.1", "main:10.0.0.1"],
            "Dns": ["9.9.9.9"], "DnsSearch": ["x.org"], "DnsOptions": ["ndots:2"],
            "Sysctls": {"net.ipv4.ip_forward": "1"}, "CapAdd": ["CAP_NET_ADMIN"], "CapDrop": ["CAP_CHOWN"],
            "Ulimits": [{"Name": "nofile", "Soft": 100, "Hard": 200}], "OomScoreAdj": 10,
            "SecurityOpt": ["label=user:u", "seccomp={}", "apparmor=unconfined", "no-new-privileges=true"],
            "Mounts": [
                {"Type": "volume", "Source": "v3", "Target": "/v", "VolumeOptions": {
                    "Labels": {"n": "n1"}, "DriverConfig": {"Name": "local", "Options": {"o": "t1"}}
                }},
                {"Type": "bind", "Source": "/etc", "Target": "/e", "ReadOnly": true, "BindOptions": {"Propagation": "rslave"}}
            ],
            "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}},
            "NetworkMode": "front",
            "PortBindings": {"80/tcp": [{"HostPort": ""}], "81/udp": [{"HostPort": "8081"}]},
            "RestartPolicy": {"Name": "no"}
        },
        "NetworkingConfig": {"EndpointsConfig": {
            "front": {"Aliases": ["web", "tasks.web", "www"], "DriverOpts": {"a": "b"}}
        }}
    }"#,
    );
    assert_eq!(body_of(&spec, |_| {}).expect("a body"), expected);
}

#[test]
fn global_task_is_named_after_its_node() {
    let spec = service(json!({"Image": "a", "Env": ["S={{.Task.Slot}}"]}));
    let body = body_of(&spec, |task| task.slot = None).expect("a body");
    assert_eq!(body["Labels"]["com.docker.swarm.task.name"], "web.n1.t1");
    assert_eq!(body["Env"][0], "S=n1");
}

#[test]
fn unscheduled_task_uses_a_placeholder_node() {
    let mount =
        json!({"Type": "volume", "Source": "{{.Node.Hostname}}", "Target": "/{{.Node.ID}}"});
    let spec = service(json!({"Image": "a", "Mounts": [mount]}));
    let body = body_of(&spec, |task| task.node = NodeFacts::default()).expect("a body");
    assert_eq!(body["HostConfig"]["Mounts"][0]["Source"], "node");
}

#[test]
fn hostconfig_label_sets_extra_options() {
    let with_label = |label: &str| {
        let mut spec = service(json!({"Image": "a", "CapabilityAdd": ["CAP_CHOWN"]}));
        spec["Labels"] = json!({ "com.flotilla.hostconfig": label });
        body_of(&spec, |_| {})
    };
    let body =
        with_label(r#"{"Privileged":true,"capadd":["CAP_KILL"],"ShmSize":5}"#).expect("a body");
    assert_eq!(body["HostConfig"]["Privileged"], true);
    assert_eq!(
        body["HostConfig"]["CapAdd"],
        json!(["CAP_CHOWN", "CAP_KILL"])
    );
    assert_eq!(body["Labels"].get("com.flotilla.hostconfig"), None);
    let error = |label: &str| with_label(label).expect_err("refused");
    assert_eq!(
        error("x"),
        r#"the label com.flotilla.hostconfig: expected a JSON object, as in {"ShmSize":67108864}"#
    );
    assert_eq!(
        error(r#"{"binds":[]}"#),
        "the label com.flotilla.hostconfig: binds cannot be set there, because the service has options for it"
    );
}

#[test]
fn host_network_excludes_other_networks_and_ports() {
    let with = |targets: &[&str], ports: Value| {
        let mut spec = service(json!({"Image": "a"}));
        let networks: Vec<_> = targets
            .iter()
            .map(|target| json!({ "Target": target }))
            .collect();
        spec["TaskTemplate"]["Networks"] = json!(networks);
        spec["EndpointSpec"] = json!({ "Ports": ports });
        let body = body_of(&spec, |_| {})?;
        Ok::<_, String>(format!(
            "{} {}",
            body["HostConfig"]["NetworkMode"], body["NetworkingConfig"]["EndpointsConfig"]
        ))
    };
    assert_eq!(with(&["host"], json!([])).as_deref(), Ok(r#""host" {}"#));
    assert_eq!(
        with(&["bridge"], json!([])).as_deref(),
        Ok(r#""bridge" {"bridge":{}}"#)
    );
    assert_eq!(with(&[], json!([])).as_deref(), Ok(r#""" {}"#));
    let rejected = with(&["host"], json!([{"TargetPort": 80}])).expect_err("refused");
    assert_eq!(
        rejected,
        "a service on the network host cannot publish ports: remove the published ports"
    );
    let rejected = with(&["host", "front"], json!([])).expect_err("refused");
    assert_eq!(
        rejected,
        "a service on the network host cannot join other networks"
    );
}

#[test]
fn generic_resources_are_set_in_the_environment() {
    let text = service(json!({"Image": "a"})).to_string();
    let generic = [("gpu".to_owned(), "id1,id2".to_owned())].into();
    let task = TaskContext {
        spec: &text,
        ports: &[],
        service_id: "s1",
        service_name: "web",
        task_id: "t1",
        slot: Some(1),
        node: NodeFacts::default(),
        generic: &generic,
    };
    let body = create_body(&task).expect("a body");
    let body: Value = serde_json::from_slice(&body).expect("JSON");
    assert_eq!(body["Env"], json!(["DOCKER_RESOURCE_GPU=id1,id2"]));
}
