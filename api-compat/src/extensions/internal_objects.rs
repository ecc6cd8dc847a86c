//! Recognises the containers and images that Flotilla creates for its own use, and keeps its internal labels off user
//! containers.
//!
//! A container inherits every label of its image, and `docker commit` copies a container's labels into an image. So any
//! label can appear on any container.
//!
//! **Invariant**: no object counts as internal because of its labels alone.

use crate::containers::create::Body;
use crate::containers::list_item::ItemFields;
use crate::extensions::labels;
use crate::json::view::View;
use crate::system::event::Event;

/// The prefix of the names of switch containers.
pub const SWITCH_NAME_PREFIX: &str = "flotilla-switch-";
/// The repository of switch images, with the colon before the tag.
pub const SWITCH_IMAGE_PREFIX: &str = "flotilla-switch:";

/// The name of the bridge through which a node publishes the ports of tasks whose own networks are all internal.
pub const INGRESS_BRIDGE: &str = "flotilla-ingress";

/// The value of [`labels::SWITCH`] on the short-lived container that measures a node's disks.
pub const DISK_CHECK: &str = "disk-check";

/// The prefix of the volumes with which a cluster asks whether another one manages an engine.
const CLAIM_PREFIX: &str = "flotilla-claim-";

/// The labels that change how a managed container is routed to, restarted or resolved. An empty value means unset.
const RESERVED: [&str; 9] = [
    labels::FILES,
    labels::INGRESS,
    labels::INGRESS_SPEC,
    labels::NAMES,
    labels::RESTART,
    labels::SERVICE_ID,
    labels::SOCKETS,
    labels::SOCKET_BINDS,
    labels::TEAM,
];
/// The events that a container can have without ever being started.
const HELPER_EVENTS: [&str; 4] = ["create", "destroy", "archive-path", "extract-to-dir"];
/// Size limit of an image without files. containerd's image store counts its manifest and its root directory.
const EMPTY_IMAGE_MAX_BYTES: i64 = 64 << 10;

/// Returns true for a helper: a container that is never started, through which a manager reads and writes volumes.
pub fn is_helper(container: View<'_>) -> bool {
    let label = container.at(&["Labels", labels::HELPER]);
    if !label.and_then(|id| id.str()).is_some_and(|id| is_id(&id)) {
        return false;
    }
    let item = ItemFields::of(container);
    // The image's entrypoint comes first.
    let command = container.text_of("Command");
    item.network_mode == "none"
        && command.rsplit(' ').next() == Some("-")
        && matches!(&*item.state, "created" | "removing" | "dead")
}

/// Returns true for any container through which a manager reaches a node's files. Those that run have the labels of a disk check.
pub fn is_for_files(container: View<'_>) -> bool {
    is_helper(container) || is_disk_check(&ItemFields::of(container))
}

/// Returns true if the event may be a helper's. Events lack most of what [`is_helper`] checks, so the caller must also
/// rule out the containers that it knows.
pub fn may_be_helper_event(event: &Event<'_>) -> bool {
    let image = event.attribute("image").unwrap_or_default();
    event.kind == "container"
        && event.attribute(labels::HELPER).is_some_and(is_id)
        && image.starts_with("sha256:")
        && HELPER_EVENTS.contains(&&*event.action)
}

/// Returns the name of the empty volume with which a cluster asks whether another one manages an engine.
pub fn claim_name(cluster: &str) -> String {
    format!("{CLAIM_PREFIX}{cluster}")
}

