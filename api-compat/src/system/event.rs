//! Parses and filters engine events, and annotates them with their node.
//!
//! Source: moby 28.5.2 `daemon/events/filter.go` and `getEvents`, which hides `create` events of images from clients
//! below API 1.46.
//!
//! **Invariant**: an event keeps its engine's bytes, except for the attributes added and hidden.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::extensions::labels;
use crate::images::reference::ImageRef;
use crate::json::edit::{Change, Edit, quote};
use crate::json::view::{Malformed, View};
use crate::protocol::filters::Filters;
use crate::protocol::version::ApiVersion;

/// A line of an event stream.
#[derive(Debug, Clone)]
pub struct Event<'a> {
    root: View<'a>,
    /// `Actor.Attributes`, with the hidden labels.
    all_attributes: Option<View<'a>>,
    /// `Type`: container, image, network, …
    pub kind: Cow<'a, str>,
    /// `Action`, such as `start` or `exec_create: sh`.
    pub action: Cow<'a, str>,
    /// `Actor.ID`
    pub actor: Cow<'a, str>,
    /// `Actor.Attributes`, without the labels that clients must not see.
    pub attributes: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// `scope`: local or swarm.
    pub scope: Cow<'a, str>,
    /// `time` in Unix seconds.
    pub time: i64,
    /// `timeNano` in Unix nanoseconds.
    pub time_nanos: i64,
}

/// The node an event came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Origin<'a> {
    /// Attribute `node.name`.
    pub name: &'a str,
    /// Attribute `node.id`.
    pub id: &'a str,
    /// Attribute `node.addr`: address and port.
    pub addr: &'a str,
    /// Attribute `node.ip`.
    pub ip: &'a str,
}

/// Synthesises a container event from a list item, for containers whose engine is unreachable.
pub fn about_container(
    item: &[u8],
    action: &str,
    extra: &[(&str, &str)],
    time_nanos: i64,
) -> Result<Vec<u8>, Malformed> {
    let item = View::parse(item)?;
    let image = item.text_of("Image");
    let name = item
        .get("Names")
        .and_then(|names| names.elements().next()?.str());
    let name = name.unwrap_or_default();
    let labels = item.get("Labels");
    let labels: Vec<_> = labels.iter().flat_map(View::string_pairs).collect();
    let mut attributes: BTreeMap<&str, &str> = BTreeMap::new();
    attributes.extend(labels.iter().map(|(name, value)| (&**name, &**value)));
    attributes.extend([("image", &*image), ("name", name.trim_start_matches('/'))]);
    attributes.extend(extra.iter().copied());
    let id = item.text_of("Id");
    let event = serde_json::json!({
        "status": action,
        "id": id,
        "from": image,
        "Type": "container",
        "Action": action,
        "Actor": { "ID": id, "Attributes": attributes },
        "scope": "local",
        "time": time_nanos / 1_000_000_000,
        "timeNano": time_nanos,
    });
    Ok(event.to_string().into_bytes())
}

impl<'a> Event<'a> {
    /// Reads a line, with or without its line feed.
    pub fn parse(line: &'a [u8]) -> Result<Self, Malformed> {
        let root = View::parse(line)?;
        if !root.is_object() {
            let error: serde_json::Error = serde::de::Error::custom("event is not a JSON object");
            return Err(error.into());
        }
        let [kind, action, actor, scope, time, time_nanos] =
            root.get_many(["Type", "Action", "Actor", "scope", "time", "timeNano"]);
        let [id, attributes] = actor.map_or([None; 2], |it| it.get_many(["ID", "Attributes"]));
        let text = |value: Option<View<'a>>| value.and_then(|it| it.str()).unwrap_or_default();
        let number = |value: Option<View<'a>>| value.and_then(|it| it.i64()).unwrap_or_default();
        let pairs = attributes
            .iter()
            .flat_map(View::string_pairs)
            .filter(|(name, _)| !labels::is_hidden(name));
        Ok(Self {
            root,
            all_attributes: attributes,
            kind: text(kind),
            action: text(action),
            actor: text(id),
            attributes: pairs.collect(),
            scope: text(scope),
            time: number(time),
            time_nanos: number(time_nanos),
        })
    }

