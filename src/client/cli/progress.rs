//! Progress indicators for long operations. They are drawn on standard error, and only if it is a terminal.

use std::io::{self, Write};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

const TICK_INTERVAL: Duration = Duration::from_millis(120);

/// A status line that stays below a command's output and is erased on drop.
pub(super) struct Progress<'a> {
    bar: ProgressBar,
    out: &'a mut dyn Write,
}

impl<'a> Progress<'a> {
    pub(super) fn new(title: String, out: &'a mut dyn Write) -> Self {
        let bar = spinner("{spinner} {prefix} [{elapsed}] {wide_msg}").with_prefix(title);
        if !bar.is_hidden() {
            bar.enable_steady_tick(TICK_INTERVAL);
        }
        Self { bar, out }
    }

    pub(super) fn set_status(&self, status: String) {
        self.bar.set_message(status);
    }
}

impl Write for Progress<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bar.suspend(|| self.out.write(bytes))
    }

    // The default calls `write` for each piece, which would redraw the status in the middle of a line.
    fn write_fmt(&mut self, text: std::fmt::Arguments<'_>) -> io::Result<()> {
        self.bar.suspend(|| self.out.write_fmt(text))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Wraps a writer to show how many bytes it has received.
///
/// It redraws only when data is written, so it leaves an ssh or gpg prompt alone while that blocks the transfer.
pub(super) fn count_bytes(title: &'static str, out: impl Write) -> impl Write {
    spinner("{spinner} {prefix} [{elapsed}] {bytes} ({bytes_per_sec})")
        .with_prefix(title)
        .wrap_write(out)
}

/// Wraps a writer to show how many of `total` bytes it has received.
pub(super) fn transfer(title: String, total: u64, out: impl Write) -> impl Write {
    let bar = spinner("{spinner} {prefix} [{elapsed}] {bytes} of {total_bytes} ({bytes_per_sec})");
    bar.set_length(total);
    bar.with_prefix(title).wrap_write(out)
}

fn spinner(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::new_spinner()
        .with_style(style)
        .with_finish(ProgressFinish::AndClear)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_passes_through_unchanged() {
        let mut out = Vec::new();
        let mut progress = Progress::new("Draining".to_owned(), &mut out);
        progress.set_status("1 remaining".to_owned());
        writeln!(progress, "web").unwrap();
        drop(progress);
        count_bytes("Backing up", &mut out)
            .write_all(b"\0\xff")
            .unwrap();
        assert_eq!(out, b"web\n\0\xff");
    }
}