/// Returns true for the name of such a volume, of any cluster.
pub fn is_claim(volume: &str) -> bool {
    let cluster = volume.strip_prefix(CLAIM_PREFIX);
    cluster.is_some_and(|it| it.len() == 32 && it.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Request IDs have 32 characters, and task IDs 25.
fn is_id(text: &str) -> bool {
    matches!(text.len(), 25 | 32) && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns true for the switch of an overlay network, of any cluster.
///
/// An image cannot name a container, and whatever a client creates through a cluster has [`labels::ID`].
pub fn is_switch(name: &str, has_label: impl Fn(&str) -> bool) -> bool {
    name.trim_start_matches('/').starts_with(SWITCH_NAME_PREFIX)
        && has_label(labels::SWITCH)
        && !has_label(labels::ID)
}

/// [`is_switch`] for a list item.
pub fn is_switch_item(item: &ItemFields<'_>) -> bool {
    let has_label = |label: &str| item.label(label).is_some();
    item.names.iter().any(|name| is_switch(name, has_label))
}

/// [`is_switch`] for a container event.
pub fn is_switch_event(event: &Event<'_>) -> bool {
    let name = event.attribute("name").unwrap_or_default();
    is_switch(name, |label| match label {
        labels::ID => event.request().is_some(),
        _ => event.attribute(label).is_some(),
    })
}

/// Returns true for the list item of the container that measures a node's disks.
pub fn is_disk_check(item: &ItemFields<'_>) -> bool {
    item.label(labels::SWITCH) == Some(DISK_CHECK) && is_switch_item(item)
}

/// [`is_disk_check`] for an event.
pub fn is_disk_check_event(event: &Event<'_>) -> bool {
    event.attribute(labels::SWITCH) == Some(DISK_CHECK) && is_switch_event(event)
}

/// Removes the switch images from a list of images. Returns `None` if it has none.
pub fn without_switch_images(list: &[u8]) -> Option<String> {
    let images = View::parse(list).ok()?.elements();
    let (hidden, shown): (Vec<_>, Vec<_>) = images.partition(|image| is_switch_image(*image));
    let shown: Vec<_> = shown.iter().map(View::as_json).collect();
    (!hidden.is_empty()).then(|| format!("[{}]", shown.join(",")))
}

/// Returns true for the list item of a switch image: its label is a hash, and it has no other tag than that hash.
pub fn is_switch_image(image: View<'_>) -> bool {
    let Some(hash) = image
        .at(&["Labels", labels::SWITCH])
        .and_then(|it| it.str())
    else {
        return false;
    };
    let tags = image.get("RepoTags");
    let mut tags = tags
        .iter()
        .flat_map(View::elements)
        .filter_map(|tag| tag.str());
    let is_own = |tag: &str| {
        tag.starts_with("<none>") || tag.strip_prefix(SWITCH_IMAGE_PREFIX) == Some(&*hash)
    };
    hash.len() == 16
        && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
        && tags.all(|tag| is_own(&tag))
}

/// Returns true for the list item of an empty image that a manager imported, see [`labels::PLACEHOLDER_IMAGE`].
pub fn is_placeholder_image(image: View<'_>) -> bool {
    let Some(all) = image.get("Labels") else {
        return false;
    };
    all.text_of(labels::PLACEHOLDER_IMAGE) == "1"
        && all.members().count() == 1
        && image.int_of("Size") <= EMPTY_IMAGE_MAX_BYTES
}

/// Returns true if only the cluster may give a container this label.
pub fn is_reserved(label: &str) -> bool {
    RESERVED.contains(&label)
}

/// Returns the reserved labels that a container would inherit from the image with this list item, unless its create
/// request overrides them.
pub fn inherited(image: View<'_>, body: &mut Body<'_>) -> Vec<&'static str> {
    let image_labels = image.get("Labels");
    let own = body.edit().root().get_folded("Labels");
    let has = |all: Option<View<'_>>, label: &str| all.is_some_and(|all| all.get(label).is_some());
    let mut inherited = RESERVED.to_vec();
    inherited.retain(|label| has(image_labels, label) && !has(own, label));
    inherited
}

/// Empties the reserved labels in a client's create request, and returns those that had a value.
pub fn clear_reserved(body: &mut Body<'_>) -> Vec<&'static str> {
    let Some(given) = body.edit().root().get_folded("Labels") else {
        return Vec::new();
    };
    let mut cleared = Vec::new();
    for member in given.members() {
        let label = RESERVED.into_iter().find(|label| member.key == *label);
        let has_value = member.value.str().is_some_and(|text| !text.is_empty());
        if let Some(label) = label.filter(|_| has_value) {
            body.edit().replace(member.value, "\"\"");
            cleared.push(label);
        }
    }
    cleared
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn satisfies(predicate: fn(View<'_>) -> bool, item: &Value) -> bool {
        predicate(View::parse(item.to_string().as_bytes()).expect("JSON"))
    }

    #[test]
    fn label_alone_does_not_identify_a_helper() {
        let helper = json!({
            "Command": "/entrypoint.sh -", "State": "created", "HostConfig": {"NetworkMode": "none"},
            "Labels": {labels::HELPER: "0a".repeat(16)},
        });
        assert!(satisfies(is_helper, &helper));
        for (field, value) in [
            ("Command", json!("sleep 600")),
            ("State", json!("running")),
            ("HostConfig", json!({"NetworkMode": "bridge"})),
            ("Labels", json!({labels::HELPER: "true"})),
        ] {
            let mut other = helper.clone();
            other[field] = value;
            assert!(!satisfies(is_helper, &other), "{other}");
        }
    }

    #[test]
    fn switch_requires_name_prefix_and_no_request_id() {
        let check = |name: &str, all: &[&str]| is_switch(name, |label| all.contains(&label));
        assert!(check("/flotilla-switch-0a", &[labels::SWITCH]));
        assert!(!check("/web", &[labels::SWITCH]));
        assert!(!check("/flotilla-switch-0a", &[]));
        assert!(!check("/flotilla-switch-0a", &[labels::SWITCH, labels::ID]));
    }

    #[test]
    fn label_alone_does_not_hide_an_image() {
        let hash = "0123456789abcdef";
        for (label, tags, expected) in [
            (hash, json!([format!("flotilla-switch:{hash}")]), true),
            (hash, json!(["<none>:<none>"]), true),
            (hash, json!(["app:1"]), false),
            ("1", Value::Null, false),
        ] {
            let image = json!({"Labels": {labels::SWITCH: label}, "RepoTags": tags});
            assert_eq!(satisfies(is_switch_image, &image), expected, "{image}");
        }
        for (size, expected) in [(0, true), (9000, true), (2_000_000, false)] {
            let image = json!({"Labels": {labels::PLACEHOLDER_IMAGE: "1"}, "Size": size});
            assert_eq!(satisfies(is_placeholder_image, &image), expected, "{image}");
        }
    }

    #[test]
    fn clients_and_images_cannot_set_reserved_labels() {
        let request =
            json!({"Image": "a", "Labels": {"a": "b", labels::RESTART: "always"}}).to_string();
        let image = json!({"Labels": {labels::RESTART: "always", labels::INGRESS: "80:80/tcp"}})
            .to_string();
        let mut body = Body::parse(request.as_bytes()).expect("a body");
        let image = View::parse(image.as_bytes()).expect("JSON");
        assert_eq!(inherited(image, &mut body), [labels::INGRESS]);
        assert_eq!(clear_reserved(&mut body), [labels::RESTART]);
        let sent: Value = serde_json::from_slice(&body.finish()).expect("JSON");
        assert_eq!(sent["Labels"], json!({"a": "b", labels::RESTART: ""}));
    }
}
