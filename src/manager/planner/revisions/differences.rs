//! Describes what differs between two specs.
//!
//! **Invariant**: a description has no values besides images and numbers of replicas. The others may be secret.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::extensions::labels;
use api_compat::swarm::normalize;
use flotilla_model::history::shortened;
use serde_json::Value;

use super::{SavedService, SavedSpecs};

/// The values of a spec by their paths.
pub type Settings = BTreeMap<String, String>;

const REPLICAS: &str = "Mode.Replicated.Replicas";
/// The objects that contain the settings that users know by name.
const PARENTS: [&str; 4] = [
    "TaskTemplate.",
    "ContainerSpec.",
    "HostConfig.",
    "EndpointSpec.",
];

/// Describes the change of each service that differs.
pub fn by_service(before: &SavedSpecs, after: &SavedSpecs) -> BTreeMap<String, String> {
    let change = |name: &String| {
        let text = match (before.get(name), after.get(name)) {
            (Some(before), Some(after)) => describe(before, after),
            (None, _) => "created".to_owned(),
            (_, None) => "removed".to_owned(),
        };
        (!text.is_empty()).then(|| (name.clone(), text))
    };
    BTreeSet::from_iter(before.keys().chain(after.keys()))
        .into_iter()
        .filter_map(change)
        .collect()
}

/// Describes the change of one service. The text is empty if there is none.
pub fn describe(before: &SavedService, after: &SavedService) -> String {
    let mut parts = Vec::new();
    if before.version.hash != after.version.hash {
        parts.extend(image(before, after));
        parts.extend((before.uploads != after.uploads).then(|| "files".to_owned()));
        let [old, new] = [before, after].map(|saved| match saved.version.spec_version {
            Some(_) => settings(&normalize::service_spec_with_defaults(&saved.spec)),
            None => settings(&without_noise(&saved.spec)),
        });
        parts.extend(changed_settings(&old, &new));
        if parts.is_empty() {
            parts.push("configuration".to_owned());
        }
    }
    let [old, new] = [before, after].map(|saved| saved.version.containers.len());
    parts.extend((old != new).then(|| format!("replicas {old} → {new}")));
    shortened(&parts.join(", "))
}

/// Returns true if a description has only a number of replicas.
pub fn is_scaling(description: &str) -> bool {
    description.starts_with("replicas ") && !description.contains(',')
}

/// Returns the values in a spec. Each environment variable has a path of its own.
pub fn settings(spec: &str) -> Settings {
    let mut settings = Settings::new();
    flatten(
        "",
        &serde_json::from_str(spec).unwrap_or_default(),
        &mut settings,
    );
    settings
}

fn image(before: &SavedService, after: &SavedService) -> Option<String> {
    let short = |id: &str| {
        id.strip_prefix("sha256:")
            .map_or_else(|| id.to_owned(), |hex| format!("{hex:.12}"))
    };
    let [old, new] = [before, after].map(|saved| match saved.image.split_once('@') {
        Some((name, digest)) => (short(name), Some(short(digest))),
        None => (short(&saved.image), saved.image_id.as_deref().map(short)),
    });
    match (old, new) {
        ((old, _), (new, _)) if old != new => Some(format!("image {old} → {new}")),
        ((_, Some(old)), (_, Some(new))) if old != new => Some(format!("image {old} → {new}")),
        _ => None,
    }
}

fn changed_settings(old: &Settings, new: &Settings) -> BTreeSet<String> {
    let changed = old
        .keys()
        .chain(new.keys())
        .filter(|path| old.get(*path) != new.get(*path));
    let name = |path: &String| {
        let inner = PARENTS.iter().fold(&**path, |rest, parent| {
            rest.strip_prefix(parent).unwrap_or(rest)
        });
        Some(match inner.split_once('.').unwrap_or((inner, "")) {
            _ if path == REPLICAS => format!("replicas {} → {}", old.get(path)?, new.get(path)?),
            ("Image", _) | ("Placement", "Platforms") | ("Labels", labels::UPLOADS) => return None,
            ("Labels", label) if label.starts_with("com.docker.") || labels::is_hidden(label) => {
                return None;
            }
            ("Labels", label) => format!("label {label}"),
            ("Env", variable) => format!("variable {variable}"),
            ("Cmd" | "Args", _) => "command".to_owned(),
            ("Command", _) => "entrypoint".to_owned(),
            ("ForceUpdate", _) => "forced restart".to_owned(),
            (field, _) => words(field),
        })
    };
    changed.filter_map(name).collect()
}

/// Turns `RestartPolicy` into `restart policy`.
fn words(field: &str) -> String {
    let mut text = String::new();
    for letter in field.chars() {
        if letter.is_uppercase() && text.ends_with(char::is_lowercase) {
            text.push(' ');
        }
        text.push(letter);
    }
    text.to_lowercase()
}

/// Returns a create body without what differs between two creates from the same Compose file.
fn without_noise(body: &str) -> String {
    let mut body: Value = serde_json::from_str(body).unwrap_or_default();
    for path in [
        "/HostConfig/Binds",
        "/HostConfig/Mounts",
        "/HostConfig/ExtraHosts",
        "/HostConfig/Ulimits",
    ] {
        if let Some(value) = body.pointer_mut(path)
            && let Some(list) = value.as_array_mut()
        {
            list.retain(|mount| {
                mount["Type"] != "volume"
                    || mount["Source"]
                        .as_str()
                        .is_some_and(|name| !crate::view::is_anonymous(name))
            });
            list.sort_by_cached_key(Value::to_string);
            if list.is_empty() {
                value.take();
            }
        }
    }
    body.to_string()
}

fn flatten(path: &str, value: &Value, settings: &mut Settings) {
    match value {
        Value::Null => {}
        Value::Object(members) => {
            for (key, value) in members {
                flatten(
                    format!("{path}.{key}").trim_start_matches('.'),
                    value,
                    settings,
                );
            }
        }
        Value::Array(variables) if path.ends_with("Env") => {
            let pairs = variables
                .iter()
                .filter_map(Value::as_str)
                .map(|text| text.split_once('=').unwrap_or((text, "")));
            settings
                .extend(pairs.map(|(name, value)| (format!("{path}.{name}"), value.to_owned())));
        }
        Value::String(text) => drop(settings.insert(path.to_owned(), text.clone())),
        other => drop(settings.insert(path.to_owned(), other.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_are_named_without_their_values() {
        let anonymous = json!({"Type": "volume", "Source": "a".repeat(64), "Target": "/data"});
        for (old, new, expected) in [
            (
                json!({"Env": ["A=1", "KEY=old"]}),
                json!({"Env": ["KEY=new", "A=1"]}),
                "variable KEY",
            ),
            (
                json!({}),
                json!({"Cmd": ["--password=x"], "Labels": {"a.b": "x"}}),
                "command, label a.b",
            ),
            (
                json!({}),
                json!({"HostConfig": {"RestartPolicy": {"Name": "always"}}}),
                "restart policy",
            ),
            (
                json!({}),
                json!({"Labels": {labels::COMPOSE_REPLACE: "x"}, "HostConfig": {"Mounts": [anonymous]}}),
                "",
            ),
            (
                json!({"HostConfig": {"Binds": ["a:/a", "b:/b"]}}),
                json!({"HostConfig": {"Binds": ["b:/b", "a:/a"]}}),
                "",
            ),
        ] {
            let [old, new] = [old, new].map(|body| settings(&without_noise(&body.to_string())));
            assert_eq!(
                Vec::from_iter(changed_settings(&old, &new)).join(", "),
                expected
            );
        }
    }
}
