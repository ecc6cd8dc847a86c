//! Reads from a switch's output what became of a configuration.
//!
//! **Invariant**: what a switch says about an earlier configuration is no answer.

use std::cmp::Ordering;

use flotilla_switch::Report;

/// The beginning of the line in which a switch says which configuration is in force.
const STATE: &[u8] = br#"{"state":"#;

/// What became of a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// It is in force.
    Taken,
    /// The switch has one with this revision, which is later, and keeps it.
    Later(u64),
}

impl Answer {
    /// Reads the output after a configuration with this revision was sent. The engine's headers may be between lines. `None` if
    /// the answer has not come yet.
    pub fn read(said: &[u8], revision: u64) -> Option<Self> {
        let states = memchr::memmem::find_iter(said, STATE);
        let in_force = states.filter_map(|at| revision_at(&said[at..])).max()?;
        match in_force.cmp(&revision) {
            Ordering::Less => None,
            Ordering::Equal => Some(Self::Taken),
            Ordering::Greater => Some(Self::Later(in_force)),
        }
    }
}

/// The revision in a report. `None` if only a part of it has come.
fn revision_at(said: &[u8]) -> Option<u64> {
    let mut reports = serde_json::Deserializer::from_slice(said).into_iter::<Report>();
    match reports.next()?.ok()? {
        Report::State { revision, .. } => Some(revision),
        Report::Trouble { .. } | Report::Path(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_revision_that_was_sent_is_believed() {
        let state = |revision| format!(r#"{{"state":{{"revision":{revision},"connected":true}}}}"#);
        let check = |said: &str, expected: Option<Answer>| {
            assert_eq!(Answer::read(said.as_bytes(), 7), expected, "{said}");
        };
        check("", None);
        // The order did not arrive, and the switch answers the question after it.
        check(&state(6), None);
        check(&format!("\u{1}\0\0{}\n", state(7)), Some(Answer::Taken));
        check(
            &format!("{}\n\u{1}\0{}\n", state(6), state(7)),
            Some(Answer::Taken),
        );
        check(&state(7)[..20], None);
        check(&state(9), Some(Answer::Later(9)));
        let bad = r#"{"trouble":{"trouble":"bad_order","message":"this is no order"}}"#;
        check(bad, None);
    }
}
