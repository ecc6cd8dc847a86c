//! Merges the progress of a pull or load on several nodes into one stream. For a pull, each layer shows the progress of
//! its slowest node. For a load, one node's output represents all until that node fails. A node that is queued for a
//! pull gets its own status line instead, because its layers would appear to restart.
//!
//! Source: moby 28.5.2 `distribution/pull_v2.go` (the states of a layer), `image/tarexport/load.go` and
//! `pkg/streamformatter`.
//!
//! **Invariant**: a layer's progress never exceeds that of the slowest active node in the first batch. Every line is
//! one that an engine wrote, or names a node.

use std::collections::BTreeMap;

use crate::json::edit::quote;
use crate::json::view::View;

/// The merged progress of one pull or load.
#[derive(Debug)]
pub struct Merger {
    operation: Operation,
    nodes: Vec<Node>,
    layers: BTreeMap<String, Layer>,
    /// Lines that belong to no layer and were already sent.
    sent: Vec<String>,
    digests: Vec<String>,
    statuses: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Pull,
    Load,
}

#[derive(Debug)]
struct Node {
    name: String,
    /// True if the node is not in the first batch.
    is_queued: bool,
    outcome: Option<Result<(), String>>,
}

#[derive(Debug, Default)]
struct Layer {
    /// The last line of each node about this layer, with its progress.
    reported: BTreeMap<usize, (Step, String)>,
    sent: String,
}

/// The progress of a layer: its state, then bytes, which compare only within one state.
type Step = (u8, i64);

/// The maximum number of lines kept for deduplication. Beyond it, duplicates are sent again.
const DEDUP_MAX: usize = 256;

impl Merger {
    /// Starts a pull on these nodes. The first `concurrency` nodes start immediately; the others are queued.
    pub fn pull(nodes: impl IntoIterator<Item = String>, concurrency: usize) -> Self {
        let mut merger = Self::new(Operation::Pull, nodes);
        let waiting = merger.nodes.iter_mut().skip(concurrency);
        waiting.for_each(|node| node.is_queued = true);
        merger
    }

    /// Starts a load on these nodes.
    pub fn load(nodes: impl IntoIterator<Item = String>) -> Self {
        Self::new(Operation::Load, nodes)
    }

    fn new(operation: Operation, nodes: impl IntoIterator<Item = String>) -> Self {
        let nodes = nodes
            .into_iter()
            .map(|name| Node {
                name,
                is_queued: false,
                outcome: None,
            })
            .collect();
        Self {
            operation,
            nodes,
            layers: BTreeMap::new(),
            sent: Vec::new(),
            digests: Vec::new(),
            statuses: Vec::new(),
        }
    }

    /// Returns the indexes of the nodes that have ended without an error.
    pub fn succeeded(&self) -> Vec<usize> {
        let nodes = self.nodes.iter().enumerate();
        let succeeded = nodes.filter(|(_, node)| node.outcome == Some(Ok(())));
        succeeded.map(|(index, _)| index).collect()
    }

    /// Returns the initial lines, one for each queued node.
    pub fn begin(&self) -> Vec<String> {
        let waiting = self.nodes.iter().filter(|node| node.is_queued);
        waiting
            .map(|node| node.status_line("Waiting for other nodes"))
            .collect()
    }

    /// Records that a node's engine has started. Returns the line for the client, if any.
    pub fn began(&mut self, node: usize) -> Option<String> {
        let node = self.nodes.get(node).filter(|node| node.is_queued)?;
        Some(node.status_line("Pulling"))
    }

    /// Records a line from a node. Returns the lines for the client.
    pub fn line(&mut self, node: usize, line: &[u8]) -> Vec<String> {
        let text = String::from_utf8_lossy(line).trim().to_owned();
        let Ok(view) = View::parse(text.as_bytes()) else {
            return Vec::new();
        };
        match view.get("error").and_then(|error| error.str()) {
            Some(error) => self.ended(node, Err(error.into_owned())),
            None => self.record_line(node, view, &text).into_iter().collect(),
        }
    }

