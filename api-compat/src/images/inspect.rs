//! Reads the fields of `GET /images/{name}/json` that image lists do not include.
//!
//! **Invariant**: a malformed response yields empty values, never an error.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::json::view::View;

/// Returns the image's ID, and its build time in Unix seconds.
pub fn identity(inspected: &[u8]) -> Option<(String, i64)> {
    let id = View::parse(inspected).ok()?.text_of("Id").into_owned();
    let created = created(inspected).map_or(0, Timestamp::as_second);
    id.starts_with("sha256:").then_some((id, created))
}

/// Returns the sub-second part of the build time in nanoseconds, or 0 if unknown.
pub fn built_nanos(inspected: &[u8]) -> i32 {
    created(inspected).map_or(0, Timestamp::subsec_nanosecond)
}

fn created(inspected: &[u8]) -> Option<Timestamp> {
    let view = View::parse(inspected).ok()?;
    view.text_of("Created").parse().ok()
}

/// Returns the image's operating system and architecture, or `None` if the image may have several platforms, as in
/// containerd's image store.
pub fn sole_platform(inspected: &[u8]) -> Option<(String, String)> {
    let view = View::parse(inspected).ok()?;
    let os = view.text_of("Os");
    let arch = view.text_of("Architecture");
    let is_known = !os.is_empty() && !arch.is_empty() && view.get("Descriptor").is_none();
    is_known.then(|| (os.into_owned(), arch.into_owned()))
}

/// Returns true if two engines describe the same image, whatever their kinds of image stores. Engines differ in the empty values
/// that they print.
pub fn is_same_image(one: &[u8], other: &[u8]) -> bool {
    const CONFIG: &str =
        "User ExposedPorts Env Entrypoint Cmd Volumes WorkingDir Labels StopSignal Healthcheck";
    let contents = |inspected: &[u8]| {
        let root: Value = serde_json::from_slice(inspected).ok()?;
        let layers = root["RootFS"]["Layers"].as_array()?.clone();
        let config = CONFIG.split(' ').map(|key| {
            let empty = [json!(null), json!(""), json!([]), json!({})];
            Some(root["Config"][key].clone()).filter(|value| !empty.contains(value))
        });
        Some((layers, created(inspected), Vec::from_iter(config)))
    };
    contents(one).is_some_and(|one| Some(one) == contents(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_known_by_its_layers_and_its_configuration() {
        let image = |layer: &str, config: Value| {
            json!({"RootFS": {"Layers": [layer]}, "Config": config}).to_string()
        };
        let one = image(
            "a",
            json!({"Cmd": ["sh"], "User": "", "Hostname": "builder"}),
        );
        for (other, is_same) in [
            (image("a", json!({"Cmd": ["sh"], "Labels": {}})), true),
            (image("b", json!({"Cmd": ["sh"]})), false),
            (image("a", json!({"Cmd": ["ash"]})), false),
        ] {
            assert_eq!(
                is_same_image(one.as_bytes(), other.as_bytes()),
                is_same,
                "{other}"
            );
        }
        assert!(!is_same_image(b"{}", b"{}"));
    }

    const BUILT: &str = r#"{"Id":"sha256:aa","Created":"1970-01-01T00:00:07.000000005Z","Os":"linux",
        "Architecture":"arm64"}"#;

    #[test]
    fn reads_fields_missing_from_lists() {
        let inspected = BUILT.as_bytes();
        assert_eq!(identity(inspected), Some(("sha256:aa".to_owned(), 7)));
        assert_eq!(built_nanos(inspected), 5);
        let arm = ("linux".to_owned(), "arm64".to_owned());
        assert_eq!(sole_platform(inspected), Some(arm));
    }

    #[test]
    fn missing_fields_yield_defaults() {
        let multi_platform =
            r#"{"Id":"sha256:aa","Os":"linux","Architecture":"arm64","Descriptor":{}}"#;
        assert_eq!(sole_platform(multi_platform.as_bytes()), None);
        assert_eq!(
            identity(multi_platform.as_bytes()),
            Some(("sha256:aa".to_owned(), 0))
        );
        for response in [
            "",
            "[]",
            r#"{"message":"No such image"}"#,
            r#"{"Config":null}"#,
        ] {
            let response = response.as_bytes();
            assert_eq!((identity(response), sole_platform(response)), (None, None));
            assert_eq!(built_nanos(response), 0);
        }
    }
}
