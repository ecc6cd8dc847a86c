//! Parses a switch's response to a new configuration.
//!
//! **Invariant**: reports about earlier revisions are ignored.

use std::cmp::Ordering;

use flotilla_protocol::Report;

/// The prefix of the line that reports the active configuration.
const STATE: &[u8] = br#"{"state":"#;

/// A switch's response to a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigResponse {
    /// The configuration is active.
    Applied,
    /// The switch keeps its configuration, which has this later revision.
    Later(u64),
}

impl ConfigResponse {
    /// Parses the output that follows sending `revision`. Stream frame headers may appear between lines. Returns `None`
    /// until the response has arrived.
    pub fn read(output: &[u8], revision: u64) -> Option<Self> {
        let states = memchr::memmem::find_iter(output, STATE);
        let active = states.filter_map(|at| revision_at(&output[at..])).max()?;
        match active.cmp(&revision) {
            Ordering::Less => None,
            Ordering::Equal => Some(Self::Applied),
            Ordering::Greater => Some(Self::Later(active)),
        }
    }
}

/// Returns the revision in a report, or `None` if the report is incomplete.
fn revision_at(output: &[u8]) -> Option<u64> {
    let mut reports = serde_json::Deserializer::from_slice(output).into_iter::<Report>();
    match reports.next()?.ok()? {
        Report::State { revision, .. } => Some(revision),
        Report::Problem { .. } | Report::Path(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_revisions_are_ignored() {
        let state = |revision| format!(r#"{{"state":{{"revision":{revision},"connected":true}}}}"#);
        let check = |output: &str, expected: Option<ConfigResponse>| {
            assert_eq!(
                ConfigResponse::read(output.as_bytes(), 7),
                expected,
                "{output}"
            );
        };
        check("", None);
        // The configuration was lost, and the switch responds to the status request that followed it.
        check(&state(6), None);
        check(
            &format!("\u{1}\0\0{}\n", state(7)),
            Some(ConfigResponse::Applied),
        );
        check(
            &format!("{}\n\u{1}\0{}\n", state(6), state(7)),
            Some(ConfigResponse::Applied),
        );
        check(&state(7)[..20], None);
        check(&state(9), Some(ConfigResponse::Later(9)));
        let bad = r#"{"trouble":{"trouble":"bad_order","message":"this is no order"}}"#;
        check(bad, None);
    }
}
