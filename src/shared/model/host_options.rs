//! Restricts what services may set in the label `com.flotilla.hostconfig`.
//!
//! **Invariant**: unknown options are treated as privileged.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// The `HostConfig` fields that only allocate host resources.
const RESOURCES: [&str; 14] = [
    "BlkioDeviceReadBps",
    "BlkioDeviceReadIOps",
    "BlkioDeviceWriteBps",
    "BlkioDeviceWriteIOps",
    "BlkioWeight",
    "BlkioWeightDevice",
    "CpuShares",
    "CpusetCpus",
    "CpusetMems",
    "DeviceRequests",
    "MemorySwap",
    "MemorySwappiness",
    "ShmSize",
    "StorageOpt",
];

/// The members of `HostConfig` that a service may set by its label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HostOptions {
    /// Any, as for `docker run`.
    #[default]
    All,
    /// Shares of CPU, memory, disks and GPUs.
    Resources,
    /// None at all.
    None,
}

impl HostOptions {
    /// Returns the setting's value as text.
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Resources => "resources",
            Self::None => "none",
        }
    }

    /// Returns the members of a label that are not allowed.
    pub fn forbidden(self, label: &str) -> Vec<String> {
        let members: BTreeMap<String, IgnoredAny> = serde_json::from_str(label).unwrap_or_default();
        members
            .into_keys()
            .filter(|name| !self.allows(name))
            .collect()
    }

    fn allows(self, member: &str) -> bool {
        match self {
            Self::All => true,
            Self::Resources => RESOURCES.iter().any(|one| one.eq_ignore_ascii_case(member)),
            Self::None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_option_is_a_privilege() {
        let label = r#"{"shmsize":1,"privileged":true,"New":1}"#;
        let forbidden = |allowed: HostOptions| allowed.forbidden(label).join(" ");
        assert_eq!(forbidden(HostOptions::All), "");
        assert_eq!(forbidden(HostOptions::Resources), "New privileged");
        assert_eq!(forbidden(HostOptions::None), "New privileged shmsize");
    }
}