    /// Returns the value of an attribute.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| &**value)
    }

    /// Returns the ID of the request that created the event's container, if it came through a cluster. Clients must not
    /// see this label.
    pub fn request(&self) -> Option<Cow<'a, str>> {
        self.hidden_attribute(labels::ID)
    }

    /// Returns the team of the event's container. Clients must not see this label.
    pub fn team(&self) -> Option<Cow<'a, str>> {
        (self.kind == "container").then(|| self.hidden_attribute(labels::TEAM))?
    }

    fn hidden_attribute(&self, name: &str) -> Option<Cow<'a, str>> {
        self.all_attributes?.get(name)?.str()
    }

    /// Returns true if clients with this API version know such events.
    pub fn is_known_to(&self, version: ApiVersion) -> bool {
        version >= ApiVersion::new(1, 46) || self.kind != "image" || self.action != "create"
    }

    /// Returns true if the event passes the filters. As on an engine, a filter for one type of object applies to all
    /// events: `container=x` hides image events unless their ID or name begins with `x`.
    pub fn is_wanted(&self, filters: &Filters, origin: &Origin<'_>) -> bool {
        const OBJECTS: [&str; 8] = [
            "daemon",
            "container",
            "plugin",
            "volume",
            "network",
            "service",
            "secret",
            "config",
        ];
        self.matches_action(filters)
            && filters.exact_match("type", &self.kind)
            && filters.exact_match("scope", &self.scope)
            && OBJECTS
                .iter()
                .all(|object| self.matches_object(filters, object))
            && self.matches_image(filters)
            && (self.matches_object(filters, "node")
                || filters.exact_match("node", origin.name)
                || filters.exact_match("node", origin.id))
            && filters.match_labels("label", |name| self.visible_attribute(name, origin))
    }

    fn visible_attribute<'s>(&'s self, name: &str, origin: &'s Origin<'_>) -> Option<&'s str> {
        match name {
            "node.name" => Some(origin.name),
            "node.id" => Some(origin.id),
            "node.addr" => Some(origin.addr),
            "node.ip" => Some(origin.ip),
            name => self.attribute(name),
        }
    }

    /// Matches the action exactly, or by prefix if the filter names an action that has a suffix, such as `exec_create`.
    fn matches_action(&self, filters: &Filters) -> bool {
        let by_prefix = filters
            .get("event")
            .any(|e| matches!(e, "health_status" | "exec_create" | "exec_start"));
        match by_prefix {
            true => filters.fuzzy_match("event", &self.action),
            false => filters.exact_match("event", &self.action),
        }
    }

    fn matches_object(&self, filters: &Filters, object: &str) -> bool {
        !filters.contains(object)
            || filters.fuzzy_match(object, &self.actor)
            || filters.fuzzy_match(object, self.attribute("name").unwrap_or_default())
    }

    fn matches_image(&self, filters: &Filters) -> bool {
        if !filters.contains("image") {
            return true;
        }
        let name = if self.kind == "image" {
            "name"
        } else {
            "image"
        };
        let name = self.attribute(name).unwrap_or_default();
        [&self.actor, name].into_iter().any(|image| {
            filters.exact_match("image", image)
                || match ImageRef::parse(image) {
                    Ok(parsed) => filters.exact_match("image", &parsed.familiar_name()),
                    Err(_) => false,
                }
        })
    }

    /// Renders the line for clients, with a line feed: without the hidden labels, and with the node's attributes.
    /// `actor` replaces an ID that only the engine knows. It also replaces `id`, which repeats the actor for old
    /// clients.
    pub fn render(&self, origin: &Origin<'_>, actor: Option<&str>) -> Result<Vec<u8>, Malformed> {
        let mut edit = Edit::of(self.root);
        let root = edit.root();
        let added = [
            ("node.name", origin.name),
            ("node.id", origin.id),
            ("node.addr", origin.addr),
            ("node.ip", origin.ip),
        ];
        match self.all_attributes.filter(View::is_object) {
            Some(attributes) => {
                let is_reserved = |name: &str| {
                    labels::is_hidden(name) || added.iter().any(|(added, _)| *added == name)
                };
                edit.members(attributes, |name, _| {
                    if is_reserved(name) {
                        Change::Drop
                    } else {
                        Change::Keep
                    }
                });
                for (name, value) in added {
                    edit.add(attributes, name, &quote(value));
                }
            }
            None => {
                let pairs: Vec<_> = added
                    .iter()
                    .map(|(name, value)| format!("{}:{}", quote(name), quote(value)))
                    .collect();
                edit.set(
                    &["Actor", "Attributes"],
                    &format!("{{{}}}", pairs.join(",")),
                );
            }
        }
        if let Some(actor) = actor {
            let ids = [
                root.at(&["Actor", "ID"]),
                root.get("id")
                    .filter(|id| id.str().as_ref() == Some(&self.actor)),
            ];
            for id in ids.into_iter().flatten() {
                edit.replace(id, quote(actor));
            }
        }
        let mut line = edit.finish();
        while line.last().is_some_and(u8::is_ascii_whitespace) {
            line.pop();
        }
        line.push(b'\n');
        Ok(line)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: &str = concat!(
        r#"{"status":"start","id":"8dfa","from":"busybox:1","Type":"container","Action":"start","#,
        r#""Actor":{"ID":"8dfa","Attributes":{"com.flotilla.id":"i","image":"busybox:1","name":"web","tier":"a"}},"#,
        r#""scope":"local","time":1731000000,"timeNano":1731000000123456789}"#,
        "\n"
    );
    const PULL: &str = r#"{"Type":"image","Action":"pull","Actor":{"ID":"reg/a/b:2","Attributes":{"name":"reg/a/b"}},"scope":"local"}"#;
    const EXEC: &str = r#"{"Type":"container","Action":"exec_create: sh","Actor":{"ID":"8dfa"}}"#;
    const ORIGIN: Origin<'static> = Origin {
        name: "host1",
        id: "n1",
        addr: "192.0.2.7:2375",
        ip: "192.0.2.7",
    };

    #[test]
    fn non_objects_are_rejected() {
        for line in ["0", "null", "[]"] {
            assert!(Event::parse(line.as_bytes()).is_err(), "{line}");
        }
    }

    #[test]
    fn synthesises_event_from_list_item() {
        let item = r#"{"Id":"8dfa","Names":["/web"],"Image":"busybox:1","Labels":{"tier":"a","com.flotilla.id":"i"}}"#;
        let line = about_container(
            item.as_bytes(),
            "die",
            &[("exitCode", "137")],
            7_000_000_008,
        );
        let line = line.expect("an event");
        let event = Event::parse(&line).expect("reads back");
        assert_eq!(
            (&*event.kind, &*event.action, &*event.actor),
            ("container", "die", "8dfa")
        );
        assert_eq!((event.time, event.time_nanos), (7, 7_000_000_008));
        let attributes = ["tier", "image", "name", "exitCode", "com.flotilla.id"];
        let attributes = attributes.map(|name| event.attribute(name));
        assert_eq!(
            attributes,
            [Some("a"), Some("busybox:1"), Some("web"), Some("137"), None]
        );
    }

    #[track_caller]
    fn check(line: &str, filters: &str, expected: bool) {
        let event = Event::parse(line.as_bytes()).expect("an event");
        let filters = Filters::parse(filters).expect("filters");
        assert_eq!(
            event.is_wanted(&filters, &ORIGIN),
            expected,
            "{} {}",
            event.action,
            filters.to_json()
        );
    }

    #[test]
    fn filters_match_the_engine() {
        check(START, "", true);
        check(
            START,
            r#"{"type":["container"],"event":["start","stop"]}"#,
            true,
        );
        check(START, r#"{"event":["sta"]}"#, false);
        check(EXEC, r#"{"event":["exec_create"]}"#, true);
        check(EXEC, r#"{"event":["exec_create: sh"]}"#, true);
        check(START, r#"{"event":["exec_start","sta"]}"#, true);
        check(START, r#"{"container":["we"]}"#, true);
        check(START, r#"{"container":["8d"]}"#, true);
        check(START, r#"{"container":["db"]}"#, false);
        check(PULL, r#"{"container":["db"]}"#, false);
        check(START, r#"{"image":["busybox"]}"#, true);
        check(START, r#"{"image":["busybox:1"]}"#, true);
        check(START, r#"{"image":["busy"]}"#, false);
        check(PULL, r#"{"image":["reg/a/b"]}"#, true);
        check(START, r#"{"label":["tier=a"]}"#, true);
        check(START, r#"{"label":["com.flotilla.id"]}"#, false);
        check(START, r#"{"label":["node.name=host1"]}"#, true);
        check(START, r#"{"scope":["swarm"]}"#, false);
        check(START, r#"{"node":["host1"]}"#, true);
        check(START, r#"{"node":["host2"]}"#, false);
        check(START, r#"{"network":["x"]}"#, false);
    }

    #[test]
    fn rendered_event_includes_its_node() {
        let event = Event::parse(START.as_bytes()).expect("an event");
        let rendered =
            |actor| String::from_utf8(event.render(&ORIGIN, actor).expect("JSON")).expect("text");
        let expected = START.replace("\"com.flotilla.id\":\"i\",", "").replace(
            r#""tier":"a"}"#,
            r#""tier":"a","node.name":"host1","node.id":"n1","node.addr":"192.0.2.7:2375","node.ip":"192.0.2.7"}"#,
        );
        assert_eq!(rendered(None), expected);
        assert_eq!(rendered(Some("ours")), expected.replace("8dfa", "ours"));
        assert_eq!(event.time_nanos, 1_731_000_000_123_456_789);
        let bare = Event::parse(EXEC.as_bytes())
            .and_then(|event| event.render(&ORIGIN, None))
            .expect("JSON");
        assert!(
            bare.ends_with(b"\"node.ip\":\"192.0.2.7\"}}}\n"),
            "{}",
            String::from_utf8_lossy(&bare)
        );
    }

    #[test]
    fn image_create_is_hidden_from_old_clients() {
        let created = PULL.replace("pull", "create");
        let event = Event::parse(created.as_bytes()).expect("an event");
        assert!(
            event.is_known_to(ApiVersion::new(1, 46)) && !event.is_known_to(ApiVersion::new(1, 45))
        );
        assert!(
            Event::parse(PULL.as_bytes()).is_ok_and(|event| event.is_known_to(ApiVersion::MIN))
        );
    }

    proptest! {
        #[test]
        fn mutated_events_render_valid_json(cut in 0..START.len(), put in "[\\[\\]{}\",:0a]{0,3}") {
            let mut line = START.to_owned();
            line.replace_range(cut..(cut + put.len()).min(START.len()), &put);
            if let Ok(event) = Event::parse(line.as_bytes()) {
                let rendered = event.render(&ORIGIN, Some("x")).expect("well-formed");
                prop_assert!(View::parse(&rendered).is_ok());
            }
        }
    }
}
