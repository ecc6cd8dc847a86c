//! Hides the values that may be secret from the responses to roles that only view.

use api_compat::extensions::labels;
use flotilla_model::ClientRole;
use serde_json::Value;

const HIDDEN: &str = "(hidden)";
/// What a reverse proxy does not need either.
const BEYOND_DISCOVERY: [&str; 10] = [
    "Args",
    "Binds",
    "Cmd",
    "Command",
    "Configs",
    "Entrypoint",
    "Healthcheck",
    "Log",
    "Mounts",
    "Secrets",
];

/// Hides environments, and the options of volume and log drivers, anywhere in an object of the Docker API.
pub fn redact(value: &mut Value, role: ClientRole) {
    walk(value, "", role == ClientRole::Discovery);
}

fn walk(value: &mut Value, parent: &str, is_discovery: bool) {
    if let Some(items) = value.as_array_mut() {
        return items
            .iter_mut()
            .for_each(|item| walk(item, parent, is_discovery));
    }
    let Some(members) = value.as_object_mut() else {
        return;
    };
    if is_discovery {
        members.retain(|name, _| {
            !BEYOND_DISCOVERY
                .iter()
                .any(|it| it.eq_ignore_ascii_case(name))
        });
    }
    let is_volume = members.contains_key("Mountpoint");
    for (name, member) in members {
        // A stored spec has its names as the client wrote them.
        match (parent, &*name.to_ascii_lowercase()) {
            // This label has the options of volume and log drivers too.
            (_, "labels" | "attributes") => member
                .get_mut(labels::HOST_CONFIG)
                .into_iter()
                .for_each(|it| *it = "{}".into()),
            (_, "env") => member
                .as_array_mut()
                .into_iter()
                .flatten()
                .for_each(hide_variable),
            ("driverconfig" | "logdriver", "options") | ("logconfig", "config") => {
                hide_values(member)
            }
            (_, "options") if is_volume => hide_values(member),
            // Further lines are from a container's output.
            ("updatestatus", "message") | ("status", "err") if is_discovery => {
                *member = member
                    .as_str()
                    .and_then(|text| text.lines().next())
                    .unwrap_or_default()
                    .into();
            }
            (_, "jointokens") => hide_values(member),
            (_, name) => walk(member, name, is_discovery),
        }
    }
}

fn hide_variable(entry: &mut Value) {
    let name = entry.as_str().and_then(|it| it.split_once('='));
    if let Some((name, _)) = name {
        *entry = format!("{name}={HIDDEN}").into();
    }
}

fn hide_values(map: &mut Value) {
    for (_, value) in map.as_object_mut().into_iter().flatten() {
        *value = HIDDEN.into();
    }
}
