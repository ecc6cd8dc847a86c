//! Parses the output of agents.

use api_compat::protocol::stream::Decoder;
use flotilla_protocol::agent::{self, Keys, Phase};
use flotilla_protocol::{ingress, keeper, sockets, tunnel};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The line that requests a report, after one that ends any partial line.
pub const REPORT_REQUEST: &str = "\n\"report\"\n";

/// The report of any agent.
pub type Report = agent::Report<Status>;

/// The status of any agent.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum Status {
    /// That of an ingress.
    Ingress(ingress::Status),
    /// That of a tunnel.
    Tunnel(tunnel::Status),
    /// That of a keeper.
    Keeper(keeper::Status),
    /// That of a socket agent.
    Sockets(sockets::Status),
}

impl Status {
    /// Returns the agent's public keys, if it has any.
    pub fn keys(&self) -> Option<Keys> {
        match self {
            Self::Ingress(ingress::Status { key, .. })
            | Self::Keeper(keeper::Status { key, .. }) => Some(Keys {
                current: *key,
                next: None,
            }),
            Self::Tunnel(status) => Some(status.keys),
            Self::Sockets(_) => None,
        }
    }

    /// Returns the status in the report of an ingress.
    pub fn of_ingress(report: &Report) -> Option<&ingress::Status> {
        match report.status.as_ref()? {
            Self::Ingress(status) => Some(status),
            Self::Tunnel(_) | Self::Keeper(_) | Self::Sockets(_) => None,
        }
    }

    /// Returns the status in the report of a keeper.
    pub fn of_keeper(report: &Report) -> Option<&keeper::Status> {
        match report.status.as_ref()? {
            Self::Keeper(status) => Some(status),
            Self::Ingress(_) | Self::Tunnel(_) | Self::Sockets(_) => None,
        }
    }

    /// Returns the status in the report of a socket agent.
    pub fn of_sockets(report: &Report) -> Option<&sockets::Status> {
        match report.status.as_ref()? {
            Self::Sockets(status) => Some(status),
            Self::Ingress(_) | Self::Tunnel(_) | Self::Keeper(_) => None,
        }
    }
}

/// Returns the complete reports in an attach stream. It also carries the responses to other managers, and may begin in
/// the middle of one.
pub fn reports(mut output: &[u8]) -> Vec<Report> {
    let mut decoder = Decoder::default();
    let mut text = Vec::new();
    while let Ok(Some(chunk)) = decoder.next(&mut output) {
        text.extend_from_slice(chunk.bytes);
    }
    let lines = text
        .split_inclusive(|byte| *byte == b'\n')
        .filter(|line| line.ends_with(b"\n"));
    lines
        .filter_map(|line| serde_json::from_slice(line).ok().or_else(|| retired(line)))
        .collect()
}

/// Reads the report of a retired agent without its status, which may be that of any release.
fn retired(line: &[u8]) -> Option<Report> {
    let report: agent::Report<IgnoredAny> = serde_json::from_slice(line).ok()?;
    (report.phase == Phase::Retired).then_some(Report {
        revision: report.revision,
        phase: report.phase,
        error: report.error,
        status: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_may_span_frames() {
        let text = b"e\":1}\n{\"revision\":7,\"phase\":\"active\"}\n{\"revision\":8";
        for size in 1..text.len() {
            let frames = text
                .chunks(size)
                .flat_map(|it| [&[1, 0, 0, 0, 0, 0, 0, it.len() as u8], it].concat());
            let found = reports(&frames.collect::<Vec<_>>());
            assert_eq!(found.iter().map(|it| it.revision).collect::<Vec<_>>(), [7]);
        }
    }

    #[test]
    fn an_unreadable_status_is_ignored_only_once_the_agent_has_retired() {
        for (phase, expected) in [("active", 0), ("draining", 0), ("retired", 1)] {
            let line = format!(r#"{{"revision":7,"phase":"{phase}","status":{{"a":1}}}}"#) + "\n";
            let header = [1, 0, 0, 0, 0, 0, 0, line.len() as u8];
            let found = reports(&[&header, line.as_bytes()].concat());
            assert_eq!(found.len(), expected, "{phase}");
        }
    }
}
