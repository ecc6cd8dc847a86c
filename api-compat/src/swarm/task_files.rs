//! The paths of a task's secrets and configs, in its volume and in its container.
//!
//! All files of a task share one tmpfs volume. The files below `/run/secrets` are in one directory, which is mounted as
//! a whole so that they can be replaced while the task runs. Any other file has a mount of its own. So do all files if
//! something else is mounted at or below `/run/secrets`, because no mount point can be created in a read-only
//! directory.
//!
//! **Invariant**: no two files of a task have the same path.

use serde_json::{Value, json};

use super::container_spec::{ContainerSpec, FileReference};
use crate::extensions::labels::CLUSTER;
use crate::protocol::error::ApiError;
use crate::protocol::version::ApiVersion;

/// The first API version that supports volume subpaths.
pub const SINCE: ApiVersion = ApiVersion::new(1, 45);
/// The prefix of the volume name; the task ID follows.
const VOLUME_PREFIX: &str = "flotilla-files-";
/// The length of a task's ID.
const TASK_ID_LENGTH: usize = 25;

/// The directory of secrets in containers.
const SECRETS: &str = "/run/secrets/";
/// The directory of secrets in the volume.
const SECRETS_IN_VOLUME: &str = "secrets";
/// Mount options of the volume. As in swarm mode, a file can be executed if its mode allows that.
const OPTIONS: &str = "mode=0755,nosuid,nodev";

/// A file of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskFile<'a> {
    /// The secret or config, with owner and permissions.
    pub reference: &'a FileReference,
    /// True for a secret, false for a config.
    pub is_secret: bool,
    /// The absolute path in the container.
    pub target: String,
    /// The path in the volume, relative to its root.
    pub in_volume: String,
}

impl TaskFile<'_> {
    /// Returns true if a running container sees a new file at this path. A mount of a single file keeps the old one.
    pub fn is_replaceable(&self) -> bool {
        self.in_volume.starts_with(SECRETS_IN_VOLUME)
    }
}

/// Returns the files of a task, secrets first.
pub fn files(container: &ContainerSpec) -> Vec<TaskFile<'_>> {
    let secrets = container.secrets.iter().map(|file| (file, true));
    let configs = container.configs.iter().map(|file| (file, false));
    let all = secrets.chain(configs).enumerate();
    let has_directory = !has_mount_among_secrets(container);
    all.map(|(index, (reference, is_secret))| {
        let target = target(&reference.target, is_secret);
        let in_volume = match target.strip_prefix(SECRETS) {
            Some(rest) if has_directory => format!("{SECRETS_IN_VOLUME}/{rest}"),
            _ => format!("files/{index}"),
        };
        TaskFile {
            reference,
            is_secret,
            target,
            in_volume,
        }
    })
    .collect()
}

/// Returns true if the container needs a mount point at or below `/run/secrets`, other than that of the directory
/// itself.
fn has_mount_among_secrets(container: &ContainerSpec) -> bool {
    let mounts = container.mounts.iter();
    let mounts = mounts.map(|mount| target(&mount.target, false));
    let secrets = container.secrets.iter().map(|file| (file, true));
    let files = secrets.chain(container.configs.iter().map(|file| (file, false)));
    let files = files.map(|(file, is_secret)| target(&file.target, is_secret));
    let mut others = mounts.chain(files.filter(|path| !path.starts_with(SECRETS)));
    others.any(|path| is_within(&path, SECRETS))
}

/// Returns true if a path in a container is `directory` or lies below it. `/var/run` counts as `/run`, which it links
/// to in most images.
pub fn is_within(path: &str, directory: &str) -> bool {
    let resolved = |path: &str| {
        let path = format!("{}/", target(path, false).trim_end_matches('/'));
        match path.strip_prefix("/var/run/") {
            Some(rest) => format!("/run/{rest}"),
            None => path,
        }
    };
    resolved(path).starts_with(&resolved(directory))
}

/// Two files with the same path, if there are any.
pub(super) fn conflict<'a>(
    files: &'a [TaskFile<'a>],
) -> Option<(&'a TaskFile<'a>, &'a TaskFile<'a>)> {
    let mut by_target = std::collections::BTreeMap::new();
    files
        .iter()
        .find_map(|file| Some((by_target.insert(&file.target, file)?, file)))
}

/// Returns the name of a task's volume.
pub fn volume_of(task: &str) -> String {
    format!("{VOLUME_PREFIX}{task}")
}

/// Returns the task whose volume has this name, or `None` for all other volumes.
pub fn task_of(volume: &str) -> Option<&str> {
    let task = volume.strip_prefix(VOLUME_PREFIX)?;
    let is_id =
        task.len() == TASK_ID_LENGTH && task.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_id.then_some(task)
}