    fn record_line(&mut self, node: usize, view: View<'_>, text: &str) -> Option<String> {
        if self.operation == Operation::Load && view.get("stream").is_none() {
            return self.is_representative(node).then(|| text.to_owned());
        }
        let status = view.text_of("status");
        let id = view.text_of("id");
        match rank(&status) {
            Some(_) if !id.is_empty() && self.is_queued(node) => None,
            Some(rank) if !id.is_empty() => {
                let current = view
                    .at(&["progressDetail", "current"])
                    .and_then(|current| current.i64());
                let step = (rank, current.unwrap_or_default());
                self.layers
                    .entry(id.to_string())
                    .or_default()
                    .reported
                    .insert(node, (step, text.to_owned()));
                self.slowest(&id)
            }
            _ if status.starts_with("Digest: ") => push_unique(&mut self.digests, text.to_owned()),
            _ if status.starts_with("Status: ") => push_unique(&mut self.statuses, text.to_owned()),
            _ if self.sent.iter().any(|sent| sent == text) => None,
            _ => {
                if self.sent.len() < DEDUP_MAX {
                    self.sent.push(text.to_owned());
                }
                Some(text.to_owned())
            }
        }
    }

    /// Records that a node succeeded or failed. Returns the lines for the client.
    pub fn ended(&mut self, node: usize, outcome: Result<(), String>) -> Vec<String> {
        let Some(entry) = self
            .nodes
            .get_mut(node)
            .filter(|entry| entry.outcome.is_none())
        else {
            return Vec::new();
        };
        let done = match (&outcome, self.operation) {
            (Ok(()), Operation::Pull) => Some(entry.status_line("Pull complete")),
            // The last line must not stay at "waiting".
            (Err(_), Operation::Pull) if entry.is_queued => Some(entry.status_line("Pull failed")),
            (Ok(()) | Err(_), _) => None,
        };
        entry.outcome = Some(outcome);
        // A failed node no longer holds back the progress of the others.
        let ids: Vec<_> = self.layers.keys().cloned().collect();
        ids.iter()
            .filter_map(|id| self.slowest(id))
            .chain(done)
            .collect()
    }

    /// Returns the last lines, with digest and status if any node has the image now, and the error for nodes that
    /// failed.
    pub fn finish(self) -> (Vec<String>, Option<String>) {
        let failed: Vec<_> = self
            .nodes
            .iter()
            .filter_map(|node| match &node.outcome {
                Some(Ok(())) => None,
                Some(Err(reason)) => Some((node.name.as_str(), reason.as_str())),
                None => Some((
                    node.name.as_str(),
                    "the engine's response ended unexpectedly",
                )),
            })
            .collect();
        let newer = self
            .statuses
            .iter()
            .position(|status| status.contains("Downloaded newer"));
        let status = self.statuses.get(newer.unwrap_or_default()).cloned();
        let last = if failed.len() < self.nodes.len() {
            self.digests.into_iter().chain(status).collect()
        } else {
            Vec::new()
        };
        (last, failure(&failed, self.nodes.len()))
    }

    fn is_queued(&self, node: usize) -> bool {
        self.nodes.get(node).is_some_and(|node| node.is_queued)
    }

    /// Returns true for the first node that has not failed.
    fn is_representative(&self, node: usize) -> bool {
        let first = self
            .nodes
            .iter()
            .position(|node| !matches!(node.outcome, Some(Err(_))));
        first == Some(node)
    }

    /// Returns the line about a layer from the slowest active node, or `None` if it was already sent.
    fn slowest(&mut self, id: &str) -> Option<String> {
        let nodes = &self.nodes;
        let layer = self.layers.get_mut(id)?;
        let is_active = |node: &usize| {
            nodes
                .get(*node)
                .is_some_and(|node| !matches!(node.outcome, Some(Err(_))))
        };
        let (_, (_, line)) = layer
            .reported
            .iter()
            .filter(|(node, _)| is_active(node))
            .min_by_key(|(_, (step, _))| *step)?;
        if *line == layer.sent {
            return None;
        }
        layer.sent.clone_from(line);
        Some(line.clone())
    }
}

impl Node {
    /// Returns a progress line about the node itself.
    fn status_line(&self, status: &str) -> String {
        format!("{{\"status\":\"{status}\",\"id\":{}}}", quote(&self.name))
    }
}

/// Returns the error in a line of progress, if it has one.
pub fn error(line: &[u8]) -> Option<String> {
    let view = View::parse(line.trim_ascii()).ok()?;
    let error = view.get("error")?.str()?;
    Some(error.into_owned())
}

/// Returns true for a line about a layer or an error. Other lines are about the whole image.
pub fn is_layer_or_error(line: &[u8]) -> bool {
    let Ok(view) = View::parse(line.trim_ascii()) else {
        return false;
    };
    let is_layer = || !view.text_of("id").is_empty() && rank(&view.text_of("status")).is_some();
    view.get("error").is_some() || is_layer()
}

