//! The streams of engines: framed output, lines, events and progress.

#![cfg_attr(not(test), no_main)]

use api_compat::images::progress::Merger;
use api_compat::json::view::View;
use api_compat::protocol::lines::Lines;
use api_compat::protocol::stream::{Decoder, Stream};
use api_compat::swarm::task_logs::{Line, LogFormat, LogSource};
use api_compat::system::event::{Event, Origin};

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

/// The first byte chooses the kind of stream, the second one the size of the parts in which it arrives.
pub(crate) fn check(input: &[u8]) {
    let [kind, size, bytes @ ..] = input else {
        return;
    };
    let size = usize::from(*size) + 1;
    match kind {
        b'e' => check_event(bytes),
        b'l' => check_log_line(bytes),
        b'p' => check_progress(bytes, size),
        _ => assert_eq!(output(bytes, size), output(bytes, usize::MAX)),
    }
}

/// Returns the bytes of all frames up to the first bad one. They must not depend on the size of the parts.
fn output(bytes: &[u8], size: usize) -> Vec<(Stream, u8)> {
    let mut decoder = Decoder::default();
    let mut output = Vec::with_capacity(bytes.len());
    for mut part in bytes.chunks(size) {
        while !part.is_empty() {
            match decoder.next(&mut part) {
                Ok(Some(chunk)) => {
                    output.extend(chunk.bytes.iter().map(|byte| (chunk.stream, *byte)))
                }
                Ok(None) => {}
                Err(_) => return output,
            }
        }
    }
    output
}

fn check_event(line: &[u8]) {
    let shown = Event::parse(line).and_then(|event| event.render(&Origin::default(), Some("id")));
    if let Ok(shown) = shown {
        View::parse(&shown).expect("an edited event");
    }
}

fn check_log_line(line: &[u8]) {
    let [node, service, task] = ["n", "s", "t"].map(str::to_owned);
    let form = LogFormat {
        timestamps: true,
        details: true,
        framed: true,
    };
    let written = Line::read(Stream::Stdout, line.to_vec()).write(
        &LogSource {
            node,
            service,
            task,
        },
        form,
    );
    assert!(!output(&written, usize::MAX).is_empty());
}

/// Two nodes send the lines alternately.
fn check_progress(bytes: &[u8], size: usize) {
    let mut merger = Merger::pull(["alpha", "beta"].map(str::to_owned), 2);
    let mut lines = Lines::default();
    let mut node = 0;
    for part in bytes.chunks(size) {
        lines.add(part);
        while let Some(line) = lines.take() {
            merger.line(node, &line);
            node = 1 - node;
        }
    }
    let _ = (
        merger.ended(0, Ok(())),
        merger.ended(1, Ok(())),
        merger.finish(),
    );
}
