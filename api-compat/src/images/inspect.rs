//! Reads the fields of `GET /images/{name}/json` that image lists do not include.
//!
//! **Invariant**: a malformed response yields empty values, never an error.

use jiff::Timestamp;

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

#[cfg(test)]
mod tests {
    use super::*;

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
