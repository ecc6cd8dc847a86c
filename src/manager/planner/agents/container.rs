//! The container of an agent. It has the switch's labels, so it is hidden in the same way.
//!
//! **Invariant**: its create body holds no secret. The configuration follows on standard input.

use api_compat::extensions::internal_objects::SWITCH_NAME_PREFIX;
use api_compat::extensions::labels;
use flotilla_model::inventory::AgentId;
use flotilla_protocol::agent::Kind;
use flotilla_protocol::{keeper, sockets, tunnel};
use serde_json::{Value, json};

use crate::overlay::ENTRYPOINT;
use crate::sockets::host_directory;

/// What a keeper needs to read and write files of any owner, with their attributes, to see which files the
/// processes of containers have open, and to signal fenced processes and hooks.
const KEEPER_CAPABILITIES: &[&str] = &[
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "SETFCAP",
    "SYS_ADMIN",
    "SYS_PTRACE",
];

/// When its engine shuts down, a keeper renews its leases until their writers have stopped.
const KEEPER_STOP_SECONDS: u32 = 3600;

/// Returns the container's name, which keeps a repeated create from making a duplicate.
pub fn name(cluster: &str, AgentId { kind, generation }: AgentId) -> String {
    format!("{SWITCH_NAME_PREFIX}{kind}-{cluster:.8}-{generation}")
}

/// Returns the bind mount that the tunnel shares with the switches of encrypted networks.
pub fn tunnel_bind(cluster: &str) -> String {
    format!("/run/flotilla-tunnel-{cluster:.8}:{}", tunnel::DIRECTORY)
}

/// Returns the command that opens a link to the socket agent in whose container it runs.
pub fn link_command() -> [&'static str; 2] {
    [ENTRYPOINT, sockets::LINK_COMMAND]
}

/// Returns the body for `POST /containers/create`.
pub fn create_body(cluster: &str, image: &str, AgentId { kind, generation }: AgentId) -> Value {
    let (capabilities, binds) = match kind {
        // With user namespaces, another user owns the root file system.
        Kind::Ingress => (&["NET_BIND_SERVICE", "DAC_OVERRIDE"][..], Vec::new()),
        Kind::Tunnel => (tunnel::CAPABILITIES, vec![tunnel_bind(cluster)]),
        // With user namespaces, another user owns the directories that the engine has created.
        Kind::Sockets => (
            &["DAC_OVERRIDE", "FOWNER"][..],
            vec![format!(
                "{}:{}",
                host_directory(cluster),
                sockets::DIRECTORY
            )],
        ),
        Kind::Keeper => (
            KEEPER_CAPABILITIES,
            vec![
                format!("/:{}", keeper::HOST_DIRECTORY),
                format!(
                    "{}:{}",
                    keeper::own_volume(cluster),
                    keeper::STATE_DIRECTORY
                ),
            ],
        ),
    };
    let mut body = json!({
        "Image": image,
        "Cmd": [kind.name(), cluster, generation.to_string()],
        "Labels": {labels::SWITCH: kind.name(), labels::SWITCH_IMAGE: image, labels::CLUSTER: cluster},
        "OpenStdin": true,
        "StdinOnce": false,
        "HostConfig": {
            "NetworkMode": "host",
            "UsernsMode": "host",
            "RestartPolicy": {"Name": "always"},
            "CapDrop": ["ALL"],
            "CapAdd": capabilities,
            "Binds": binds,
            // SELinux would keep two containers from passing sockets to each other.
            "SecurityOpt": ["no-new-privileges", "label=disable"],
            "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m", "max-file": "1"}},
        },
    });
    if kind == Kind::Keeper {
        let host = &mut body["HostConfig"];
        // It finds the cgroups of containers through their processes.
        host["PidMode"] = json!("host");
        host["CgroupnsMode"] = json!("host");
        // Docker's AppArmor profile hides the open files of privileged containers.
        host["SecurityOpt"] = json!(["no-new-privileges", "label=disable", "apparmor=unconfined"]);
        // A report may contain the repository's key.
        host["LogConfig"] = json!({"Type": "none"});
        body["StopTimeout"] = json!(KEEPER_STOP_SECONDS);
    }
    body
}
