//! Teams: the owners of objects, with their quotas and grants.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::sync::Arc;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{Endpoint, Grant, Resources};

/// A group of clients that own their objects together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Team {
    /// The name.
    pub name: TeamName,
    /// The most that the limits of its containers may add up to. Zero means no quota.
    pub quota: Resources,
    /// The limits of a container that sets none. The CPU limit applies only with a CPU quota.
    pub default_limits: Resources,
    /// The default and the highest process limit of a container.
    pub pids_limit: u64,
    /// The placement constraints that all its containers get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<String>,
    /// The exceptions that an admin has granted.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub grants: BTreeSet<Grant>,
    /// The grants that it has lost. Its older objects may still use them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub withdrawn: BTreeSet<Grant>,
}

impl Team {
    /// Returns a team without a quota, constraints or grants.
    pub const fn new(name: TeamName) -> Self {
        Self {
            name,
            quota: Resources::ZERO,
            default_limits: Resources::new(500_000_000, 512 << 20),
            pids_limit: 4096,
            constraints: Vec::new(),
            grants: BTreeSet::new(),
            withdrawn: BTreeSet::new(),
        }
    }

    /// Returns the engine on which the team builds.
    pub fn builder(&self) -> Option<&Endpoint> {
        self.grants.iter().find_map(|grant| {
            let Grant::Builder(engine) = grant else {
                return None;
            };
            Some(engine)
        })
    }

    /// Returns true if the team has exactly this grant.
    pub fn has(&self, grant: &Grant) -> bool {
        self.grants.contains(grant)
    }
}

/// A team's name. It is also valid as the first part of an image's name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(try_from = "String", into = "String")]
pub struct TeamName(Arc<String>);

/// An invalid team name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid team name `{0}`: use up to 32 letters, digits and inner hyphens, as in shop or data-science, and none of \
     flotilla, library and localhost"
)]
pub struct BadTeamName(String);

impl TeamName {
    const MAX_BYTES: usize = 32;
    /// These have a meaning of their own at the start of an image's name.
    const RESERVED: [&str; 3] = ["flotilla", "library", "localhost"];

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TeamName {
    type Err = BadTeamName;

    fn from_str(text: &str) -> Result<Self, BadTeamName> {
        let name = text.trim().to_ascii_lowercase();
        let is_word =
            |word: &str| !word.is_empty() && word.bytes().all(|it| it.is_ascii_alphanumeric());
        let is_valid = name.len() <= Self::MAX_BYTES
            && name.split('-').all(is_word)
            && !Self::RESERVED.contains(&&*name);
        match is_valid {
            true => Ok(Self(Arc::new(name))),
            false => Err(BadTeamName(text.to_owned())),
        }
    }
}

impl TryFrom<String> for TeamName {
    type Error = BadTeamName;

    fn try_from(text: String) -> Result<Self, BadTeamName> {
        text.parse()
    }
}

impl From<TeamName> for String {
    fn from(name: TeamName) -> Self {
        name.as_str().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_normalised_or_rejected() {
        let parsed = |text: &str| text.parse::<TeamName>().ok().map(String::from);
        assert_eq!(parsed(" Data-Science\n").as_deref(), Some("data-science"));
        for bad in ["", "-a", "a-", "a.b", "a/b", "Library", &"x".repeat(33)] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
    }
}
