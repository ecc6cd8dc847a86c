//! Parses a switch's status report, including the links to its peers.
//!
//! **Invariant**: the line with the active configuration ends a report. See [`SwitchRequest::Report`].
//!
//! [`SwitchRequest::Report`]: flotilla_protocol::SwitchRequest::Report

use std::collections::BTreeMap;

use flotilla_model::admin_api::{NetworkCheck, NetworkPath, SwitchState};
use flotilla_protocol::configuration::Path;
use flotilla_protocol::{Problem, Report};

/// The status that a switch reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwitchStatus {
    /// True if the host's kernel carries the network.
    pub connected: bool,
    /// True if the switch could carry an encrypted network.
    pub can_encrypt: bool,
    /// A human-readable reason if it is not connected.
    pub problem: String,
    /// The network's VNI, if it is already in use on the host.
    pub blocked_vni: Option<u32>,
    /// The links to the peers.
    pub paths: Vec<Path>,
}

impl SwitchStatus {
    /// Parses the output that follows a status request. Stream frame headers may appear between lines. Returns `None`
    /// until the report is complete.
    pub fn read(output: &[u8]) -> Option<Self> {
        let mut paths = BTreeMap::new();
        let mut problem = String::new();
        let mut blocked_vni = None;
        for at in memchr::memmem::find_iter(output, br#"{""#) {
            let mut reports = serde_json::Deserializer::from_slice(&output[at..]).into_iter();
            match reports.next() {
                Some(Ok(Report::Path(path))) => drop(paths.insert(path.peer.clone(), path)),
                Some(Ok(Report::Problem {
                    problem: kind,
                    message,
                })) => {
                    problem = message;
                    if let Problem::VniInUse(vni) = kind {
                        blocked_vni = Some(vni);
                    }
                }
                Some(Ok(Report::State {
                    connected,
                    can_encrypt,
                    ..
                })) => {
                    return Some(Self {
                        connected,
                        can_encrypt,
                        problem,
                        blocked_vni: blocked_vni.filter(|_| !connected),
                        paths: paths.into_values().collect(),
                    });
                }
                // A nested object or an incomplete report.
                Some(Err(_)) | None => {}
            }
        }
        None
    }

    /// Adds this status to the network's check.
    pub fn add_to(self, check: &mut NetworkCheck, node: &str) {
        let entry = check.nodes.iter_mut().find(|one| one.node == node);
        let Some(entry) = entry else { return };
        entry.state = match self.connected {
            true => SwitchState::Connected,
            false => SwitchState::NotConnected,
        };
        entry.message = self.problem;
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
    fn vni_is_blocked_until_the_switch_connects() {
        let problem = r#"{"trouble":{"trouble":{"vni_in_use":9},"message":""}}"#;
        for (connected, expected) in [(false, Some(9)), (true, None)] {
            let output =
                format!(r#"{problem}{{"state":{{"revision":7,"connected":{connected}}}}}"#);
            let read = SwitchStatus::read(output.as_bytes()).expect("a complete report");
            assert_eq!(read.blocked_vni, expected);
        }
    }

    #[test]
    fn report_ends_with_the_state_line() {
        let path = |peer: &str, condition: &str| {
            format!(
                "{{\"path\":{{\"peer\":\"{peer}\",\"condition\":\"{condition}\",\"loss_percent\":0,\"round_trip_micros\":9}}}}\n"
            )
        };
        let problem = "{\"trouble\":{\"trouble\":\"other\",\"message\":\"no {\\\"device\\\"}\"}}\n";
        let state = "{\"state\":{\"revision\":7,\"connected\":false}}\n";
        let mut output = format!(
            "\u{1}\0\0{}{}\u{1}\0{}{problem}",
            path("b", "good"),
            path("c", "lossy"),
            path("b", "silent"),
        );
        assert_eq!(SwitchStatus::read(output.as_bytes()), None);
        output.push_str(state);
        let read = SwitchStatus::read(output.as_bytes()).expect("a complete report");
        assert!(!read.connected);
        assert_eq!(read.problem, r#"no {"device"}"#);
        let paths = read
            .paths
            .iter()
            .map(|path| format!("{} {}", path.peer, path.condition));
        assert_eq!(paths.collect::<Vec<_>>(), ["b silent", "c lossy"]);
    }
}
