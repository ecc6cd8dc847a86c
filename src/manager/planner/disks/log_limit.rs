//! Limits the log of a new container. Engines let `json-file` logs grow without bound.
//!
//! **Invariant**: a limit of the container or of its engine is never overridden.

use api_compat::json::edit::Edit;
use api_compat::json::view::View as Json;
use flotilla_model::NodeId;
use flotilla_state::Cluster;

pub(super) const DRIVER: &str = "json-file";
const FILES: &str = r#""3""#;

/// Returns a create body with the cluster's limit, if it applies on this node.
pub fn with_log_limit(body: Vec<u8>, cluster: &Cluster, node: NodeId) -> Vec<u8> {
    let limited = || {
        let bytes = cluster.policy().monitoring.log_max_size?;
        let engine = cluster.disks(node).filter(|it| it.lacks_log_limit)?;
        limited(&body, bytes, engine.logs_json)
    };
    limited().unwrap_or(body)
}

pub(super) fn limited(body: &[u8], bytes: u64, is_default_driver: bool) -> Option<Vec<u8>> {
    let mut edit = Edit::new(body).ok()?;
    // Engines ignore the case of keys, so the path follows the client's spelling.
    let mut path = Vec::new();
    let mut value = Some(edit.root());
    let mut driver = String::new();
    for key in ["HostConfig", "LogConfig", "Config"] {
        if key == "Config" {
            let named = value.and_then(|it| it.get_folded("Type")?.str());
            driver = named.unwrap_or_default().into_owned();
        }
        let members = value.iter().flat_map(Json::members);
        let found = members.filter(|it| it.key.eq_ignore_ascii_case(key)).last();
        path.push(
            found
                .as_ref()
                .map_or_else(|| key.to_owned(), |it| it.key.to_string()),
        );
        value = found.map(|it| it.value);
        // Replacing a value of the wrong type would hide the engine's error.
        if value.is_some_and(|it| !it.is_object() && !it.is_null()) {
            return None;
        }
    }
    let is_json = driver == DRIVER || (driver.is_empty() && is_default_driver);
    let options = value.filter(Json::is_object);
    let has = |option| options.is_some_and(|it| it.get(option).is_some());
    if !is_json || has("max-size") {
        return None;
    }
    let size = format!("\"{}\"", size(bytes));
    match options {
        Some(options) => {
            edit.add(options, "max-size", &size);
            if !has("max-file") {
                edit.add(options, "max-file", FILES);
            }
        }
        None => {
            let path: Vec<_> = path.iter().map(String::as_str).collect();
            edit.set(
                &path,
                &format!(r#"{{"max-size":{size},"max-file":{FILES}}}"#),
            );
        }
    }
    Some(edit.finish())
}

fn size(bytes: u64) -> String {
    match bytes.is_multiple_of(1 << 20) {
        true => format!("{}m", bytes >> 20),
        false => bytes.to_string(),
    }
}
