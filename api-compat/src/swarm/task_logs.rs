//! Formats the log lines of a service's containers as swarm mode does.
//!
//! Logs are requested from the engines with timestamps and details. A line is then `STAMP DETAILS TEXT`: the details
//! are pairs like `a=b,c=d`, or nothing. Swarm mode puts the IDs of node, service and task among them; the CLI reads
//! these from each line, and fails on a line without them.
//!
//! Source: moby 28.5.2 `httputils.WriteLogStream`, `cluster.ServiceLogs`.
//!
//! **Invariant**: a line's text is never changed.

use jiff::Timestamp;

use crate::protocol::stream::{Header, Stream};

/// The task that wrote a line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSource {
    /// The node ID.
    pub node: String,
    /// The service ID.
    pub service: String,
    /// The task ID.
    pub task: String,
}

/// The log format that a client requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogFormat {
    /// Prefix each line with its timestamp.
    pub timestamps: bool,
    /// Include the node, service and task IDs.
    pub details: bool,
    /// Prefix each line with a stream header. False for tasks with a TTY.
    pub framed: bool,
}

/// A line of a container's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// The line's timestamp, or the Unix epoch if the engine sent none.
    pub at: Timestamp,
    /// The stream to which it was written.
    pub stream: Stream,
    /// The time, the details and the text, as the engine sent them.
    bytes: Vec<u8>,
}

impl Line {
    /// Parses one frame, or one line of TTY output.
    pub fn read(stream: Stream, bytes: Vec<u8>) -> Self {
        let time = parts(&bytes).0;
        let at = std::str::from_utf8(time)
            .ok()
            .and_then(|time| time.parse().ok());
        Self {
            at: at.unwrap_or(Timestamp::UNIX_EPOCH),
            stream,
            bytes,
        }
    }

    /// Like [`Self::read`], for a log that was requested without details.
    pub fn read_plain(stream: Stream, mut bytes: Vec<u8>) -> Self {
        if let Some(at) = bytes.iter().position(|byte| *byte == b' ') {
            bytes.insert(at, b' ');
        }
        Self::read(stream, bytes)
    }

    /// Returns the line without the engine's details, which may be environment variables.
    #[must_use]
    pub fn without_details(self) -> Self {
        let (time, _, text) = parts(&self.bytes);
        let bytes = [time, b"  ", text].concat();
        Self { bytes, ..self }
    }

    /// Creates a line with a message from the cluster.
    pub fn notice(at: Timestamp, text: &str) -> Self {
        let time = crate::go::timestamp::rfc3339_nano(at);
        Self {
            at,
            stream: Stream::Stderr,
            bytes: format!("{time}  {text}\n").into_bytes(),
        }
    }

    /// Formats the line for a client.
    pub fn write(&self, source: &LogSource, options: LogFormat) -> Vec<u8> {
        let (time, details, text) = parts(&self.bytes);
        let mut line = Vec::with_capacity(self.bytes.len() + 192);
        if options.timestamps {
            line.extend_from_slice(time);
            line.push(b' ');
        }
        if options.details {
            let LogSource {
                node,
                service,
                task,
            } = source;
            let ids = format!(
                "com.docker.swarm.node.id={node},com.docker.swarm.service.id={service},com.docker.swarm.task.id={task}"
            );
            line.extend_from_slice(ids.as_bytes());
            if !details.is_empty() {
                line.push(b',');
                line.extend_from_slice(details);
            }
            line.push(b' ');
        }
        line.extend_from_slice(text);
        if !options.framed {
            return line;
        }
        let header = Header {
            stream: self.stream,
            length: u32::try_from(line.len()).unwrap_or(u32::MAX),
        };
        [&header.encode()[..], &line].concat()
    }
}

/// Splits a line into timestamp, details and text.
fn parts(line: &[u8]) -> (&[u8], &[u8], &[u8]) {
    let space = |from: &[u8]| from.iter().position(|byte| *byte == b' ');
    let split = |from: &'_ [u8]| space(from).map(|at| (at, at + 1));
    let Some((end, next)) = split(line) else {
        return (&[], &[], line);
    };
    let time = &line[..end];
    let rest = &line[next..];
    match split(rest) {
        Some((end, next)) => (time, &rest[..end], &rest[next..]),
        None => (time, &[], rest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: LogFormat = LogFormat {
        timestamps: true,
        details: true,
        framed: false,
    };

    #[track_caller]
    fn check(line: &str, options: LogFormat, expected: &str) {
        let source = LogSource {
            node: "n".to_owned(),
            service: "s".to_owned(),
            task: "t".to_owned(),
        };
        let line = Line::read(Stream::Stdout, line.as_bytes().to_vec());
        let written = line.write(&source, options);
        assert_eq!(String::from_utf8_lossy(&written), expected);
    }

    #[test]
    fn lines_identify_their_task() {
        let ids =
            "com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t";
        let time = "2026-01-02T03:04:05.000000006Z";
        let plain = format!("{time}  two  words\n");
        check(&plain, ALL, &format!("{time} {ids} two  words\n"));
        let with_own = format!("{time} a=b text\n");
        check(&with_own, ALL, &format!("{time} {ids},a=b text\n"));
        let bare = LogFormat {
            timestamps: false,
            details: false,
            framed: true,
        };
        check(&plain, bare, "\u{1}\0\0\0\0\0\0\u{b}two  words\n");
    }

    #[test]
    fn lines_are_ordered_by_timestamp() {
        let at = |text: &str| Line::read(Stream::Stderr, text.as_bytes().to_vec()).at;
        assert!(at("2026-01-02T03:04:05.1Z  a") < at("2026-01-02T04:04:05.2+01:00  b"));
        assert_eq!(at("no time"), Timestamp::UNIX_EPOCH);
        let notice = Line::notice(at("2026-01-02T03:04:05Z  a"), "lost");
        assert_eq!(notice.at, at("2026-01-02T03:04:05Z  a"));
    }
}
