//! Checks of a create request, with the engine's error messages.

use std::borrow::Cow;

use crate::json::view::View;
use crate::protocol::error::ApiError;

/// The engine's description of valid container names.
const NAME_CHARACTERS: &str = "[a-zA-Z0-9][a-zA-Z0-9_.-]";

/// The members that belong to the container's config. A body with none of them has no config.
pub(super) const CONFIG_FIELDS: [&str; 25] = [
    "Hostname",
    "Domainname",
    "User",
    "AttachStdin",
    "AttachStdout",
    "AttachStderr",
    "ExposedPorts",
    "Tty",
    "OpenStdin",
    "StdinOnce",
    "Env",
    "Cmd",
    "Healthcheck",
    "ArgsEscaped",
    "Image",
    "Volumes",
    "WorkingDir",
    "Entrypoint",
    "NetworkDisabled",
    "MacAddress",
    "OnBuild",
    "Labels",
    "StopSignal",
    "StopTimeout",
    "Shell",
];

/// Rejects a name that the engine would reject, with the engine's status 400 and message. One leading slash is allowed.
pub fn check_name(name: &str) -> Result<(), ApiError> {
    let bare = name.strip_prefix('/').unwrap_or(name).as_bytes();
    let allowed = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
    let valid = bare.len() >= 2 && bare[0].is_ascii_alphanumeric() && bare.iter().all(allowed);
    if valid {
        return Ok(());
    }
    let message = format!("Invalid container name ({name}), only {NAME_CHARACTERS} are allowed");
    Err(ApiError::bad_parameter(message))
}

/// Rejects a `Content-Type` that is not JSON, as the engine does on every call with a JSON body. A request without a
/// body (`Content-Length: 0`) needs none.
pub fn check_content_type(content_type: Option<&str>, has_body: bool) -> Result<(), ApiError> {
    let given = content_type.unwrap_or_default();
    let media_type = given.split(';').next().unwrap_or_default().trim();
    if (given.is_empty() && !has_body) || media_type.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    Err(ApiError::bad_parameter(if media_type.is_empty() {
        format!("malformed Content-Type header ({given}): mime: no media type")
    } else {
        format!("unsupported Content-Type header ({given}): must be 'application/json'")
    }))
}

/// Returns the error message for a body that is not JSON: Go's wording in the simple cases, else serde's.
pub fn syntax_error(body: &[u8], malformed: &crate::json::view::Malformed) -> String {
    // Go's decoder reads one value and only then notices that more follows.
    let mut values =
        serde_json::Deserializer::from_slice(body).into_iter::<serde::de::IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => "unexpected content after JSON".to_owned(),
        Some(Err(error)) if error.is_eof() => "invalid JSON: unexpected EOF".to_owned(),
        _ => match body.trim_ascii_start() {
            [first, ..]
                if first.is_ascii_graphic() && !b"\"'\\-[{tfn0123456789".contains(first) =>
            {
                let first = char::from(*first);
                format!("invalid JSON: invalid character '{first}' looking for beginning of value")
            }
            _ => format!("invalid JSON: {malformed}"),
        },
    }
}

/// Returns Go's error for a value that does not fit `target`, such as `value of type volume.CreateOptions`.
pub(crate) fn type_error(value: View<'_>, target: impl std::fmt::Display) -> ApiError {
    let kind = kind_of(value);
    ApiError::bad_parameter(format!(
        "invalid JSON: json: cannot unmarshal {kind} into Go {target}"
    ))
}

/// Returns Go's name for the type of a JSON value.
pub(crate) fn kind_of(value: View<'_>) -> &'static str {
    match value.as_json().as_bytes() {
        [b'[', ..] => "array",
        [b'{', ..] => "object",
        [b'"', ..] => "string",
        [b't' | b'f', ..] => "bool",
        _ => "number",
    }
}

/// Fails with Go's message if a field is present with another type.
pub(super) fn check_type(
    root: View<'_>,
    field: &str,
    kind: &str,
    go_type: &str,
) -> Result<(), ApiError> {
    let value = root.get_folded(field).filter(|value| !value.is_null());
    let Some(found) = value.map(kind_of).filter(|found| *found != kind) else {
        return Ok(());
    };
    Err(ApiError::bad_parameter(format!(
        "invalid JSON: json: cannot unmarshal {found} into Go struct field .{field} of type {go_type}"
    )))
}

/// Finds a field that occurs twice in one of the objects read here.
pub(super) fn duplicate_field<'a>(root: View<'a>) -> Option<Cow<'a, str>> {
    let host = root.get_folded("HostConfig");
    let networking = root.get_folded("NetworkingConfig");
    let host_field = |field| host.and_then(|host| host.get_folded(field));
    let mounts: Vec<_> = host_field("Mounts")
        .iter()
        .flat_map(View::elements)
        .collect();
    let options: Vec<_> = mounts
        .iter()
        .filter_map(|mount| mount.get_folded("VolumeOptions"))
        .collect();
    let drivers = options
        .iter()
        .filter_map(|options| options.get_folded("DriverConfig"));
    let ports = host_field("PortBindings");
    let bindings = ports
        .iter()
        .flat_map(View::members)
        .flat_map(|port| port.value.elements());
    let devices = host_field("DeviceRequests");
    let mut structs = [Some(root), host, networking, host_field("RestartPolicy")]
        .into_iter()
        .flatten()
        .chain(devices.iter().flat_map(View::elements))
        .chain(mounts.iter().copied())
        .chain(options.iter().copied())
        .chain(drivers)
        .chain(bindings);
    let endpoints = networking.and_then(|networking| networking.get_folded("EndpointsConfig"));
    let mut maps = [
        root.get_folded("Labels"),
        root.get_folded("ExposedPorts"),
        ports,
        endpoints,
    ]
    .into_iter()
    .flatten();
    structs
        .find_map(|object| object.repeated_field())
        .or_else(|| maps.find_map(|map| map.repeated_key()))
}
