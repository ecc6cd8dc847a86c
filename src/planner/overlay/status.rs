//! Reads from a switch's output how it is, and how the ways to its peers are.
//!
//! **Invariant**: a switch has said all once it says which configuration is in force. See [`Order::Report`].
//!
//! [`Order::Report`]: flotilla_switch::Order::Report

use std::collections::BTreeMap;

use flotilla_model::admin_api::{NetworkCheck, NetworkPath, SwitchState};
use flotilla_switch::configuration::Path;
use flotilla_switch::{Report, Trouble};

/// What a switch says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Said {
    /// True if the host's kernel carries the network.
    pub connected: bool,
    /// Why not, for people.
    pub trouble: String,
    /// The network's number on the wire, if something else on the host has it.
    pub blocked_vni: Option<u32>,
    /// The ways to the peers.
    pub paths: Vec<Path>,
}

impl Said {
    /// Reads the output after a question. The engine's headers may be between lines. `None` if the end has not come yet.
    pub fn read(said: &[u8]) -> Option<Self> {
        let mut paths = BTreeMap::new();
        let mut trouble = String::new();
        let mut blocked_vni = None;
        for at in memchr::memmem::find_iter(said, br#"{""#) {
            let mut reports = serde_json::Deserializer::from_slice(&said[at..]).into_iter();
            match reports.next() {
                Some(Ok(Report::Path(path))) => drop(paths.insert(path.peer.clone(), path)),
                Some(Ok(Report::Trouble {
                    trouble: kind,
                    message,
                })) => {
                    trouble = message;
                    if let Trouble::VniInUse(vni) = kind {
                        blocked_vni = Some(vni);
                    }
                }
                Some(Ok(Report::State { connected, .. })) => {
                    return Some(Self {
                        connected,
                        trouble,
                        blocked_vni: blocked_vni.filter(|_| !connected),
                        paths: paths.into_values().collect(),
                    });
                }
                // The beginning of a value within a report, or a part of one.
                Some(Err(_)) | None => {}
            }
        }
        None
    }

    /// Adds what the switch of a node says to the check of its network.
    pub fn add_to(self, check: &mut NetworkCheck, node: &str) {
        let its_own = check.nodes.iter_mut().find(|one| one.node == node);
        let Some(its_own) = its_own else { return };
        its_own.state = match self.connected {
            true => SwitchState::Connected,
            false => SwitchState::NotConnected,
        };
        its_own.message = self.trouble;
        let path = |path: Path| NetworkPath {
            from: node.to_owned(),
            to: path.peer,
            condition: path.condition,
            loss_percent: path.loss_percent,
            round_trip_micros: path.round_trip_micros,
            hears: path.hears,
        };
        check.paths.extend(self.paths.into_iter().map(path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_blocked_until_the_switch_is_connected() {
        let trouble = r#"{"trouble":{"trouble":{"vni_in_use":9},"message":""}}"#;
        for (connected, expected) in [(false, Some(9)), (true, None)] {
            let said = format!(r#"{trouble}{{"state":{{"revision":7,"connected":{connected}}}}}"#);
            let read = Said::read(said.as_bytes()).expect("all");
            assert_eq!(read.blocked_vni, expected);
        }
    }

    #[test]
    fn all_is_read_up_to_the_state() {
        let path = |peer: &str, condition: &str| {
            format!(
                "{{\"path\":{{\"peer\":\"{peer}\",\"condition\":\"{condition}\",\"loss_percent\":0,\"round_trip_micros\":9}}}}\n"
            )
        };
        let trouble = "{\"trouble\":{\"trouble\":\"other\",\"message\":\"no {\\\"device\\\"}\"}}\n";
        let state = "{\"state\":{\"revision\":7,\"connected\":false}}\n";
        let mut said = format!(
            "\u{1}\0\0{}{}\u{1}\0{}{trouble}",
            path("b", "good"),
            path("c", "lossy"),
            path("b", "silent"),
        );
        assert_eq!(Said::read(said.as_bytes()), None);
        said.push_str(state);
        let read = Said::read(said.as_bytes()).expect("all");
        assert!(!read.connected);
        assert_eq!(read.trouble, r#"no {"device"}"#);
        let paths = read
            .paths
            .iter()
            .map(|path| format!("{} {}", path.peer, path.condition));
        assert_eq!(paths.collect::<Vec<_>>(), ["b silent", "c lossy"]);
    }
}
