//! A manager's address, feature level and build, stored as its Raft member context.
//!
//! Newer versions may add fields, which older ones ignore.

use bytes::Bytes;
use flotilla_model::admin_api::Build;
use flotilla_state::FEATURE_LEVEL;
use raft_store::Status;
use serde::{Deserialize, Serialize};

/// A manager's member context.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Contact {
    /// The format. Version 0.4.0 requires this field.
    version: u32,
    /// Its advertised `HOST:PORT`.
    pub(super) address: String,
    /// The highest feature level that it supports.
    #[serde(default = "first_level")]
    pub(super) level: u32,
    /// The program that it runs. Stored contacts may lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) build: Option<Build>,
}

/// Returns the level of a stored contact that has none.
fn first_level() -> u32 {
    1
}

impl Contact {
    /// Creates the contact of this manager.
    pub(super) fn at(address: &str, build: &Build) -> Self {
        Self::of(address, FEATURE_LEVEL, Some(build.clone()))
    }

    /// Creates the contact that another manager has reported.
    pub(super) fn of(address: &str, level: u32, build: Option<Build>) -> Self {
        Self {
            version: 2,
            address: address.to_owned(),
            level,
            build,
        }
    }

    /// Parses a member context. A manager without a peer listener has none.
    pub(super) fn read(context: &[u8]) -> Option<Self> {
        serde_json::from_slice(context).ok()
    }

    /// Encodes the contact as a member context.
    pub(super) fn write(&self) -> Bytes {
        Bytes::from(serde_json::to_vec(self).expect("a contact is plain data"))
    }
}

/// Returns the highest feature level that all managers support.
pub(super) fn common_level(status: &Status) -> u32 {
    let others = status.members.iter();
    let others = others.filter(|(member, _)| **member != status.member);
    let levels = others.map(|(_, peer)| {
        let contact = Contact::read(&peer.context);
        contact.map_or_else(first_level, |contact| contact.level)
    });
    levels.fold(FEATURE_LEVEL, u32::min)
}

/// Returns the `HOST:PORT` of each manager that has one.
pub(super) fn addresses(status: &Status) -> Vec<String> {
    let members = status.members.values();
    members
        .filter_map(|peer| address_in(&peer.context))
        .collect()
}

/// Returns the `HOST:PORT` in the context of a member.
pub fn address_in(context: &[u8]) -> Option<String> {
    Some(Contact::read(context)?.address)
}

/// Length limit of an address. A host name has at most 253 bytes.
const ADDRESS_BYTES: usize = 300;

/// Returns true for `HOST:PORT`, where IPv6 addresses are in brackets.
pub fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let is_host = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(host) => host.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.starts_with('*')
                && flotilla_transport::certificates::is_name(host)
                && !host.contains(':')
        }
    };
    let port = port.parse::<u16>().is_ok_and(|port| port != 0);
    text.len() <= ADDRESS_BYTES && is_host && port
}

#[cfg(test)]
mod tests {
    use raft_store::{Peer, Role};

    use super::*;

    #[test]
    fn a_newer_contact_can_be_read() {
        let newer = br#"{"version":2,"address":"10.0.0.1:2376","zone":"b"}"#;
        let address = Contact::read(newer).map(|contact| contact.address);
        assert_eq!(address.as_deref(), Some("10.0.0.1:2376"));
        let contact = Contact::at("m1:1", &Build::at("0123abcd"));
        assert_eq!(Contact::read(&contact.write()), Some(contact));
        for unknown in ["", "10.0.0.1:2376", "{}"] {
            assert_eq!(Contact::read(unknown.as_bytes()), None, "{unknown}");
        }
    }

    #[test]
    fn common_level_is_the_lowest_of_all_managers() {
        let check = |others: &[&str], expected: u32| {
            let member = |number: u8| raft_store::MemberId([number; 16]);
            let peer = |context: &str| Peer {
                role: Role::Learner,
                context: Bytes::copy_from_slice(context.as_bytes()),
                heard: false,
                replicated: None,
            };
            let others = (2..).map(member).zip(others.iter().map(|it| peer(it)));
            let status = Status {
                member: member(1),
                leader: None,
                term: 1,
                last: 1,
                changing: false,
                members: others.chain([(member(1), peer(""))]).collect(),
            };
            assert_eq!(
                common_level(&status),
                expected,
                "{others:?}",
                others = status.members
            );
        };
        let newer = r#"{"version":1,"address":"m2:1","level":99}"#;
        let older = r#"{"version":1,"address":"m3:1","level":0}"#;
        check(&[], FEATURE_LEVEL);
        check(&[newer, newer], FEATURE_LEVEL);
        check(&[newer, older], 0);
        // A manager that predates feature levels, and one without a peer listener.
        check(&[newer, r#"{"version":1,"address":"m3:1"}"#], 1);
        check(&[newer, ""], 1);
    }

    #[test]
    fn an_address_is_a_host_and_a_port() {
        for good in [
            "10.0.0.1:2376",
            "m1:1",
            "m1.example.com:2376",
            "[fd00::1]:2376",
        ] {
            assert!(is_address(good), "{good}");
        }
        for bad in [
            "",
            "m1",
            "m1:",
            ":1",
            "m1:0",
            "m1:70000",
            "fd00::1:2376",
            "a b:1",
            "[m1]:1",
            "*.m:1",
        ] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
