//! Restart policies, for containers that the cluster restarts instead of their engine.
//!
//! Source: moby `api/types/container/hostconfig.go` and `daemon/internal/restartmanager`, 28.5.
//!
//! **Invariant**: a policy that an engine would reject parses as `None`, so it is forwarded and the engine reports the
//! error.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::extensions::labels;
use crate::json::edit::Edit;
use crate::json::view::{Malformed, View};

/// When to restart a container after it exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RestartPolicy {
    /// Never.
    #[default]
    No,
    /// Always.
    Always,
    /// Always, unless it was stopped explicitly.
    UnlessStopped,
    /// If its exit code is not 0.
    OnFailure {
        /// The maximum number of consecutive restarts; 0 means unlimited.
        most: u32,
    },
}

/// Replaces the engine's restart policy in an inspect response with the requested one.
pub fn set_in_inspect(inspect: &[u8], policy: RestartPolicy) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(inspect)?;
    edit.set(&["HostConfig", "RestartPolicy"], &policy.to_json());
    Ok(edit.finish())
}

/// Returns the requested policy from an inspect response, or `None` unless the cluster restarts the container.
pub fn from_inspect(inspect: &[u8]) -> Option<RestartPolicy> {
    let root = View::parse(inspect).ok()?;
    let label = root.at(&["Config", "Labels"])?.get(labels::RESTART)?;
    label.str()?.parse().ok()
}

/// Returns the policy that the engine applies, from an inspect response.
pub fn of_engine(inspect: &[u8]) -> Option<RestartPolicy> {
    let root = View::parse(inspect).ok()?;
    RestartPolicy::read(root.at(&["HostConfig", "RestartPolicy"])?)
}

/// Removes the restart policy from an update request and returns both. If the policy is absent or invalid, returns the
/// body unchanged and `None`.
pub fn take(update: &[u8]) -> Result<(Vec<u8>, Option<RestartPolicy>), Malformed> {
    let mut edit = Edit::new(update)?;
    let root = edit.root();
    let given = root.get_folded("RestartPolicy");
    // An update without a name leaves the policy as it is.
    let has_name = |policy: &View<'_>| {
        let name = policy.get_folded("Name").and_then(|name| name.str());
        name.is_some_and(|name| !name.is_empty())
    };
    let policy = given.filter(has_name).and_then(RestartPolicy::read);
    if let Some(given) = given.filter(|_| policy.is_some()) {
        edit.replace(given, "{}");
    }
    Ok((edit.finish(), policy))
}

/// The error for an invalid restart policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid restart policy")]
pub struct ParseRestartPolicyError;

impl RestartPolicy {
    /// Reads the `RestartPolicy` of a create or update request. Field names are case-insensitive.
    pub fn read(policy: View<'_>) -> Option<Self> {
        let name = policy.get_folded("Name").and_then(|name| name.str());
        let most = policy.get_folded("MaximumRetryCount");
        let most = most.map_or(Some(0), |most| most.as_json().parse().ok())?;
        match (name.as_deref().unwrap_or_default(), most) {
            ("" | "no", 0) => Some(Self::No),
            ("always", 0) => Some(Self::Always),
            ("unless-stopped", 0) => Some(Self::UnlessStopped),
            ("on-failure", most) => Some(Self::OnFailure { most }),
            _ => None,
        }
    }

    /// Returns the policy as an engine writes it.
    pub fn to_json(self) -> String {
        let most = match self {
            Self::OnFailure { most } => most,
            Self::No | Self::Always | Self::UnlessStopped => 0,
        };
        let name = self.name();
        format!(r#"{{"Name":"{name}","MaximumRetryCount":{most}}}"#)
    }

    /// Returns true if a container that exited on its own with `exit_code` should restart. `restarts` counts the
    /// restarts since the last explicit start.
    pub fn restarts(self, exit_code: i32, restarts: u32) -> bool {
        match self {
            Self::No => false,
            Self::Always | Self::UnlessStopped => true,
            Self::OnFailure { most } => exit_code != 0 && (most == 0 || restarts < most),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Always => "always",
            Self::UnlessStopped => "unless-stopped",
            Self::OnFailure { .. } => "on-failure",
        }
    }
}

/// Uses the syntax of `docker run --restart`.
impl fmt::Display for RestartPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OnFailure { most } if *most > 0 => write!(f, "on-failure:{most}"),
            policy => f.write_str(policy.name()),
        }
    }
}

