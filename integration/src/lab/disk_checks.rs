//! Lists what a host has, without the traces of disk checks.
//!
//! Managers run with their default settings, so a small container appears on each host for a moment, at their start and
//! then once a minute. Its image stays.

use anyhow::Result;
use api_compat::extensions::internal_objects::{
    DISK_CHECK, SWITCH_IMAGE_PREFIX, SWITCH_NAME_PREFIX,
};
use api_compat::extensions::labels;
use serde_json::Value;

use super::Host;

impl Host {
    /// Runs `docker ps` with these options, which must include `-q` or `--format`.
    pub fn ps(&self, options: &[&str]) -> Result<String> {
        let mut arguments = vec!["ps"];
        let mut format = "{{.ID}}";
        let mut options = options.iter().copied();
        while let Some(option) = options.next() {
            match option {
                "-q" => {}
                "-aq" => arguments.push("-a"),
                "--format" => format = options.next().unwrap_or(format),
                _ => match option.strip_prefix("--format=") {
                    Some(given) => format = given,
                    None => arguments.push(option),
                },
            }
        }
        // `docker ps` has no filter that excludes a label.
        let label = labels::SWITCH;
        let format =
            format!(r#"{{{{if ne (.Label "{label}") "{DISK_CHECK}"}}}}{format}{{{{end}}}}"#);
        arguments.extend(["--format", &format]);
        let listed = self.docker(&arguments)?;
        Ok(Vec::from_iter(listed.lines().filter(|line| !line.is_empty())).join("\n"))
    }

    /// Returns the `REPOSITORY:TAG` of each row of `docker images` with these options.
    pub fn images(&self, options: &[&str]) -> Result<Vec<String>> {
        let listed =
            self.docker(&[&["images", "--format={{.Repository}}:{{.Tag}}"], options].concat())?;
        let mut names = Vec::from_iter(listed.lines().map(str::to_owned));
        if listed.contains(SWITCH_IMAGE_PREFIX) {
            // Only its use tells this image from those of the other node programs.
            let filter = format!("label={}={DISK_CHECK}", labels::SWITCH);
            let until = format!("--until={}", crate::protection::now());
            let format = "--format={{.Actor.Attributes.image}}";
            let used = self.docker(&["events", "--since=1", &until, "-f", &filter, format])?;
            names.retain(|name| !used.lines().any(|it| it == name));
        }
        Ok(names)
    }
}

/// Returns true for the list item of a disk check's container.
pub(crate) fn is_disk_check(item: &Value) -> bool {
    item["Labels"][labels::SWITCH] == DISK_CHECK
}

/// Returns true for the name of a disk check's container, and for a request target that has it or that imports a node program.
pub(crate) fn is_of_disk_check(target: &str) -> bool {
    target.contains(&format!("{SWITCH_NAME_PREFIX}{DISK_CHECK}"))
        || target.contains(&format!(
            "repo={}",
            SWITCH_IMAGE_PREFIX.trim_end_matches(':')
        ))
}
