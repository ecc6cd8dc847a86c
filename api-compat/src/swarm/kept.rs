//! The text of a spec, as it is stored: what the client sent, with few changes.
//!
//! Source: moby 28.5.2 `daemon/server/router/swarm/helpers.go`, `daemon/cluster/services.go`; swarmkit `api/defaults`.
//!
//! **Invariant**: members that nobody here knows stay as they are.

use crate::error::ApiError;
use crate::json_edit::{Change, Edit, quote};
use crate::json_view::View;
use crate::version::ApiVersion;

use super::service_spec::{Mode, ServiceSpec};

/// The text of a new spec: with a name, labels and a mode, which all clients expect to find.
pub fn completed(text: &str, spec: &ServiceSpec, name: &str) -> Result<String, ApiError> {
    edited(text, |edit| {
        let root = edit.root();
        put(edit, root, "Name", &quote(name));
        if root.get_folded("Labels").is_none() {
            put(edit, root, "Labels", "{}");
        }
        // Replicas may be absent there, and clients crash without.
        put(edit, root, "Mode", &mode(spec.mode));
    })
}

fn mode(mode: Mode) -> String {
    match mode {
        Mode::Replicated { replicas } => format!(r#"{{"Replicated":{{"Replicas":{replicas}}}}}"#),
        Mode::Global => r#"{"Global":{}}"#.to_owned(),
        Mode::ReplicatedJob {
            max_concurrent,
            total,
        } => format!(
            r#"{{"ReplicatedJob":{{"MaxConcurrent":{max_concurrent},"TotalCompletions":{total}}}}}"#
        ),
        Mode::GlobalJob => r#"{"GlobalJob":{}}"#.to_owned(),
    }
}

/// Fields that came with a version of the API, by the object that they are in. An older client does not know what it sends.
const NEWER: [(u32, &[&str], &[&str]); 9] = [
    (40, &["TaskTemplate", "ContainerSpec"], &["Sysctls"]),
    (40, &["TaskTemplate", "Placement"], &["MaxReplicas"]),
    (
        41,
        &["TaskTemplate", "ContainerSpec"],
        &["CapabilityAdd", "CapabilityDrop", "Ulimits"],
    ),
    (41, &["TaskTemplate", "Resources", "Limits"], &["Pids"]),
    (
        44,
        &["TaskTemplate", "ContainerSpec", "Privileges"],
        &["Seccomp", "AppArmor", "NoNewPrivileges"],
    ),
    (
        44,
        &["TaskTemplate", "ContainerSpec", "Healthcheck"],
        &["StartInterval"],
    ),
    (46, &["TaskTemplate", "ContainerSpec"], &["OomScoreAdj"]),
    (
        46,
        &["TaskTemplate", "ContainerSpec", "Mounts", "TmpfsOptions"],
        &["Options"],
    ),
    (
        52,
        &["TaskTemplate", "Resources"],
        &["SwapBytes", "MemorySwappiness"],
    ),
];

/// The spec without fields that the client's version of the API does not have.
pub fn for_version(text: &str, version: ApiVersion) -> Result<String, ApiError> {
    let is_older = |minor: u32| version < ApiVersion::new(1, minor);
    let adjusted = edited(text, |edit| {
        for (minor, path, fields) in NEWER {
            let objects = along(edit.root(), path)
                .into_iter()
                .filter(|_| is_older(minor));
            for object in objects {
                edit.members(object, |name, _| {
                    match fields.iter().any(|field| field.eq_ignore_ascii_case(name)) {
                        true => Change::Drop,
                        false => Change::Keep,
                    }
                });
            }
        }
    })?;
    let mode = View::parse(adjusted.as_bytes())
        .ok()
        .and_then(|root| root.get_folded("Mode"));
    let is_job = mode.is_some_and(|mode| {
        ["ReplicatedJob", "GlobalJob"]
            .iter()
            .any(|job| mode.get_folded(job).is_some())
    });
    match is_job && is_older(41) {
        true => Err(ApiError::bad_parameter(
            "jobs need API version 1.41 or newer",
        )),
        false => Ok(adjusted),
    }
}

/// The objects at the end of a path. It goes through all elements of a list.
fn along<'a>(root: View<'a>, path: &[&str]) -> Vec<View<'a>> {
    let start = vec![root];
    path.iter().fold(start, |objects, field| {
        let next = objects
            .into_iter()
            .filter_map(|object| object.get_folded(field));
        let each = next.flat_map(|value| match value.is_array() {
            true => value.elements().collect(),
            false => vec![value],
        });
        each.collect()
    })
}

/// The networks of a spec, as the client named them.
pub fn networks(text: &str) -> Vec<String> {
    let root = View::parse(text.as_bytes()).ok();
    let networks = root.map(network_lists).unwrap_or_default();
    let targets = networks
        .into_iter()
        .filter_map(|network| network.get_folded("Target")?.str());
    targets.map(|target| target.into_owned()).collect()
}

