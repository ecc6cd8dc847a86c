//! Replays the corpus of the fuzzer through its targets. A file of `fuzz/corpus` has one percent-encoded input in each line.

use std::panic::catch_unwind;

use percent_encoding::percent_decode_str;

use crate::targets;

fn replay(target: &str, check: fn(&[u8])) {
    let path = format!("{}/fuzz/corpus/{target}.txt", env!("CARGO_MANIFEST_DIR"));
    let corpus = std::fs::read_to_string(&path).expect("a corpus");
    assert!(corpus.lines().count() > 10, "{path} is nearly empty");
    for (number, line) in (1..).zip(corpus.lines()) {
        let input: Vec<u8> = percent_decode_str(line).collect();
        assert!(catch_unwind(|| check(&input)).is_ok(), "{path}:{number}");
    }
}

#[test]
fn no_body_of_a_team_reaches_a_host() {
    replay("access", targets::access::check);
}

#[test]
fn no_body_breaks_its_reader() {
    replay("bodies", targets::bodies::check);
}

#[test]
fn no_command_breaks_the_state() {
    replay("commands", targets::commands::check);
}

#[test]
fn no_filter_breaks_a_list() {
    replay("filters", targets::filters::check);
}

#[test]
fn no_frame_breaks_a_member() {
    replay("frames", targets::frames::check);
}

#[test]
fn no_request_breaks_a_manager() {
    replay("front", targets::front::check);
}

#[test]
fn no_name_query_breaks_a_switch() {
    replay("names", targets::names::check);
}

#[test]
fn no_path_breaks_the_router() {
    replay("routes", targets::routes::check);
}

#[test]
fn no_stream_breaks_its_parser() {
    replay("streams", targets::streams::check);
}

#[test]
fn no_message_breaks_a_relay() {
    replay("relay", targets::relay::check);
}

#[test]
fn no_packet_breaks_a_tunnel() {
    replay("tunnel", targets::tunnel::check);
}
