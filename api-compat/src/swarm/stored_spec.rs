//! Edits stored service specs, which are the client's JSON with minimal changes.
//!
//! Source: moby 28.5.2 `daemon/server/router/swarm/helpers.go`, `daemon/cluster/services.go`; swarmkit `api/defaults`.
//!
//! **Invariant**: unknown members are preserved.

use crate::json::edit::{Change, Edit, quote};
use crate::json::view::View;
use crate::protocol::error::ApiError;
use crate::protocol::version::ApiVersion;

use super::file_spec::Kind;
use super::service_spec::{Mode, ServiceSpec};

/// Fills in the name, labels and mode of a new spec, which clients expect to be present.
pub fn completed(text: &str, spec: &ServiceSpec, name: &str) -> Result<String, ApiError> {
    edited(text, |edit| {
        let root = edit.root();
        edit.put(root, "Name", &quote(name));
        if root.get_folded("Labels").is_none() {
            edit.put(root, "Labels", "{}");
        }
        // The request may omit `Replicas`, and clients crash without it.
        edit.put(root, "Mode", &mode(spec.mode));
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

/// Fields that are ignored in requests from older clients: the API minor version that added them, the parent path and
/// the names.
const VERSIONED_FIELDS: [(u32, &[&str], &[&str]); 9] = [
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

/// Removes the fields that the client's API version does not support.
pub fn for_version(text: &str, version: ApiVersion) -> Result<String, ApiError> {
    let is_older = |minor: u32| version < ApiVersion::new(1, minor);
    let adjusted = edited(text, |edit| {
        for (minor, path, fields) in VERSIONED_FIELDS {
            let objects = objects_at(edit.root(), path)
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

/// Returns the objects at `path`, descending into every element of an array.
fn objects_at<'a>(root: View<'a>, path: &[&str]) -> Vec<View<'a>> {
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

/// Returns the networks of a spec, as the client named them.
pub fn networks(text: &str) -> Vec<String> {
    let root = View::parse(text.as_bytes()).ok();
    let networks = root.map(network_lists).unwrap_or_default();
    let targets = networks
        .into_iter()
        .filter_map(|network| network.get_folded("Target")?.str());
    targets.map(|target| target.into_owned()).collect()
}

/// Replaces network names with IDs, as engines do. `id` resolves a name or ID.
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

/// Removes the attachments to these networks.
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
    let mut networks = objects_at(root, &["TaskTemplate", "Networks"]);
    networks.extend(objects_at(root, &["Networks"]));
    networks
}

/// Points the references to secrets and configs at the IDs that their names have. Drops those for which `id` has none.
pub fn with_file_ids(
    text: &str,
    mut id: impl FnMut(Kind, &str) -> Option<String>,
) -> Result<String, ApiError> {
    edited(text, |edit| {
        for (kind, field) in [(Kind::Secret, "Secret"), (Kind::Config, "Config")] {
            let containers = objects_at(edit.root(), &["TaskTemplate", "ContainerSpec"]);
            let lists = containers
                .iter()
                .filter_map(|container| container.get_folded(&format!("{field}s")));
            for list in lists.filter(View::is_array) {
                edit.elements(list, |reference| {
                    let Some(name) = reference
                        .get_folded(&format!("{field}Name"))
                        .and_then(|name| name.str())
                    else {
                        return Change::Keep;
                    };
                    let Some(id) = id(kind, &name) else {
                        return Change::Drop;
                    };
                    let pointed = edited(reference.as_json(), |edit| {
                        edit.put(edit.root(), &format!("{field}ID"), &quote(&id))
                    });
                    pointed.map_or(Change::Keep, Change::Replace)
                });
            }
        }
    })
}

/// Returns the value of one of the service's own labels.
pub fn label(text: &str, name: &str) -> Option<String> {
    let all = View::parse(text.as_bytes()).ok()?.get_folded("Labels")?;
    Some(all.get(name)?.str()?.into_owned())
}

/// Sets one of the service's own labels, or removes it.
pub fn with_label(text: &str, name: &str, value: Option<&str>) -> Result<String, ApiError> {
    let mut all = ServiceSpec::parse(text)?.labels;
    all.remove(name);
    all.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    edited(text, |edit| {
        edit.put(edit.root(), "Labels", &serde_json::json!(all).to_string())
    })
}

/// Replaces the image, for example to pin its digest.
pub fn with_image(text: &str, image: &str) -> Result<String, ApiError> {
    edited(text, |edit| {
        for container in objects_at(edit.root(), &["TaskTemplate", "ContainerSpec"]) {
            edit.put(container, "Image", &quote(image));
        }
    })
}

/// Sets the counter whose change replaces all tasks.
pub fn with_force_update(text: &str, count: u64) -> Result<String, ApiError> {
    edited(text, |edit| {
        for task in objects_at(edit.root(), &["TaskTemplate"]) {
            edit.put(task, "ForceUpdate", &count.to_string());
        }
    })
}

/// Adds the placement constraints that the spec lacks.
pub fn with_constraints(text: &str, constraints: &[String]) -> Result<String, ApiError> {
    let mut all = ServiceSpec::parse(text)?.task.placement.constraints;
    let missing: Vec<_> = constraints
        .iter()
        .filter(|it| !all.contains(it))
        .cloned()
        .collect();
    if missing.is_empty() {
        return Ok(text.to_owned());
    }
    all.extend(missing);
    let all = serde_json::Value::from(all).to_string();
    edited(text, |edit| {
        for task in objects_at(edit.root(), &["TaskTemplate"]) {
            match task.get_folded("Placement") {
                Some(placement) => edit.put(placement, "Constraints", &all),
                None => edit.put(task, "Placement", &format!(r#"{{"Constraints":{all}}}"#)),
            }
        }
    })
}

/// Returns the warning for an image whose digest could not be resolved. Clients print it verbatim.
pub fn digest_warning(image: &str) -> String {
    format!(
        "image {image} could not be accessed on a registry to record\nits digest. Each node will access {image} \
         independently,\npossibly leading to different nodes running different\nversions of the image.\n"
    )
}

/// The defaults for `insertDefaults`: parent path, member name and value.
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

/// Fills unset fields with swarm mode's defaults.
pub fn with_defaults(text: &str) -> Result<String, ApiError> {
    edited(text, |edit| {
        for (path, name, value) in DEFAULTS {
            let objects = objects_at(edit.root(), path).into_iter();
            for object in
                objects.filter(|object| object.is_object() && object.get_folded(name).is_none())
            {
                edit.put(object, name, value);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_spec_has_name_labels_and_mode() {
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
    fn newer_fields_are_dropped_for_old_clients() {
        let text = r#"{"Mode":{"Global":{}},"TaskTemplate":{"ContainerSpec":{"Image":"a","sysctls":{"x":"1"},"OomScoreAdj":5,
            "Mounts":[{"TmpfsOptions":{"Mode":1,"Options":[["noexec"]]}},{"Type":"bind"}],"Healthcheck":{"Test":[],"StartInterval":1}}}}"#;
        let check = |minor: u32, removed: &[&str]| {
            let adjusted = for_version(text, ApiVersion::new(1, minor)).expect("JSON");
            for field in ["sysctls", "OomScoreAdj", "noexec", "StartInterval"] {
                assert_eq!(
                    adjusted.contains(field),
                    !removed.contains(&field),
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
    fn network_names_become_ids() {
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
    fn defaults_fill_unset_fields() {
        let read = |text: &str| -> serde_json::Value {
            serde_json::from_str(&with_defaults(text).expect("JSON")).expect("JSON")
        };
        let filled = read(
            r#"{"TaskTemplate":{"ContainerSpec":{"Image":"a","DNSConfig":{"Search":["x"]}},"RestartPolicy":{"Condition":"none"}}}"#,
        );
        assert_eq!(
            filled["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"],
            10_000_000_000_u64
        );
        assert_eq!(
            filled["TaskTemplate"]["ContainerSpec"]["DNSConfig"]["Search"][0],
            "x"
        );
        assert_eq!(filled["TaskTemplate"]["RestartPolicy"]["Condition"], "none");
        assert_eq!(
            filled["TaskTemplate"]["RestartPolicy"]["Delay"],
            5_000_000_000_u64
        );
        assert_eq!(filled["UpdateConfig"]["Parallelism"], 1);
        let some = read(
            r#"{"UpdateConfig":{"Delay":1},"EndpointSpec":{"Ports":[{"TargetPort":1},{"Protocol":"udp"}]}}"#,
        );
        assert_eq!(some["UpdateConfig"]["Monitor"], 5_000_000_000_u64);
        assert_eq!(some["UpdateConfig"]["FailureAction"], "pause");
        assert_eq!(some["EndpointSpec"]["Mode"], "vip");
        let ports = &some["EndpointSpec"]["Ports"];
        let filled = [&ports[0], &ports[1]].map(|port| port["Protocol"].as_str());
        assert_eq!(filled, [Some("tcp"), Some("udp")]);
    }
}
