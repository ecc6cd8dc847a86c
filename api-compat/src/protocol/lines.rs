//! Splits an engine's output, which arrives in chunks of any size, into lines.
//!
//! **Invariant**: no byte is lost, and the lines are in the engine's order.

use bytes::{Bytes, BytesMut};

/// The maximum line length.
const LINE_MAX_BYTES: usize = 1 << 20;

/// A buffer of received bytes that have not been consumed yet.
#[derive(Debug, Default)]
pub struct Lines(BytesMut);

impl Lines {
    /// Appends a chunk.
    pub fn add(&mut self, chunk: &[u8]) {
        self.0.extend_from_slice(chunk);
    }

    /// Removes and returns the next complete line, including its terminator.
    pub fn take(&mut self) -> Option<Bytes> {
        let end = memchr::memchr(b'\n', &self.0)?;
        Some(self.0.split_to(end + 1).freeze())
    }

    /// Returns true if the buffer exceeds the maximum line length. Call it after taking all complete lines.
    pub fn is_too_long(&self) -> bool {
        self.0.len() > LINE_MAX_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_reassembled_from_any_chunks() {
        let text = b"one\r\ntwo\n\nrest";
        for size in 1..=text.len() {
            let mut lines = Lines::default();
            let mut taken = Vec::new();
            for chunk in text.chunks(size) {
                lines.add(chunk);
                taken.extend(std::iter::from_fn(|| lines.take()));
            }
            assert_eq!(taken, ["one\r\n", "two\n", "\n"], "{size}");
            lines.add(b"\n");
            assert_eq!(lines.take().as_deref(), Some(&b"rest\n"[..]));
        }
    }

    #[test]
    fn detects_overlong_lines() {
        let mut lines = Lines::default();
        lines.add(&vec![b'x'; LINE_MAX_BYTES]);
        assert!(!lines.is_too_long());
        lines.add(b"x");
        assert!(lines.is_too_long());
    }
}
