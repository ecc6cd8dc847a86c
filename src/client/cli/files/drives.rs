//! Translates between the paths of Windows and those that managers understand: `C:\shop\conf` becomes `/c/shop/conf`.
//!
//! Compose uses the same form with `COMPOSE_CONVERT_WINDOWS_PATHS`. On other systems, no path is changed.

use std::path::PathBuf;

use api_compat::extensions::labels::{COMPOSE_DIRECTORY, COMPOSE_FILES};
use bytes::Bytes;
use serde_json::Value;

/// Returns the path on this machine for a path in a manager's form.
pub(crate) fn native(path: &str) -> PathBuf {
    let translated = cfg!(windows).then(|| with_drive(path)).flatten();
    translated.unwrap_or_else(|| path.to_owned()).into()
}

/// Returns a path of this machine in a manager's form.
pub(crate) fn portable(path: &str) -> String {
    let translated = cfg!(windows).then(|| without_drive(path)).flatten();
    translated.unwrap_or_else(|| path.to_owned())
}

/// Translates the paths in the body of a container's create or in a service's spec. Invalid JSON is left to the manager.
pub(crate) fn portable_body(body: Bytes) -> Bytes {
    let json = cfg!(windows)
        .then(|| serde_json::from_slice(&body).ok())
        .flatten();
    json.map_or(body, |mut json: Value| {
        translate(&mut json);
        json.to_string().into()
    })
}

fn translate(json: &mut Value) {
    let replace = |value: Option<&mut Value>| {
        if let Some(Value::String(text)) = value
            && let Some(path) = without_drive(text)
        {
            *text = path;
        }
    };
    for bind in elements(json, "/HostConfig/Binds") {
        // The target and the options after the source have no backslashes.
        replace(Some(bind));
    }
    for list in ["/HostConfig/Mounts", "/TaskTemplate/ContainerSpec/Mounts"] {
        for mount in elements(json, list).filter(|it| it["Type"] == "bind") {
            replace(mount.get_mut("Source"));
        }
    }
    replace(json.pointer_mut(&format!("/Labels/{COMPOSE_DIRECTORY}")));
    if let Some(Value::String(list)) = json.pointer_mut(&format!("/Labels/{COMPOSE_FILES}")) {
        let files = list
            .split(',')
            .map(|it| without_drive(it).unwrap_or_else(|| it.to_owned()));
        *list = Vec::from_iter(files).join(",");
    }
    for service in elements(json, "/Services") {
        service.get_mut("Spec").map(translate);
    }
}

fn elements<'a>(
    json: &'a mut Value,
    pointer: &str,
) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    json.pointer_mut(pointer)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

fn without_drive(path: &str) -> Option<String> {
    let (drive, rest) = path.strip_prefix(r"\\?\").unwrap_or(path).split_once(':')?;
    (is_drive(drive) && rest.starts_with(['\\', '/']))
        .then(|| format!("/{}{}", drive.to_ascii_lowercase(), rest.replace('\\', "/")))
}

fn with_drive(path: &str) -> Option<String> {
    let path = path.strip_prefix('/')?;
    let (drive, rest) = path.split_once('/').unwrap_or((path, ""));
    is_drive(drive).then(|| format!("{}:/{rest}", drive.to_ascii_uppercase()))
}

fn is_drive(text: &str) -> bool {
    matches!(text.as_bytes(), [letter] if letter.is_ascii_alphabetic())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drive_letters_become_directories() {
        let body = |conf: &str, directory: &str, files: &str| {
            let mounts =
                json!([{"Type": "bind", "Source": conf}, {"Type": "volume", "Source": "c:/odd"}]);
            json!({
                "Env": [r"A=C:\a"],
                "HostConfig": {"Binds": [format!("{conf}:/conf:ro"), "data:/data", "/srv:/srv"], "Mounts": mounts},
                "Labels": {COMPOSE_DIRECTORY: directory, COMPOSE_FILES: files},
                "Services": [{"Spec": {"TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}}}],
            })
        };
        let mut json = body(
            r"C:\My shop\conf",
            "c:/My shop",
            r"C:\My shop\a.yaml,\\?\D:\b.yaml",
        );
        translate(&mut json);
        assert_eq!(
            json,
            body(
                "/c/My shop/conf",
                "/c/My shop",
                "/c/My shop/a.yaml,/d/b.yaml"
            )
        );
        assert_eq!(with_drive("/c/My shop").as_deref(), Some("C:/My shop"));
        assert_eq!(with_drive("/c").as_deref(), Some("C:/"));
        assert_eq!(with_drive("/srv/c"), None);
    }
}