/// Returns a message that lists the failed nodes and their errors, or `None` if none failed.
pub fn failure(failed: &[(&str, &str)], total: usize) -> Option<String> {
    let (_, first) = failed.first()?;
    if failed.len() == total
        && failed
            .iter()
            .all(|(_, reason)| equal_ignoring_digits(reason, first))
    {
        return Some((*first).to_owned());
    }
    Some(format!(
        "{} of {total} nodes failed: {}",
        failed.len(),
        group_by_message(failed.iter().copied())
    ))
}

/// Lists messages with their nodes. Nodes with the same message share one entry.
pub fn group_by_message<'a>(reported: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut parts: Vec<(&str, Vec<&str>)> = Vec::new();
    for (node, message) in reported {
        let mut known = parts.iter_mut();
        match known.find(|(known, _)| equal_ignoring_digits(known, message)) {
            Some((_, nodes)) => nodes.push(node),
            None => parts.push((message, vec![node])),
        }
    }
    let parts = parts.iter();
    let parts = parts.map(|(message, nodes)| format!("{}: {message}", nodes.join(", ")));
    parts.collect::<Vec<_>>().join("; ")
}

/// Returns true if two messages differ only in digits. Engines include their own addresses and ports when they cannot
/// reach a registry.
pub fn equal_ignoring_digits(one: &str, other: &str) -> bool {
    let parts = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    one == other || parts(one) == parts(other)
}

fn push_unique(seen: &mut Vec<String>, text: String) -> Option<String> {
    if !seen.contains(&text) && seen.len() < DEDUP_MAX {
        seen.push(text);
    }
    None
}