/// The spec with ids in place of the names of networks, as engines keep them. `id` has the id for a name or an id.
pub fn with_network_ids(
    text: &str,
    id: impl Fn(&str) -> Result<String, ApiError>,
) -> Result<String, ApiError> {
    let mut result = Ok(());
    let edited = edited(text, |edit| {
        for network in network_lists(edit.root()) {
            let Some(target) = network.get_folded("Target") else {
                continue;
            };
            match id(&target.str().unwrap_or_default()) {
                Ok(id) => edit.replace(target, quote(&id)),
                Err(error) => result = Err(error),
            }
        }
    })?;
    result.map(|()| edited)
}

/// The spec without its attachments to these networks.
pub fn without_networks(text: &str, targets: &[String]) -> Result<String, ApiError> {
    edited(text, |edit| {
        let root = edit.root();
        let owners = root.get_folded("TaskTemplate").into_iter().chain([root]);
        let lists = owners.filter_map(|owner| owner.get_folded("Networks"));
        for list in lists.filter(View::is_array) {
            edit.elements(list, |network| {
                let target = network.get_folded("Target").and_then(|it| it.str());
                match target.is_some_and(|target| targets.iter().any(|one| *one == target)) {
                    true => Change::Drop,
                    false => Change::Keep,
                }
            });
        }
    })
}

