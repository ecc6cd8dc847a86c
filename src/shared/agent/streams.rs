//! Lines on the standard streams.
//!
//! **Invariant**: a manager that stops reading or writing never blocks the agent.

use std::io::{self, Write as _};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

/// The number of reports that may wait for a slow reader. Later ones are dropped.
const QUEUED_REPORTS: usize = 4;

/// Splits input into lines.
#[derive(Debug, Default)]
pub(crate) struct Lines(Vec<u8>);

impl Lines {
    /// Returns the lines that `bytes` completes, without empty ones. A line is cut once it exceeds `limit`.
    pub(crate) fn push(&mut self, bytes: &[u8], limit: usize) -> Vec<Vec<u8>> {
        let mut lines = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.0.extend_from_slice(part);
            if part.ends_with(b"\n") {
                lines.push(std::mem::take(&mut self.0));
            } else if self.0.len() > limit {
                // The remainder will fail to parse.
                self.0 = Vec::new();
            }
        }
        lines.retain(|line| !line.trim_ascii().is_empty());
        lines
    }
}

/// Writes to standard output on a thread of its own.
#[derive(Debug)]
pub(crate) struct Output(SyncSender<String>);

impl Output {
    pub(crate) fn open() -> io::Result<Self> {
        let (sender, lines) = sync_channel::<String>(QUEUED_REPORTS);
        thread::Builder::new().spawn(move || {
            for line in lines {
                let _ = io::stdout().write_all(line.as_bytes());
            }
        })?;
        Ok(Self(sender))
    }

    pub(crate) fn send(&self, lines: String) {
        let _ = self.0.try_send(lines);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_span_reads() {
        let mut lines = Lines::default();
        assert_eq!(lines.push(b"\na\n\r\nb", 9), [b"a\n"]);
        assert_eq!(lines.push(b"c\n", 9), [b"bc\n"]);
    }
}
