//! Byte-level edits to one item of a container list.
//!
//! **Invariant**: the rest of the item is unchanged.

use serde::Deserialize;

/// Replaces the value of one of the item's Compose labels. Neither value may need escaping.
pub(super) fn with_label(item: &[u8], label: &str, value: &str) -> Vec<u8> {
    let label = format!("\"{label}\":\"");
    let Some(place) = memchr::memmem::find(item, label.as_bytes()) else {
        return item.to_vec();
    };
    let (before, rest) = item.split_at(place + label.len());
    let end = memchr::memchr(b'"', rest).unwrap_or_default();
    [before, value.as_bytes(), &rest[end..]].concat()
}

/// Returns true for the `User-Agent` of a docker CLI that treats names with a slash as links and omits them from
/// `docker ps`.
pub(super) fn hides_qualified_names(agent: &str) -> bool {
    let version = agent.strip_prefix("Docker-Client/");
    let major = version.and_then(|version| version.split('.').next()?.parse::<u32>().ok());
    major.is_some_and(|major| major >= 29)
}

/// Adds `/name` to an item whose only own name is `/node/name`. `None` if it needs none. No name contains a bracket or
/// an escape.
pub(super) fn with_bare_name(item: &[u8]) -> Option<Vec<u8>> {
    const NAMES: &[u8] = b"\"Names\":[";
    let start = memchr::memmem::find(item, NAMES)? + NAMES.len();
    let end = start + memchr::memchr(b']', &item[start..])?;
    let names = std::str::from_utf8(&item[start..end]).ok()?.split(',');
    let shortest = names.min_by_key(|name| name.matches('/').count())?;
    let (_node, name) = shortest.strip_prefix("\"/")?.split_once('/')?;
    Some([&item[..end], b",\"/", name.as_bytes(), &item[end..]].concat())
}

/// The sizes that an engine adds to an item on request.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Size {
    pub(super) id: String,
    #[serde(default)]
    size_rw: Option<i64>,
    #[serde(default)]
    size_root_fs: Option<i64>,
}

/// Inserts the sizes before the labels, as an engine does. No text inside the item can look like that place, because
/// its quotes would be escaped.
pub(super) fn with_size(item: &[u8], size: &Size) -> Vec<u8> {
    const PLACE: &[u8] = b",\"Labels\":";
    let place = memchr::memmem::find(item, PLACE).unwrap_or(item.len().saturating_sub(1));
    let sizes = [("SizeRw", size.size_rw), ("SizeRootFs", size.size_root_fs)];
    let sizes = sizes
        .into_iter()
        .filter_map(|(key, bytes)| Some((key, bytes?)));
    let mut sized = item[..place].to_vec();
    for (key, bytes) in sizes {
        sized.extend_from_slice(format!(",\"{key}\":{bytes}").as_bytes());
    }
    sized.extend_from_slice(&item[place..]);
    sized
}

#[cfg(test)]
mod tests {
    use api_compat::extensions::labels;

    use super::*;

    #[test]
    fn compose_image_label_is_replaced() {
        let check = |item: &str, expected: &str| {
            let actual = with_label(item.as_bytes(), labels::COMPOSE_IMAGE, "sha256:b");
            assert_eq!(String::from_utf8_lossy(&actual), expected);
        };
        check(
            r#"{"Labels":{"com.docker.compose.image":"sha256:a","x":"y"}}"#,
            r#"{"Labels":{"com.docker.compose.image":"sha256:b","x":"y"}}"#,
        );
        check(r#"{"Labels":{"x":"y"}}"#, r#"{"Labels":{"x":"y"}}"#);
    }

    #[test]
    fn a_qualified_name_gets_its_bare_form() {
        let names = |names: &str| {
            let item = with_bare_name(format!(r#"{{"Names":[{names}]}}"#).as_bytes())?;
            String::from_utf8(item).ok()
        };
        assert_eq!(
            names(r#""/n1/db/link","/n1/web""#).as_deref(),
            Some(r#"{"Names":["/n1/db/link","/n1/web","/web"]}"#)
        );
        assert_eq!(names(r#""/db/link","/web""#), None);
        assert_eq!(names(""), None);
        assert!(hides_qualified_names("Docker-Client/29.5.2 (linux)"));
        assert!(!hides_qualified_names("Docker-Client/28.5.2 (linux)"));
    }

    #[test]
    fn sizes_are_inserted_before_the_labels() {
        let size: Size =
            serde_json::from_str(r#"{"Id":"a","SizeRw":1,"SizeRootFs":2}"#).expect("sizes");
        let check = |item: &str, expected: &str| {
            let sized = with_size(item.as_bytes(), &size);
            assert_eq!(String::from_utf8_lossy(&sized), expected);
        };
        check(
            r#"{"Ports":[],"Labels":{}}"#,
            r#"{"Ports":[],"SizeRw":1,"SizeRootFs":2,"Labels":{}}"#,
        );
        check(
            r#"{"Ports":[]}"#,
            r#"{"Ports":[],"SizeRw":1,"SizeRootFs":2}"#,
        );
    }
}