/// Adds the mounts for a task's files to a create request. The engine creates the volume along with the container.
pub fn with_mounts(
    body: &[u8],
    files: &[TaskFile<'_>],
    task: &str,
    cluster: &str,
) -> Result<Vec<u8>, ApiError> {
    let invalid = |reason: &dyn std::fmt::Display| ApiError::bad_parameter(reason.to_string());
    let mut body: Value = serde_json::from_slice(body).map_err(|error| invalid(&error))?;
    let host = body.get_mut("HostConfig").and_then(Value::as_object_mut);
    let host = host.ok_or_else(|| invalid(&"the body of a task has no HostConfig"))?;
    let existing = host.get("Mounts").and_then(Value::as_array).cloned();
    let mut all = existing.unwrap_or_default();
    // In swarm mode the service's own mount covers a file at the same path. A create request with both would be
    // rejected.
    let path = |mount: &Value| target(mount["Target"].as_str().unwrap_or_default(), false);
    let taken: Vec<_> = all.iter().map(path).collect();
    let file_mounts = mounts(files, &volume_of(task), cluster).into_iter();
    all.extend(file_mounts.filter(|mount| !taken.contains(&path(mount))));
    host.insert("Mounts".to_owned(), Value::Array(all));
    Ok(body.to_string().into_bytes())
}

fn mounts(files: &[TaskFile<'_>], volume: &str, cluster: &str) -> Vec<Value> {
    let mount = |target: &str, path: &str| {
        let mut mount = volume_mount(volume, target, cluster);
        mount["ReadOnly"] = json!(true);
        mount["VolumeOptions"]["Subpath"] = json!(path);
        mount
    };
    let directory = files.iter().find(|file| file.is_replaceable());
    let directory = directory.map(|_| mount(SECRETS.trim_end_matches('/'), SECRETS_IN_VOLUME));
    let others = files.iter().filter(|file| !file.is_replaceable());
    let others = others.map(|file| mount(&file.target, &file.in_volume));
    directory.into_iter().chain(others).collect()
}

/// Returns a mount of a task's entire files volume.
pub fn volume_mount(volume: &str, target: &str, cluster: &str) -> Value {
    json!({
        "Type": "volume",
        "Source": volume,
        "Target": target,
        "VolumeOptions": {
            "NoCopy": true,
            "Labels": {CLUSTER: cluster},
            "DriverConfig": {
                "Name": "local",
                "Options": {"type": "tmpfs", "device": "tmpfs", "o": OPTIONS},
            },
        },
    })
}

/// Returns the absolute path, without `.` and `..`.
fn target(target: &str, is_secret: bool) -> String {
    let base = if is_secret { SECRETS } else { "/" };
    let base = if target.starts_with('/') { "" } else { base };
    let mut parts = Vec::new();
    for part in base.split('/').chain(target.split('/')) {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::super::container_spec::Mount;
    use super::*;

    fn container(secrets: &[&str], configs: &[&str]) -> ContainerSpec {
        let read = |targets: &[&str]| {
            let targets = targets.iter().map(|target| FileReference {
                target: (*target).to_owned(),
                ..FileReference::default()
            });
            targets.collect()
        };
        ContainerSpec {
            secrets: read(secrets),
            configs: read(configs),
            ..ContainerSpec::default()
        }
    }

    #[test]
    fn secrets_share_one_mount_and_other_files_do_not() {
        let container = container(
            &["key", "../x", "a/./b", "/etc/tls"],
            &["conf", "/run/secrets/c"],
        );
        let files = files(&container);
        let paths: Vec<_> = files
            .iter()
            .map(|file| format!("{} {}", file.target, file.in_volume))
            .collect();
        assert_eq!(
            paths,
            [
                "/run/secrets/key secrets/key",
                "/run/x files/1",
                "/run/secrets/a/b secrets/a/b",
                "/etc/tls files/3",
                "/conf files/4",
                "/run/secrets/c secrets/c",
            ]
        );
        let task = "t".repeat(TASK_ID_LENGTH);
        let body = br#"{"HostConfig":{"Mounts":[{"Target":"/data"}]}}"#;
        let body = with_mounts(body, &files, &task, "c1").expect("a body");
        let body: Value = serde_json::from_slice(&body).expect("JSON");
        let mounts = body["HostConfig"]["Mounts"].as_array().expect("a list");
        let targets: Vec<_> = mounts.iter().map(|mount| &mount["Target"]).collect();
        assert_eq!(
            targets,
            ["/data", "/run/secrets", "/run/x", "/etc/tls", "/conf"]
        );
        let mount = &mounts[2];
        assert_eq!(mount["VolumeOptions"]["Subpath"], "files/1");
        assert_eq!(mount["ReadOnly"], true);
        assert_eq!(
            task_of(mount["Source"].as_str().expect("a name")),
            Some(&*task)
        );
        assert_eq!(task_of("flotilla-files-mine"), None);
        assert_eq!(conflict(&files), None);
    }

    #[test]
    fn another_mount_among_the_secrets_gives_each_file_its_own_mount() {
        let check = |mount: &str, config: &str, expected: &str| {
            let mut container = container(&["key"], &[config]);
            container.mounts.push(Mount {
                target: mount.to_owned(),
                ..Mount::default()
            });
            let body = json!({"HostConfig": {"Mounts": [{"Target": mount}]}}).to_string();
            let body = with_mounts(body.as_bytes(), &files(&container), "t", "c");
            let body: Value = serde_json::from_slice(&body.expect("a body")).expect("JSON");
            let mounts = body["HostConfig"]["Mounts"].as_array().expect("a list");
            let targets = mounts.iter().filter_map(|mount| mount["Target"].as_str());
            assert_eq!(targets.collect::<Vec<_>>().join(" "), expected);
        };
        check("/run", "/c", "/run /run/secrets /c");
        check("/run/secrets2", "/c", "/run/secrets2 /run/secrets /c");
        check("/run/secrets/", "/c", "/run/secrets/ /run/secrets/key /c");
        check("/run/secrets/a", "/c", "/run/secrets/a /run/secrets/key /c");
        check(
            "/var/run/secrets/a",
            "/c",
            "/var/run/secrets/a /run/secrets/key /c",
        );
        check(
            "/data",
            "/var/run/secrets/c",
            "/data /run/secrets/key /var/run/secrets/c",
        );
        check("/run/secrets/key", "/c", "/run/secrets/key /c");
        check("/c/", "/c", "/c/ /run/secrets");
    }

    #[test]
    fn detects_conflicting_targets() {
        let container = container(&["/conf", "key"], &["x/../conf"]);
        let files = files(&container);
        let (one, other) = conflict(&files).expect("a conflict");
        assert_eq!((one.is_secret, other.is_secret), (true, false));
    }
}