fn network_lists(root: View<'_>) -> Vec<View<'_>> {
    let mut networks = along(root, &["TaskTemplate", "Networks"]);
    networks.extend(along(root, &["Networks"]));
    networks
}

/// The spec with another image, such as one with a digest.
pub fn with_image(text: &str, image: &str) -> Result<String, ApiError> {
    edited(text, |edit| {
        for container in along(edit.root(), &["TaskTemplate", "ContainerSpec"]) {
            put(edit, container, "Image", &quote(image));
        }
    })
}

/// The warning of a create or an update whose image no registry knows. Clients show its lines as they are.
pub fn digest_warning(image: &str) -> String {
    format!(
        "image {image} could not be accessed on a registry to record\nits digest. Each node will access {image} \
         independently,\npossibly leading to different nodes running different\nversions of the image.\n"
    )
}

/// The defaults that `insertDefaults` shows: where they belong, the member, and its value.
const DEFAULTS: [(&[&str], &str, &str); 15] = [
    (
        &["TaskTemplate", "ContainerSpec"],
        "StopGracePeriod",
        "10000000000",
    ),
    (&["TaskTemplate", "ContainerSpec"], "DNSConfig", "{}"),
    (&["TaskTemplate"], "Resources", "{}"),
    (
        &["TaskTemplate"],
        "RestartPolicy",
        r#"{"Condition":"any","Delay":5000000000,"MaxAttempts":0}"#,
    ),
    (&["TaskTemplate", "RestartPolicy"], "Delay", "5000000000"),
    (&["TaskTemplate"], "Placement", "{}"),
    (&[], "UpdateConfig", UPDATE),
    (&["UpdateConfig"], "FailureAction", "\"pause\""),
    (&["UpdateConfig"], "Monitor", "5000000000"),
    (&[], "RollbackConfig", UPDATE),
    (&["RollbackConfig"], "FailureAction", "\"pause\""),
    (&["RollbackConfig"], "Monitor", "5000000000"),
    (&["EndpointSpec"], "Mode", "\"vip\""),
    (&["EndpointSpec", "Ports"], "Protocol", "\"tcp\""),
    (&["EndpointSpec", "Ports"], "PublishMode", "\"ingress\""),
];
const UPDATE: &str = r#"{"Parallelism":1,"FailureAction":"pause","Monitor":5000000000,"MaxFailureRatio":0,"Order":"stop-first"}"#;

/// The spec with swarm mode's defaults where it says nothing.
pub fn with_defaults(text: &str) -> Result<String, ApiError> {
    edited(text, |edit| {
        for (path, name, value) in DEFAULTS {
            let objects = along(edit.root(), path).into_iter();
            for object in
                objects.filter(|object| object.is_object() && object.get_folded(name).is_none())
            {
                put(edit, object, name, value);
            }
        }
    })
}

fn edited(text: &str, change: impl FnOnce(&mut Edit<'_>)) -> Result<String, ApiError> {
    let invalid =
        |error: &dyn std::fmt::Display| ApiError::bad_parameter(format!("invalid JSON: {error}"));
    let mut edit = Edit::new(text.as_bytes()).map_err(|error| invalid(&error))?;
    change(&mut edit);
    String::from_utf8(edit.finish()).map_err(|error| invalid(&error))
}

/// Sets a member, whatever the case of its name.
fn put<'a>(edit: &mut Edit<'a>, object: View<'a>, name: &str, json: &str) {
    match object.member_folded(name) {
        Some(member) => edit.replace(member.value, json),
        None => edit.add(object, name, json),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_spec_has_what_clients_expect() {
        let check = |text: &str, expected: &str| {
            let spec = ServiceSpec::parse(text).expect("valid");
            assert_eq!(completed(text, &spec, "calm_fox").expect("JSON"), expected);
        };
        check(
            r#"{"New": 1.50,"TaskTemplate":{"ContainerSpec":{"Image":"a"}}}"#,
            r#"{"New": 1.50,"TaskTemplate":{"ContainerSpec":{"Image":"a"}},"Name":"calm_fox","Labels":{},"Mode":{"Replicated":{"Replicas":1}}}"#,
        );
        check(
            r#"{"name":"","labels":{"a":""},"mode":{"ReplicatedJob":{}},"TaskTemplate":{"ContainerSpec":{"Image":"a"}}}"#,
            r#"{"name":"calm_fox","labels":{"a":""},"mode":{"ReplicatedJob":{"MaxConcurrent":1,"TotalCompletions":1}},"TaskTemplate":{"ContainerSpec":{"Image":"a"}}}"#,
        );
    }

    #[test]
    fn an_old_client_knows_no_new_fields() {
        let text = r#"{"Mode":{"Global":{}},"TaskTemplate":{"ContainerSpec":{"Image":"a","sysctls":{"x":"1"},"OomScoreAdj":5,
            "Mounts":[{"TmpfsOptions":{"Mode":1,"Options":[["noexec"]]}},{"Type":"bind"}],"Healthcheck":{"Test":[],"StartInterval":1}}}}"#;
        let check = |minor: u32, gone: &[&str]| {
            let adjusted = for_version(text, ApiVersion::new(1, minor)).expect("JSON");
            for field in ["sysctls", "OomScoreAdj", "noexec", "StartInterval"] {
                assert_eq!(
                    adjusted.contains(field),
                    !gone.contains(&field),
                    "{minor} {field}"
                );
            }
            assert!(adjusted.contains(r#"{"Type":"bind"}"#));
        };
        check(51, &[]);
        check(46, &[]);
        check(45, &["OomScoreAdj", "noexec"]);
        check(43, &["OomScoreAdj", "noexec", "StartInterval"]);
        check(39, &["OomScoreAdj", "noexec", "StartInterval", "sysctls"]);
        let job = r#"{"Mode":{"GlobalJob":{}}}"#;
        assert!(for_version(job, ApiVersion::new(1, 41)).is_ok());
        assert!(for_version(job, ApiVersion::new(1, 40)).is_err());
    }

    #[test]
    fn networks_become_ids() {
        let text = r#"{"TaskTemplate":{"Networks":[{"Target":"front","Aliases":["a"]},{"Target":"back"}]}}"#;
        assert_eq!(networks(text), ["front", "back"]);
        let changed = with_network_ids(text, |name| Ok(format!("id-{name}"))).expect("known");
        assert_eq!(networks(&changed), ["id-front", "id-back"]);
        let unknown = with_network_ids(text, |name| {
            Err(ApiError::not_found(format!("network {name} not found")))
        });
        assert_eq!(
            unknown.map_err(|error| error.message),
            Err("network back not found".to_owned())
        );
    }

    #[test]
    fn defaults_stand_where_nothing_was_said() {
        let read = |text: &str| -> serde_json::Value {
            serde_json::from_str(&with_defaults(text).expect("JSON")).expect("JSON")
        };
        let shown = read(
            r#"{"TaskTemplate":{"ContainerSpec":{"Image":"a","DNSConfig":{"Search":["x"]}},"RestartPolicy":{"Condition":"none"}}}"#,
        );
        assert_eq!(
            shown["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"],
            10_000_000_000_u64
        );
        assert_eq!(
            shown["TaskTemplate"]["ContainerSpec"]["DNSConfig"]["Search"][0],
            "x"
        );
        assert_eq!(shown["TaskTemplate"]["RestartPolicy"]["Condition"], "none");
        assert_eq!(
            shown["TaskTemplate"]["RestartPolicy"]["Delay"],
            5_000_000_000_u64
        );
        assert_eq!(shown["UpdateConfig"]["Parallelism"], 1);
        let some = read(
            r#"{"UpdateConfig":{"Delay":1},"EndpointSpec":{"Ports":[{"TargetPort":1},{"Protocol":"udp"}]}}"#,
        );
        assert_eq!(some["UpdateConfig"]["Monitor"], 5_000_000_000_u64);
        assert_eq!(some["UpdateConfig"]["FailureAction"], "pause");
        assert_eq!(some["EndpointSpec"]["Mode"], "vip");
        let ports = &some["EndpointSpec"]["Ports"];
        let shown = [&ports[0], &ports[1]].map(|port| port["Protocol"].as_str());
        assert_eq!(shown, [Some("tcp"), Some("udp")]);
    }
}
