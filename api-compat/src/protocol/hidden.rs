//! Removes the values that only admins and owners may see from error messages.
//!
//! Drivers quote their options in formats of their own, and an engine masks only `password=`. So none of a driver's text
//! is kept, except for a well-known cause.

use std::borrow::Cow;

/// Stands for a value that is not shown.
pub const HIDDEN: &str = "(hidden)";

/// The text after these may quote environment variables, or the options of a volume or log driver.
const QUOTING: [&str; 11] = [
    "failed to mount local volume",
    "error while mounting volume with options",
    "error parsing mount device url",
    "error resolving passed in network volume address",
    "VolumeDriver.Create",
    "VolumeDriver.Mount",
    "failed to initialize logging driver",
    "failed to create logger",
    "invalid environment variable",
    "expanding env failed",
    "expanding mounts failed",
];

/// The causes that are kept, as Go words them.
const CAUSES: [&str; 20] = [
    "connection refused",
    "connection reset by peer",
    "connection timed out",
    "device or resource busy",
    "host is down",
    "i/o timeout",
    "input/output error",
    "invalid argument",
    "network is unreachable",
    "no route to host",
    "no space left on device",
    "no such device",
    "no such file or directory",
    "no such host",
    "not a directory",
    "operation not permitted",
    "operation not supported",
    "permission denied",
    "protocol not supported",
    "read-only file system",
];

/// Returns an error message in the form that may be stored, logged or shown to others than the requesting client.
pub fn without_values(message: &str) -> Cow<'_, str> {
    let ends = QUOTING
        .iter()
        .filter_map(|words| Some(message.find(words)? + words.len()));
    let Some((kept, quoting)) = ends.min().map(|end| message.split_at(end)) else {
        return Cow::Borrowed(message);
    };
    let causes = CAUSES
        .iter()
        .filter_map(|cause| Some((quoting.rfind(cause)?, cause)));
    Cow::Owned(match causes.max() {
        Some((_, cause)) => format!("{kept}: {HIDDEN}: {cause}"),
        None => format!("{kept}: {HIDDEN}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_step_and_a_known_cause_remain() {
        for (message, expected) in [
            (
                "error while mounting volume '/v': failed to mount local volume: mount :/KEY:/v, flags: 0x1, data: \
                 name=admin,secret=KEY: no such device",
                "error while mounting volume '/v': failed to mount local volume: (hidden): no such device",
            ),
            (
                "failed to mount local volume: mount //a/b:/v, data: pass=a: i/o timeout\nKEY: permission denied",
                "failed to mount local volume: (hidden): permission denied",
            ),
            (
                "create v: VolumeDriver.Create: the token KEY has expired",
                "create v: VolumeDriver.Create: (hidden)",
            ),
            (
                "failed to initialize logging driver: dial unix /KEY: connect: no such file or directory",
                "failed to initialize logging driver: (hidden): no such file or directory",
            ),
            (
                "invalid environment variable: =KEY",
                "invalid environment variable: (hidden)",
            ),
            ("No such image: web", "No such image: web"),
            ("", ""),
        ] {
            assert_eq!(without_values(message), expected);
            assert_eq!(without_values(expected), expected);
        }
    }
}