impl FromStr for RestartPolicy {
    type Err = ParseRestartPolicyError;

    fn from_str(text: &str) -> Result<Self, ParseRestartPolicyError> {
        let (name, most) = text.split_once(':').unwrap_or((text, "0"));
        let most = most.parse().map_err(|_| ParseRestartPolicyError)?;
        [
            Self::No,
            Self::Always,
            Self::UnlessStopped,
            Self::OnFailure { most },
        ]
        .into_iter()
        .find(|policy| policy.name() == name)
        .ok_or(ParseRestartPolicyError)
    }
}

impl Serialize for RestartPolicy {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for RestartPolicy {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_round_trips() {
        let check = |json: &str, text: Option<&str>| {
            let view = View::parse(json.as_bytes()).expect("JSON");
            let policy = RestartPolicy::read(view);
            let formatted = policy.map(|policy| policy.to_string());
            assert_eq!(formatted.as_deref(), text, "{json}");
            if let Some(policy) = policy {
                assert_eq!(text.map(str::parse), Some(Ok(policy)));
                let formatted = policy.to_json();
                let formatted = View::parse(formatted.as_bytes()).expect("JSON");
                assert_eq!(RestartPolicy::read(formatted), Some(policy));
            }
        };
        check("{}", Some("no"));
        check(r#"{"Name":""}"#, Some("no"));
        check(r#"{"name":"always","MaximumRetryCount":0}"#, Some("always"));
        check(r#"{"Name":"unless-stopped"}"#, Some("unless-stopped"));
        check(r#"{"Name":"on-failure"}"#, Some("on-failure"));
        check(
            r#"{"Name":"on-failure","MaximumRetryCount":3}"#,
            Some("on-failure:3"),
        );
        // Engines reject these.
        check(r#"{"Name":"always","MaximumRetryCount":3}"#, None);
        check(r#"{"Name":"on-failure","MaximumRetryCount":-1}"#, None);
        check(r#"{"Name":"often"}"#, None);
    }

    #[test]
    fn policy_is_removed_from_updates() {
        let check = |body: &str, rest: &str, expected: Option<&str>| {
            let (left, policy) = take(body.as_bytes()).expect("JSON");
            assert_eq!(String::from_utf8_lossy(&left), rest);
            let policy = policy.map(|policy| policy.to_string());
            assert_eq!(policy.as_deref(), expected);
        };
        check(
            r#"{"Memory":5,"restartPolicy":{"Name":"always"}}"#,
            r#"{"Memory":5,"restartPolicy":{}}"#,
            Some("always"),
        );
        for same in [
            r#"{"Memory":5}"#,
            r#"{"RestartPolicy":{"Name":""}}"#,
            r#"{"RestartPolicy":{"Name":"often"}}"#,
        ] {
            check(same, same, None);
        }
    }

    #[test]
    fn restart_decision_follows_the_policy() {
        let check = |policy: &str, code: i32, restarts: u32, expected: bool| {
            let policy: RestartPolicy = policy.parse().expect("a policy");
            assert_eq!(policy.restarts(code, restarts), expected, "{policy} {code}");
        };
        check("no", 1, 0, false);
        check("always", 0, 99, true);
        check("unless-stopped", 0, 99, true);
        check("on-failure", 0, 0, false);
        check("on-failure", 1, 99, true);
        check("on-failure:3", 1, 2, true);
        check("on-failure:3", 1, 3, false);
    }
}