/// Returns the order of a layer's states.
fn rank(status: &str) -> Option<u8> {
    Some(match status {
        "Pulling fs layer" => 0,
        "Waiting" => 1,
        "Downloading" => 2,
        "Verifying Checksum" => 3,
        "Download complete" => 4,
        "Extracting" => 5,
        "Pull complete" => 6,
        "Already exists" => 7,
        retrying if retrying.starts_with("Retrying in ") => 1,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script with one event per line: `node> status id [bytes]` is a line, `node+` begins, `node. ` succeeds,
    /// `node! why` fails. Both nodes begin at once.
    #[track_caller]
    fn check(script: &str, expected: &str) {
        check_queued(2, script, expected);
    }

    /// Like `check`, but only `concurrency` nodes start immediately.
    #[track_caller]
    fn check_queued(concurrency: usize, script: &str, expected: &str) {
        let mut merger = Merger::pull(["n1".to_owned(), "n2".to_owned()], concurrency);
        let mut sent = merger.begin();
        for step in script.split(';').map(str::trim) {
            let (head, rest) = step.split_at(3);
            let node = if head.starts_with("n1") { 0 } else { 1 };
            match &head[2..] {
                ">" => {
                    let mut parts = rest.trim().split('/');
                    let status = parts.next().unwrap_or_default();
                    let id = parts
                        .next()
                        .map_or(String::new(), |id| format!(",\"id\":\"{id}\""));
                    let bytes = parts.next().map_or(String::new(), |n| {
                        format!(",\"progressDetail\":{{\"current\":{n}}}")
                    });
                    let line = format!("{{\"status\":\"{status}\"{id}{bytes}}}\r\n");
                    sent.extend(merger.line(node, line.as_bytes()));
                }
                "+" => sent.extend(merger.began(node)),
                "." => sent.extend(merger.ended(node, Ok(()))),
                _ => sent.extend(merger.ended(node, Err(rest.trim().to_owned()))),
            }
        }
        let (last, error) = merger.finish();
        sent.extend(last);
        let mut shown: Vec<String> = sent
            .iter()
            .map(|line| {
                let view = View::parse(line.as_bytes()).expect("JSON");
                let current = view
                    .at(&["progressDetail", "current"])
                    .map_or(String::new(), |n| format!("/{}", n.as_json()));
                format!("{}/{}{current}", view.text_of("status"), view.text_of("id"))
                    .trim_end_matches('/')
                    .to_owned()
            })
            .collect();
        shown.extend(error.map(|error| format!("error: {error}")));
        assert_eq!(shown.join("; "), expected, "{script}");
    }

    #[test]
    fn layer_progress_follows_the_slowest_node() {
        check(
            "n1> Pulling from x/latest; n2> Pulling from x/latest; n1> Downloading/l/5; n2> Downloading/l/2; n1> Pull complete/l; \
             n2> Downloading/l/4; n2> Pull complete/l; n1> Digest: d; n1> Status: s; n1.; n2> Digest: d; n2> Status: s; n2.",
            "Pulling from x/latest; Downloading/l/5; Downloading/l/2; Downloading/l/4; Pull complete/l; \
             Pull complete/n1; Pull complete/n2; Digest: d; Status: s",
        );
    }

    #[test]
    fn equal_errors_are_grouped() {
        let check = |failed: &[(&str, &str)], total: usize, expected: Option<&str>| {
            assert_eq!(failure(failed, total).as_deref(), expected);
        };
        let dial = [("a", "dial 10.0.0.11:38"), ("b", "dial 10.0.0.12:4711")];
        check(&dial, 2, Some("dial 10.0.0.11:38"));
        let two = "2 of 3 nodes failed: a, b: dial 10.0.0.11:38";
        check(&dial, 3, Some(two));
        check(
            &[("a", "no room"), ("b", "denied"), ("c", "no room")],
            3,
            Some("3 of 3 nodes failed: a, c: no room; b: denied"),
        );
        check(&[], 3, None);
    }

    #[test]
    fn failed_node_does_not_block_progress() {
        check(
            "n1> Downloading/l/1; n2> Pull complete/l; n1! no space left; n2> Status: s; n2.",
            "Downloading/l/1; Pull complete/l; Pull complete/n2; Status: s; error: 1 of 2 nodes failed: n1: no space left",
        );
        check("n1! denied; n2! denied", "error: denied");
        check(
            "n1! dial 10.0.0.11:38; n2! dial 10.0.0.12:4711",
            "error: dial 10.0.0.11:38",
        );
        check(
            "n1> Status: s; n1! a; n2! b",
            "error: 2 of 2 nodes failed: n1: a; n2: b",
        );
        check(
            "n1.",
            "Pull complete/n1; error: 1 of 2 nodes failed: n2: the engine's response ended unexpectedly",
        );
    }

    #[test]
    fn queued_node_has_its_own_line() {
        check(
            "n1+; n2+; n1> Downloading/l/5",
            "Downloading/l/5; error: the engine's response ended unexpectedly",
        );
        check_queued(
            1,
            "n1+; n1> Pulling from x/latest; n1> Downloading/l/5; n1> Pull complete/l; n1> Status: s; n1.; n2+; \
             n2> Pulling from x/latest; n2> Downloading/l/2; n2> Pull complete/l; n2.",
            "Waiting for other nodes/n2; Pulling from x/latest; Downloading/l/5; Pull complete/l; Pull complete/n1; Pulling/n2; \
             Pull complete/n2; Status: s",
        );
        check_queued(
            1,
            "n1+; n1> Status: s; n1.; n2! denied",
            "Waiting for other nodes/n2; Pull complete/n1; Pull failed/n2; Status: s; error: 1 of 2 nodes failed: n2: denied",
        );
    }

    #[test]
    fn extracts_error_from_a_line() {
        let check = |line: &str, expected: Option<&str>| {
            assert_eq!(error(line.as_bytes()).as_deref(), expected, "{line}");
        };
        check(r#"{"stream":"Loaded image: it:1\n"}"#, None);
        let full = "{\"errorDetail\":{\"message\":\"no space\"},\"error\":\"no space\"}\r\n";
        check(full, Some("no space"));
        check("", None);
    }

    #[test]
    fn load_reports_one_representative_node() {
        let mut merger = Merger::load(["n1".to_owned(), "n2".to_owned()]);
        let mut sent = Vec::new();
        for (node, line) in [
            (1, r#"{"status":"Loading layer","id":"l"}"#),
            (0, r#"{"status":"Loading layer","id":"l"}"#),
            (1, r#"{"stream":"Loaded image: x:1\n"}"#),
            (0, r#"{"errorDetail":{"message":"full"},"error":"full"}"#),
            (1, r#"{"status":"Loading layer","id":"m"}"#),
            (1, r#"{"stream":"Loaded image: x:1\n"}"#),
        ] {
            sent.extend(merger.line(node, line.as_bytes()));
        }
        sent.extend(merger.ended(1, Ok(())));
        let (last, error) = merger.finish();
        assert_eq!(
            sent,
            [
                r#"{"status":"Loading layer","id":"l"}"#,
                r#"{"stream":"Loaded image: x:1\n"}"#,
                r#"{"status":"Loading layer","id":"m"}"#,
            ]
        );
        assert_eq!(
            (last, error.as_deref()),
            (Vec::new(), Some("1 of 2 nodes failed: n1: full"))
        );
    }
}
