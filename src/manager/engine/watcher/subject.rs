//! Maps an event to the object that it affects.
//!
//! **Invariant**: an event that changes no list causes no refresh.

use api_compat::system::event::Event;

use super::Object;
use crate::host::ListKind;

/// The object that an event is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// No listed object.
    Nothing,
    /// A container. The event itself may carry data to record.
    Container,
    /// An image.
    Image,
    /// An object that only needs a refresh.
    Listed(Object),
}

/// Returns the object that an event affects.
pub(super) fn subject(event: &Event<'_>) -> Subject {
    let action = event.action.as_ref();
    match event.kind.as_ref() {
        "container" => Subject::Container,
        "network" => match (action, event.attribute("container")) {
            ("connect" | "disconnect", Some(member)) => match member.parse() {
                Ok(id) => Subject::Listed(Object::Container(id)),
                Err(_) => Subject::Nothing,
            },
            _ => Subject::Listed(Object::List(ListKind::Networks)),
        },
        "volume" if matches!(action, "mount" | "unmount") => Subject::Nothing,
        "volume" => Subject::Listed(Object::List(ListKind::Volumes)),
        "image" if matches!(action, "push" | "save") => Subject::Nothing,
        "image" => Subject::Image,
        _ => Subject::Nothing,
    }
}

/// Returns true if an engine sends the event before its lists show the change, because it saves its state later (moby
/// `daemon/pause.go`, `unpause.go`, `container_operations.go`).
pub(super) fn is_emitted_early(action: &str) -> bool {
    matches!(action, "pause" | "unpause" | "connect" | "disconnect")
}

/// Returns true if an action changes a container's list item. `kill` and `stop` do not, but the `die` beside them does.
pub(super) fn changes_list_item(action: &str) -> bool {
    matches!(
        action,
        "create" | "start" | "die" | "restart" | "pause" | "unpause" | "rename" | "update"
    ) || action.starts_with("health_status")
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::ContainerId;

    #[test]
    fn events_map_to_the_objects_they_change() {
        let id = ContainerId::from_bytes([5; 32]);
        let check = |kind: &str, action: &str, member: &str, expected: Subject| {
            let line = serde_json::json!({
                "Type": kind,
                "Action": action,
                "Actor": { "ID": "x", "Attributes": { "container": member } },
                "timeNano": 1,
            });
            let line = line.to_string();
            let event = Event::parse(line.as_bytes()).expect("an event");
            assert_eq!(subject(&event), expected, "{kind} {action}");
        };
        let member = id.to_string();
        let networks = Object::List(ListKind::Networks);
        check("container", "start", "", Subject::Container);
        check("image", "tag", "", Subject::Image);
        check("image", "save", "", Subject::Nothing);
        check(
            "volume",
            "create",
            "",
            Subject::Listed(Object::List(ListKind::Volumes)),
        );
        check("volume", "mount", &member, Subject::Nothing);
        check("network", "create", "", Subject::Listed(networks));
        check(
            "network",
            "connect",
            &member,
            Subject::Listed(Object::Container(id)),
        );
        check("network", "connect", "?", Subject::Nothing);
        check("daemon", "reload", "", Subject::Nothing);
    }
}
