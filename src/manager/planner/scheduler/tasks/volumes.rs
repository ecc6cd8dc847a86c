//! Makes the volumes of a global service per-node. A single-node volume would prevent the other tasks from starting.
//!
//! **Invariant**: a volume kind set by the user is preserved.

use flotilla_model::KIND_LABEL;
use serde_json::{Map, Value, json};

/// Returns the body of a create whose named volumes belong to the container's node.
pub(crate) fn with_own_volumes(body: &[u8]) -> Option<Vec<u8>> {
    let mut body: Value = serde_json::from_slice(body).ok()?;
    let mounts = body.pointer_mut("/HostConfig/Mounts")?.as_array_mut()?;
    let is_named = |mount: &&mut Value| {
        let source = mount["Source"].as_str().unwrap_or_default();
        mount["Type"] == "volume" && !source.is_empty()
    };
    for mount in mounts.iter_mut().filter(is_named) {
        let labels = object(object(mount)?.entry("VolumeOptions").or_insert(Value::Null))?;
        let labels = object(labels.entry("Labels").or_insert(Value::Null))?;
        labels.entry(KIND_LABEL).or_insert(json!("per-node"));
    }
    serde_json::to_vec(&body).ok()
}

/// Returns the members of an object. `null` becomes an empty one.
fn object(value: &mut Value) -> Option<&mut Map<String, Value>> {
    if value.is_null() {
        *value = json!({});
    }
    value.as_object_mut()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_volumes_belong_to_their_node() {
        let check = |mount: Value, expected: Value| {
            let body = json!({"Image": "it", "HostConfig": {"Mounts": [mount]}}).to_string();
            let changed = with_own_volumes(body.as_bytes()).expect("changed");
            let changed: Value = serde_json::from_slice(&changed).expect("JSON");
            assert_eq!(changed["HostConfig"]["Mounts"][0], expected);
        };
        let own = json!({KIND_LABEL: "per-node"});
        check(
            json!({"Type": "volume", "Source": "data", "VolumeOptions": null}),
            json!({"Type": "volume", "Source": "data", "VolumeOptions": {"Labels": own}}),
        );
        let shared = json!({"Type": "volume", "Source": "data", "VolumeOptions": {"Labels": {KIND_LABEL: "shared"}}});
        check(shared.clone(), shared);
        let bind = json!({"Type": "bind", "Source": "/data"});
        check(bind.clone(), bind);
        assert_eq!(with_own_volumes(b"{}"), None);
    }
}
