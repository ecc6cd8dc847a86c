//! Chooses the failed tasks whose logs are kept, and cuts a log to its end.

use std::collections::VecDeque;

use api_compat::protocol::stream::{Decoder, Stream};
use api_compat::swarm::task_state::TaskState;
use flotilla_model::Task;
use flotilla_model::history::LogLine;
use flotilla_state::Cluster;
use flotilla_state::monitoring::FAILED_TASKS_PER_SERVICE;

/// The size of the text that is kept.
const TEXT_BYTES: usize = 64 << 10;
/// The number of lines that is kept. Their timestamps take space too.
pub const MAX_LINES: usize = 4096;
/// The size including timestamps and details, which may be long.
const RAW_BYTES: usize = 4 * TEXT_BYTES;

/// Returns true if the task has failed, its log is not kept yet, and it is among the newest failures of its service.
pub fn is_wanted(cluster: &Cluster, task: &Task) -> bool {
    let kept = || {
        cluster
            .failed_tasks_of(task.service)
            .map(|it| it.task.number)
    };
    task.state == TaskState::Failed
        && cluster.service(task.service).is_some()
        && kept().all(|number| number != task.number)
        && kept().filter(|number| *number > task.number).count() < FAILED_TASKS_PER_SERVICE
}

/// Returns the last lines of an engine's response.
pub fn last_lines(response: &[u8]) -> Vec<LogLine> {
    let line = |is_stderr, bytes: &[u8]| LogLine {
        is_stderr,
        raw: with_details_once(&String::from_utf8_lossy(bytes)),
    };
    let all = frames(response).unwrap_or_else(|| {
        let lines = response.split_inclusive(|byte| *byte == b'\n');
        lines.map(|bytes| (false, bytes)).collect()
    });
    let mut kept = VecDeque::new();
    let mut text = 0;
    let mut raw = 0;
    for (is_stderr, bytes) in all.into_iter().rev().take(MAX_LINES) {
        let line = line(is_stderr, bytes);
        text += line.text().len();
        raw += line.raw.len();
        if text > TEXT_BYTES || raw > RAW_BYTES {
            if kept.is_empty() {
                kept.push_front(end_of(&line));
            }
            break;
        }
        kept.push_front(line);
    }
    kept.into()
}

/// With a terminal, an engine repeats the details within a long line. They may be environment variables, and would count
/// as text there.
fn with_details_once(line: &str) -> String {
    match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
        [time, details, text] if details.contains('=') => {
            format!("{time} {details} {}", text.replace(details, ""))
        }
        _ => line.to_owned(),
    }
}

/// Cuts a line that is too long by itself, such as a progress bar. It loses its details.
fn end_of(line: &LogLine) -> LogLine {
    let time = line.raw.split(' ').next().unwrap_or_default();
    let text = line.text();
    let end = &text[text.ceil_char_boundary(text.len().saturating_sub(TEXT_BYTES))..];
    LogLine {
        is_stderr: line.is_stderr,
        raw: format!("{time:.40}  {end}"),
    }
}

/// Splits a log into its frames. Returns `None` for the log of a terminal, which has none.
fn frames(mut log: &[u8]) -> Option<Vec<(bool, &[u8])>> {
    let mut decoder = Decoder::default();
    let mut frames = Vec::new();
    while let Some(chunk) = decoder.next(&mut log).ok()? {
        frames.push((chunk.stream == Stream::Stderr, chunk.bytes));
    }
    Some(frames)
}

#[cfg(test)]
mod tests {
    use api_compat::protocol::stream::Header;

    use super::*;

    fn frame(stream: Stream, text: &str) -> Vec<u8> {
        let line = format!("2026-01-02T03:04:05.000000000Z  {text}");
        let length = u32::try_from(line.len()).unwrap();
        [&Header { stream, length }.encode(), line.as_bytes()].concat()
    }

    #[test]
    fn the_last_64_kib_are_kept_with_their_streams() {
        let long = "x".repeat(1023) + "\n";
        let mut log = frame(Stream::Stdout, &long).repeat(100);
        log.extend(frame(Stream::Stderr, "no such table\n"));
        let lines = last_lines(&log);
        assert_eq!(lines.len(), 64);
        assert_eq!((lines[0].is_stderr, lines[0].text()), (false, &*long));
        assert_eq!(
            (lines[63].is_stderr, lines[63].text()),
            (true, "no such table\n")
        );
    }

    #[test]
    fn the_end_of_one_long_line_is_kept() {
        let lines = last_lines(&frame(Stream::Stdout, &("é".repeat(TEXT_BYTES) + "end")));
        assert!(lines[0].text().ends_with("éend") && lines[0].text().len() <= TEXT_BYTES);
    }

    #[test]
    fn details_are_never_part_of_the_text() {
        let lines = last_lines(b"2026-01-02T03:04:05Z KEY=x one2026-01-02T03:04:05Z KEY=x two\n");
        assert_eq!(lines[0].text(), "one2026-01-02T03:04:05Z  two\n");
    }

    #[test]
    fn a_terminal_has_lines_instead_of_frames() {
        let lines = last_lines(b"2026-01-02T03:04:05Z  a b\r\n2026-01-02T03:04:06Z  \xff");
        assert_eq!(
            Vec::from_iter(lines.iter().map(LogLine::text)),
            ["a b\r\n", "\u{fffd}"]
        );
    }
}
