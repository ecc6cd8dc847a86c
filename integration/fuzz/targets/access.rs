//! The input of access control: create bodies, grants, and the names of objects and built images. Each input is tried as
//! all of them. No body that is accepted from a team without grants gives access to a host.

#![cfg_attr(not(test), no_main)]

// The paths are explicit because tests include this file as a module.
#[path = "access/names.rs"]
mod names;
#[path = "access/owners.rs"]
mod owners;

use flotilla_model::Team;
use flotilla_planner::access::container::{Source, validate};
use flotilla_planner::sockets::with_socket_in;
use serde_json::Value;

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

pub(crate) fn check(input: &[u8]) {
    let team = Team::new("shop".parse().expect("a name"));
    if let Ok(text) = str::from_utf8(input) {
        names::check_grant(text);
        names::check_built_image(&team, text);
    }
    owners::check(&team, input);
    check_body(&team, input);
}

fn check_body(team: &Team, input: &[u8]) {
    let Ok(body) = validate(team, input, Source::Client) else {
        return;
    };
    let mut sent = body.clone();
    if body.to_string().contains("docker.sock") {
        // The directory is relative, so that only this one does not count as a path of the host.
        let Ok(scoped) = with_socket_in(body.to_string().as_bytes(), "scoped", &[]) else {
            return;
        };
        sent = serde_json::from_slice(&scoped).expect("JSON");
    }
    assert_eq!(host_access(&sent["HostConfig"]), None, "{body}");
    // Rescheduling creates a container from the result.
    let again = validate(team, body.to_string().as_bytes(), Source::Client);
    assert_eq!(again.ok().as_ref(), Some(&body));
}

/// Returns a field of a `HostConfig`, in a request or from an engine's inspect, that reaches the host or lifts a limit.
/// It shares no code with the policy.
pub(crate) fn host_access(host: &Value) -> Option<&'static str> {
    let list = |field: &str| host[field].as_array().into_iter().flatten();
    let texts = |field: &str| list(field).filter_map(Value::as_str);
    let is_set = |field: &&str| match &host[*field] {
        Value::Null => false,
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        other => *other != false && *other != "" && *other != 0,
    };
    let is_hosts = |path: &str| {
        path.starts_with('/') && !path.contains("localtime") && !path.contains("timezone")
    };
    let is_harmful_mount = |mount: &Value| {
        let options = &mount["VolumeOptions"]["DriverConfig"]["Options"];
        (mount["Type"] == "bind" && mount["Source"].as_str().is_some_and(is_hosts))
            || options.as_object().is_some_and(|it| !it.is_empty())
    };
    let is_powerful = |it: &str| {
        ["SYS_ADMIN", "NET_ADMIN", "SYS_MODULE", "ALL"]
            .iter()
            .any(|cap| it.to_uppercase().ends_with(cap))
    };
    let number = |field: &str| host[field].as_i64().unwrap_or_default();
    let never = "Privileged Devices DeviceCgroupRules DeviceRequests CgroupParent Cgroup Annotations StorageOpt \
                 OomKillDisable CpuRealtimeRuntime CpusetCpus UsernsMode UTSMode";
    let checks = [
        (
            "Binds",
            texts("Binds")
                .filter_map(|it| it.split_once(':'))
                .any(|it| is_hosts(it.0)),
        ),
        ("Mounts", list("Mounts").any(is_harmful_mount)),
        ("CapAdd", texts("CapAdd").any(is_powerful)),
        (
            "SecurityOpt",
            texts("SecurityOpt").any(|it| !it.starts_with("no-new-privileges")),
        ),
        (
            "MaskedPaths",
            host["MaskedPaths"].is_array() && list("MaskedPaths").next().is_none(),
        ),
        (
            "ReadonlyPaths",
            host["ReadonlyPaths"].is_array() && list("ReadonlyPaths").next().is_none(),
        ),
        ("LogConfig", host["LogConfig"]["Type"] == "syslog"),
        ("Memory", number("Memory") <= 0),
        ("PidsLimit", number("PidsLimit") <= 0),
        ("OomScoreAdj", number("OomScoreAdj") < 0),
    ];
    let shared = ["NetworkMode", "PidMode", "IpcMode"]
        .into_iter()
        .find(|field| host[*field] == "host");
    let failed = checks
        .into_iter()
        .find(|check| check.1)
        .map(|check| check.0);
    never.split(' ').find(is_set).or(shared).or(failed)
}
