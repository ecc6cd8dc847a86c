//! Rewrites engine errors to use the client's container reference instead of the ID that the engine received.

use api_compat::protocol::error::ApiError;

/// Prefixes after which an engine echoes the reference (moby `daemon/delete.go`, `stop.go`, `restart.go`, `kill.go`,
/// `attach.go`, `export.go`, `archive.go`). Elsewhere the engine writes the ID.
const NAME_PREFIXES: [&str; 10] = [
    "No such container: ",
    "removal of container ",
    "cannot remove container \"",
    "cannot stop container: ",
    "cannot kill container: ",
    "Cannot restart container ",
    "Error exporting container ",
    "Container ",
    "container ",
    " in container ",
];

/// Suffixes that identify an echoed reference if the prefix is just `container ` or `Container `.
const NAME_SUFFIXES: [&str; 3] = [
    " is paused, unpause the container before attach",
    " is paused, unpause the container before exec",
    " is restarting, wait until the container is running",
];

/// Replaces `id` with `reference` in errors that echo the requested name.
pub(crate) fn with_client_reference(error: ApiError, id: &str, reference: &str) -> ApiError {
    let Some((before, after)) = error.message.split_once(id) else {
        return error;
    };
    let repeats = NAME_PREFIXES.iter().any(|prefix| match *prefix {
        "Container " | "container " => before == *prefix && NAME_SUFFIXES.contains(&after),
        " in container " => {
            before.ends_with(" in container ") && before.starts_with("Could not find")
        }
        prefix => before == prefix,
    });
    if !repeats {
        return error;
    }
    ApiError {
        status: error.status,
        message: format!("{before}{reference}{after}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_echoed_references_are_rewritten() {
        let check = |message: &str, expected: &str| {
            let id = "a".repeat(64);
            let error = ApiError::conflict(message.replace("ID", &id));
            let expected = expected.replace("ID", &id);
            assert_eq!(with_client_reference(error, &id, "web").message, expected);
        };
        check("No such container: ID", "No such container: web");
        check(
            "cannot remove container \"ID\": container is running: stop the container before removing",
            "cannot remove container \"web\": container is running: stop the container before removing",
        );
        check(
            "cannot kill container: ID: container ID is not running",
            "cannot kill container: web: container ID is not running",
        );
        check(
            "Could not find the file /x in container ID",
            "Could not find the file /x in container web",
        );
        check("container ID is not running", "container ID is not running");
        check(
            "container ID is paused, unpause the container before attach",
            "container web is paused, unpause the container before attach",
        );
    }
}
