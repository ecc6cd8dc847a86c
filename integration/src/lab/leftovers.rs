//! Removes the leftovers of a test case from a host.
//!
//! **Invariant**: after [`Host::clean`] a host is as it was when its lab started, so no case sees the leftovers of
//! another.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::claim::COMMAND_TIMEOUT;
use super::host::{Host, STOP};
use crate::{http, wait};

/// The image that hosts have from the start.
const STANDARD_IMAGE: &str = "busybox:latest";

/// Timeout for removals that are already in progress.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The kinds of objects, in the order of removal: the list, the member with the ID, and the path to delete one.
const KINDS: [(&str, &str, &str); 3] = [
    ("/containers/json?all=1", "Id", "/containers/{}?force=1&v=1"),
    (
        "/networks?filters=%7B%22type%22%3A%5B%22custom%22%5D%7D",
        "Id",
        "/networks/{}",
    ),
    ("/volumes", "Name", "/volumes/{}?force=1"),
];

impl Host {
    /// Removes all containers, networks, volumes and images except the standard image. An engine that was killed or
    /// cut off during a change may consider a volume or an address in use forever. It is then restarted, as an
    /// operator would do.
    pub fn clean(&self) -> Result<()> {
        if self.is_cleaned().is_ok() {
            return Ok(());
        }
        eprintln!(
            "{}: {:?} stay: starting its engine again",
            self.name(),
            self.leftovers()?
        );
        self.stop_engine()?;
        self.start_engine()?;
        self.is_cleaned()
    }

    fn is_cleaned(&self) -> Result<()> {
        wait::until_true(&format!("{} to be clean", self.name()), TIMEOUT, || {
            let mut left = self.leftovers()?;
            for path in &left {
                self.remove(path)?;
            }
            if !left.is_empty() {
                left = self.leftovers()?;
            }
            ensure!(left.is_empty(), "{left:?} stay");
            Ok(true)
        })
    }

    /// Returns the paths of the leftover objects.
    fn leftovers(&self) -> Result<Vec<String>> {
        let mut paths = Vec::new();
        for (list, key, path) in KINDS {
            let objects = self.list(list)?;
            let names = objects.iter().filter_map(|object| object[key].as_str());
            paths.extend(names.map(|name| path.replace("{}", name)));
        }
        for image in self.list("/images/json")? {
            let tags: Vec<&str> = image["RepoTags"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .filter(|tag| *tag != "<none>:<none>")
                .collect();
            let is_standard = tags.contains(&STANDARD_IMAGE);
            let id = image["Id"].as_str().filter(|_| tags.is_empty());
            let others = tags.into_iter().filter(|tag| *tag != STANDARD_IMAGE);
            let names = others.chain(id.filter(|_| !is_standard));
            paths.extend(names.map(|name| format!("/images/{name}?force=1")));
        }
        Ok(paths)
    }

    fn list(&self, path: &str) -> Result<Vec<Value>> {
        let reply = http::get(&self.unix(), path, COMMAND_TIMEOUT)?;
        ensure!(reply.status == 200, "{path}: {}", reply.text());
        let found = match reply.json()? {
            Value::Object(mut wrapped) => wrapped.remove("Volumes").unwrap_or_default(),
            found => found,
        };
        Ok(match found {
            Value::Array(objects) => objects,
            _ => Vec::new(),
        })
    }

    fn remove(&self, path: &str) -> Result<()> {
        let reply = http::request(&self.unix(), "DELETE", path, b"", STOP)?;
        // The object is in use or being removed; the caller retries.
        ensure!(
            matches!(reply.status, 200 | 204 | 403 | 404 | 409),
            "{} does not remove {path}: {}",
            self.name(),
            reply.text()
        );
        Ok(())
    }
}
