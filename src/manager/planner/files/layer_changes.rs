//! Finds the files that only a container's writable layer has.
//!
//! **Invariant**: a response that cannot be read is an error, and never means that there are none.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;

/// Temporary, cache and log directories, and the files that an engine provides.
const DISPOSABLE_PATHS: [&str; 17] = [
    "/.dockerenv",
    "/dev",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/mtab",
    "/etc/resolv.conf",
    "/proc",
    "/run",
    "/sbin/docker-init",
    "/sys",
    "/tmp",
    "/usr/sbin/docker-init",
    "/var/cache",
    "/var/lock",
    "/var/log",
    "/var/run",
    "/var/tmp",
];
/// The names that such directories have elsewhere.
const DISPOSABLE_DIRECTORIES: [&str; 7] = [
    ".cache",
    "__pycache__",
    "cache",
    "log",
    "logs",
    "temp",
    "tmp",
];
/// The kind of change of a path that was deleted.
const DELETED: u8 = 2;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Change {
    path: String,
    kind: u8,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspect {
    mounts: Option<Vec<Mount>>,
    host_config: Option<HostConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Mount {
    destination: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    tmpfs: Option<BTreeMap<String, IgnoredAny>>,
}

/// Returns true if removing a container may lose data. The arguments are its engine's responses.
pub fn has_own_files(changes: &[u8], inspect: &[u8]) -> Result<bool, serde_json::Error> {
    let Some(changes) = serde_json::from_slice::<Option<Vec<Change>>>(changes)? else {
        return Ok(false);
    };
    let inspect: Inspect = serde_json::from_slice(inspect)?;
    // An engine creates missing mount points in the layer.
    let mounts = inspect.mounts.into_iter().flatten();
    let tmpfs = inspect.host_config.and_then(|it| it.tmpfs);
    let mount_points: Vec<String> = mounts
        .map(|it| it.destination)
        .chain(tmpfs.unwrap_or_default().into_keys())
        .collect();
    // It also lists the directories above each change.
    let parents: BTreeSet<&str> = changes
        .iter()
        .filter_map(|it| Some(it.path.rsplit_once('/')?.0))
        .collect();
    Ok(changes.iter().any(|change| {
        let path = change.path.as_str();
        let is_mount_point = |point: &String| point.trim_end_matches('/') == path;
        change.kind != DELETED
            && !parents.contains(path)
            && !is_disposable(path)
            && !mount_points.iter().any(is_mount_point)
    }))
}

fn is_disposable(path: &str) -> bool {
    let is_within = |top: &&str| {
        let rest = path.strip_prefix(*top);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let mut directories = path.rsplit('/').skip(1);
    DISPOSABLE_PATHS.iter().any(is_within)
        || directories.any(|name| DISPOSABLE_DIRECTORIES.contains(&name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_files_that_may_be_data_count() {
        let inspect =
            br#"{"Mounts":[{"Destination":"/srv/data"}],"HostConfig":{"Tmpfs":{"/scratch":""}}}"#;
        for (listed, expected) in [
            ("", false),
            ("1/note", true),
            ("0/etc 0/etc/passwd", true),
            ("0/etc 2/etc/motd", false),
            ("0/tmp 1/tmp/a 0/var 0/var/log 1/var/log/app.log", false),
            ("0/tmp 1/tmp/a 1/tmpfile", true),
            ("0/app 1/app/__pycache__ 1/app/__pycache__/a.pyc", false),
            ("0/app 1/app/log", true),
            ("1/srv 1/srv/data 1/scratch", false),
            ("1/srv 1/srv/data 1/srv/data.db", true),
            ("0/usr 0/usr/sbin 1/usr/sbin/docker-init", false),
        ] {
            let changes = listed.split_whitespace().map(|change| {
                let (kind, path) = change.split_at(1);
                json!({"Path": path, "Kind": kind.parse::<u8>().expect("a kind")})
            });
            let changes = serde_json::to_vec(&Vec::from_iter(changes)).expect("JSON");
            let found = has_own_files(&changes, inspect).ok();
            assert_eq!(found, Some(expected), "{listed}");
        }
        assert_eq!(has_own_files(b"null\n", inspect).ok(), Some(false));
        assert!(has_own_files(b"[{", inspect).is_err());
    }
}
