//! Typed IDs, one type for each kind of object.
//!
//! **Invariant**: every ID is well-formed, because text is only converted by parsing.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// An invalid ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not {expected}")]
pub struct BadId {
    text: String,
    expected: &'static str,
}

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident, $bytes:literal, $expected:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name([u8; $bytes]);

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        /// Byte order, with a fast path: every lookup compares IDs, and the first four bytes nearly always differ.
        impl Ord for $name {
            fn cmp(&self, other: &Self) -> Ordering {
                let head = |[a, b, c, d, ..]: [u8; $bytes]| u32::from_be_bytes([a, b, c, d]);
                match head(self.0).cmp(&head(other.0)) {
                    Ordering::Equal => self.0.cmp(&other.0),
                    decided => decided,
                }
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// Creates the ID with these bytes.
            pub const fn from_bytes(bytes: [u8; $bytes]) -> Self {
                Self(bytes)
            }

            /// Returns the bytes of the ID, most significant first: they sort like the text.
            pub const fn as_bytes(&self) -> &[u8; $bytes] {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = BadId;

            fn from_str(text: &str) -> Result<Self, BadId> {
                parse_hex(text)
                    .map(Self)
                    .ok_or_else(|| BadId { text: text.to_owned(), expected: $expected })
            }
        }

        impl TryFrom<String> for $name {
            type Error = BadId;

            fn try_from(text: String) -> Result<Self, BadId> {
                text.parse()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                // A single write, so that a new string is allocated only once.
                let digits = self.0.map(|byte| [byte >> 4, byte & 15].map(|it| DIGITS[usize::from(it)]));
                f.write_str(str::from_utf8(digits.as_flattened()).map_err(|_| fmt::Error)?)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

hex_id!(
    /// A container's engine-assigned ID: 64 hexadecimal digits.
    ContainerId,
    32,
    "a container id of 64 hexadecimal digits"
);
hex_id!(
    /// A SHA-256 hash.
    Digest,
    32,
    "a digest of 64 hexadecimal digits"
);
hex_id!(
    /// A network's ID, the cluster's or an engine's: 64 hexadecimal digits.
    NetworkId,
    32,
    "a network id of 64 hexadecimal digits"
);
hex_id!(
    /// The ID of a create request, stored in the label `com.flotilla.id`. It identifies the container both before and
    /// after the engine assigns an ID.
    RequestId,
    16,
    "a request id of 32 hexadecimal digits"
);
hex_id!(
    /// The cluster's ID, given at its first start: the value of the label `com.flotilla.cluster`.
    ClusterId,
    16,
    "a cluster id of 32 hexadecimal digits"
);
hex_id!(
    /// A node's ID, given when it joins. Never reused.
    NodeId,
    16,
    "a node id of 32 hexadecimal digits"
);
hex_id!(
    /// A manager's ID: random and never reused.
    ManagerId,
    16,
    "a manager id of 32 hexadecimal digits"
);

hex_id!(
    /// The serial number of a certificate that the cluster signed.
    Serial,
    16,
    "a serial number of 32 hexadecimal digits"
);
hex_id!(
    /// The ID of a encrypted body on disk: the hash of its bytes.
    BlobId,
    32,
    "a blob id of 64 hexadecimal digits"
);

fn parse_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let digits = text.as_bytes();
    if digits.len() != 2 * bytes.len() {
        return None;
    }
    for (byte, [high, low]) in bytes.iter_mut().zip(digits.as_chunks().0) {
        *byte = hex_digit(*high)? << 4 | hex_digit(*low)?;
    }
    Some(bytes)
}

/// Decodes a digit. Only lower case is valid, because engines print IDs in lower case and compare them as text.
const fn hex_digit(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}

/// The digits of swarm mode's IDs. The first sixteen are the hexadecimal ones.
const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// Defines an ID in swarm mode's format: 25 digits and lower-case letters.
macro_rules! swarm_id {
    ($(#[$doc:meta])* $name:ident, $expected:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name([u8; 25]);

        impl $name {
            /// Encodes a number as an ID.
            pub fn from_number(mut number: u128) -> Self {
                let mut text = [b'0'; 25];
                for place in text.iter_mut().rev() {
                    *place = DIGITS[usize::try_from(number % 36).unwrap_or_default()];
                    number /= 36;
                }
                Self(text)
            }
        }

        impl FromStr for $name {
            type Err = BadId;

            fn from_str(text: &str) -> Result<Self, BadId> {
                let bytes = <[u8; 25]>::try_from(text.as_bytes()).ok();
                let bytes = bytes.filter(|bytes| bytes.iter().all(|digit| DIGITS.contains(digit)));
                bytes.map(Self).ok_or_else(|| BadId {
                    text: text.to_owned(),
                    expected: $expected,
                })
            }
        }

        impl TryFrom<String> for $name {
            type Error = BadId;

            fn try_from(text: String) -> Result<Self, BadId> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.to_string()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(str::from_utf8(&self.0).map_err(|_| fmt::Error)?)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

swarm_id!(
    /// A service's ID as clients see it.
    ServiceId,
    "a service id of 25 digits and lower-case letters"
);

swarm_id!(
    /// The ID of one task of a service, as clients see it.
    TaskId,
    "a task id of 25 digits and lower-case letters"
);

swarm_id!(
    /// The ID of a secret or a config, as clients see it.
    FileId,
    "an id of 25 digits and lower-case letters"
);

impl TaskId {
    /// Derives the ID of a service's `count`th task, identically on all managers.
    ///
    /// A task whose commit fails passes its ID on to the next task. The leader therefore rereads the task when it
    /// chooses the node, and the state rejects a reservation for another slot or spec.
    pub fn nth(service: ServiceId, count: u64) -> Self {
        let bytes = service.0.into_iter().chain(count.to_le_bytes());
        // FNV-1a, with extra mixing so that ID prefixes differ too.
        let mix = |hash: u128| {
            (hash ^ (hash >> 61)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b)
        };
        let hash = bytes.fold(
            0x6c62_272e_07bb_0142_62b8_2175_6295_c58d,
            |hash: u128, byte| {
                (hash ^ u128::from(byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b)
            },
        );
        Self::from_number(mix(mix(mix(hash))))
    }
}

/// A node's name, unique in the cluster. `docker info` shows it, and `node/container` uses it. Cheap to copy.
#[derive(
    Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[serde(try_from = "String", into = "String")]
#[debug("{_0}")]
pub struct NodeName(Arc<str>);

impl NodeName {
    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        let first = text.starts_with(|c: char| c.is_ascii_alphanumeric());
        let rest = text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        if first && rest && text.len() <= 253 {
            Ok(Self(text.into()))
        } else {
            Err(BadId {
                text: text.to_owned(),
                expected: "a node name (letters, digits, `_`, `.`, `-`)",
            })
        }
    }
}

impl TryFrom<String> for NodeName {
    type Error = BadId;

    fn try_from(text: String) -> Result<Self, BadId> {
        text.parse()
    }
}

impl From<NodeName> for String {
    fn from(name: NodeName) -> Self {
        name.0.as_ref().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip() {
        let text = "0123456789abcdef".repeat(4);
        assert_eq!(
            text.parse::<ContainerId>().expect("valid").to_string(),
            text
        );
    }

    #[test]
    fn task_ids_have_distinct_prefixes() {
        assert_eq!(ServiceId::from_number(0).to_string(), "0".repeat(25));
        let service = ServiceId::from_number(u128::MAX);
        assert_eq!(service.to_string().parse(), Ok(service));
        let ids: std::collections::BTreeSet<_> = (0..5_000)
            .map(|count| TaskId::nth(service, count).to_string()[..10].to_owned())
            .collect();
        assert_eq!(ids.len(), 5_000);
    }

    #[test]
    fn invalid_ids_are_rejected() {
        for text in ["", "abc", &"g".repeat(64), &"A".repeat(64), &"é".repeat(32)] {
            assert!(text.parse::<ContainerId>().is_err(), "{text}");
        }
        for text in ["", "-a", "a/b", "a b", "é"] {
            assert!(text.parse::<NodeName>().is_err(), "{text}");
        }
    }
}
